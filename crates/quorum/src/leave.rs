//! Leaving the cluster: deletes the member znode and closes the session, or abandons the session if it still fences running work.

use std::sync::Arc;
use std::time::Duration;

use coord::{Lease, Session};
use failpoints::Bug;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::calls::Calls;
use crate::config::Options;
use crate::driver::TaskResult;
use crate::join;

/// The outcome of leaving the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Report {
    /// The ZooKeeper session was closed, which removed all traces of the membership.
    Closed,
    /// There was no session to close.
    NoSession,
    /// ZooKeeper did not confirm that the session is closed. Other nodes wait until it expires.
    Unconfirmed {
        /// A human-readable description of the cause.
        why: String,
    },
    /// Work that this node started as the leader is still running. The session stays open until the process exits, so that no
    /// other node takes over earlier. The caller must exit the process now.
    Abandoned {
        /// A human-readable description of the cause.
        why: String,
    },
}

impl Report {
    /// Returns whether the node has left gracefully.
    pub fn is_clean(&self) -> bool {
        matches!(self, Self::Closed | Self::NoSession)
    }
}

/// The resources to clean up after the background loop has exited.
pub(crate) struct ShutdownResources {
    pub(crate) options: Arc<Options>,
    /// Reason why the session must stay open until the process exits; `None` if it may be closed. The usual reason is running
    /// work that must not run on two nodes concurrently.
    pub(crate) keep: Option<String>,
    pub(crate) held: Option<(Session, Calls)>,
    pub(crate) lease: Option<Lease>,
    pub(crate) tasks: JoinSet<TaskResult>,
    pub(crate) watchers: JoinSet<()>,
    pub(crate) hard: Instant,
}

/// Leaves the cluster and stops all background tasks by the deadline `hard`.
pub(crate) async fn leave(remains: ShutdownResources) -> Report {
    let ShutdownResources { options, keep, held, lease, mut tasks, mut watchers, hard } = remains;
    let keep = keep.filter(|_| !options.coord.failpoints.injects(Bug::CloseOnAbandon));
    watchers.abort_all();
    // Dropping a lease also drops its flag.
    drop(lease);
    let report = match (held, keep) {
        (None, _) => Report::NoSession,
        (Some((session, _)), Some(why)) => {
            session.abandon();
            tracing::error!(
                "quorum: {why}; abandoning the session, which fences the leader components until this \
                 process exits"
            );
            Report::Abandoned { why }
        }
        (Some((session, calls)), None) => {
            let now = options.clock.now();
            options
                .coord
                .failpoints
                .record(now, || format!("leaving session={}", session.link().session_id()));
            let member = timeout_at(hard, async {
                if let Err(error) = calls.record_departure().await {
                    tracing::debug!(%error, "cannot record the graceful shutdown; this node will be reported as missing");
                }
                // Optional, but other nodes detect the departure sooner than through the end of the session.
                join::delete(&options, &calls.link, &calls.member.path, Vec::new()).await
            });
            let share = remaining(hard) / 2;
            // After a clean stop, the mark covers everything that this node has acknowledged.
            let mark = tokio::time::timeout(share, async { calls.verifier().checkpoint().await });
            let (member, mark) = tokio::join!(tokio::time::timeout(share, member), mark);
            if !matches!(mark, Ok(Ok(()))) {
                tracing::debug!(?mark, "cannot save the rollback detection state during shutdown");
            }
            match member {
                Ok(Ok(Ok(()))) => tracing::info!(path = %calls.member.path, "left the cluster"),
                other => tracing::debug!(?other, "cannot delete the member znode"),
            }
            drop(calls);
            close(session, remaining(hard)).await
        }
    };
    // A cancelled join closes its own session. Tasks that do not finish in time are aborted.
    while let Ok(Some(done)) = timeout_at(hard, tasks.join_next()).await {
        if let Ok(TaskResult::Joined(_, Ok(membership))) = done {
            close(membership.session, remaining(hard)).await;
        }
    }
    tasks.abort_all();
    report
}

/// Closes a session and reports the result.
pub(crate) async fn close(session: Session, within: Duration) -> Report {
    // A session that this process has abandoned still exists on the server until its timeout.
    let over = session.link().state().borrow().ended();
    match session.close(within).await {
        Ok(()) => over.map_or(Report::Closed, |over| Report::Unconfirmed { why: over.to_string() }),
        Err(error) => Report::Unconfirmed { why: error.to_string() },
    }
}

fn remaining(until: Instant) -> Duration {
    until.saturating_duration_since(Instant::now()).max(Duration::from_millis(1))
}
