//! Applies the jobs, schedules, quotas and notification targets of the cluster configuration while this node leads.
//!
//! ```text
//! config in ZooKeeper ──follow──► Reconciler ──configure──► dispatcher, which records the revision that it has applied
//!                                    ▲ └──────targets───► notifier
//! an apply ──commit, then settle─────┘
//! ```
//!
//! An apply commits the revision once. The current leader then reconciles the cluster with it, and retries until that succeeds. A
//! new leader starts by reading the revision. A single task reads and forwards the revisions, so they are never applied out of
//! order.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use clock::SharedClock;
use config_store::{ConfigStore, OwnedConfig};
use coord::{Layout, Link};
use dispatcher::Configuration;
use failpoints::Failpoints;
use proto::Epoch;
use proto::api::{ApiError, ApiErrorKind};
use proto::config::ConfigRevision;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::node_state::StateWatch;

/// The delay before retrying an incomplete reconciliation, for example after the task log was full.
const TRY_AGAIN: Duration = Duration::from_secs(5);

/// Number of applies that may wait for the [`Reconciler`].
const WANTED_MAX: usize = 8;

/// Timeout of applying a revision's jobs, schedules, quotas and notification targets.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum number of invalid lines that an error message lists.
const LINES_MAX: usize = 5;

/// A request to reconcile a revision that was just committed.
#[derive(Debug)]
struct Wanted {
    /// Whether to revert manual changes.
    again: bool,
    reply: oneshot::Sender<Result<Vec<String>, ApiError>>,
}

/// Sends requests to the [`Reconciler`]. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct ReconcilerHandle(mpsc::Sender<Wanted>);

/// Task that follows the cluster's configuration. See [`run`](Self::run).
#[derive(Debug)]
pub(crate) struct Reconciler {
    wanted: mpsc::Receiver<Wanted>,
    node_state: StateWatch,
    layout: Layout,
    clock: SharedClock,
    failpoints: Failpoints,
    /// Whether manual changes still have to be reverted, because no call to the dispatcher has succeeded yet.
    again: bool,
    /// The problems of the last attempt, retained so that they are logged only once.
    problems: Vec<String>,
    /// The notification targets of the revision that was read last in the current term.
    targets: watch::Sender<notify::Targets>,
}

/// A term of this node's leadership.
#[derive(Clone, Debug)]
struct Term {
    epoch: Epoch,
    dispatcher: dispatcher::Handle,
    link: Link,
}

pub(crate) fn new(
    node_state: StateWatch,
    layout: Layout,
    clock: SharedClock,
    failpoints: Failpoints,
) -> (ReconcilerHandle, Reconciler) {
    let (wants, wanted) = mpsc::channel(WANTED_MAX);
    let (again, problems, targets) = (false, Vec::new(), watch::Sender::default());
    (
        ReconcilerHandle(wants),
        Reconciler { wanted, node_state, layout, clock, failpoints, again, problems, targets },
    )
}

impl ReconcilerHandle {
    /// Applies the current revision, and returns one line for each change that is still pending. With `again`, also reverts
    /// manual changes.
    ///
    /// # Errors
    /// This node does not lead, or did not finish in time. The next leader then finishes the work.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel the request.
    pub(crate) async fn settle(&self, again: bool) -> Result<Vec<String>, ApiError> {
        let (reply, receiver) = oneshot::channel();
        self.0
            .try_send(Wanted { again, reply })
            .map_err(|_| not_done("too many configuration changes are pending on the leader"))?;
        match tokio::time::timeout(RECONCILE_TIMEOUT, receiver).await {
            Ok(Ok(receiver)) => receiver,
            _ => Err(not_done("the leader has not finished applying the configuration")),
        }
    }
}

/// Runs `work` on a blocking thread, because parsing and comparing a large configuration would stall the runtime's other tasks.
///
/// # Errors
/// The runtime is shutting down, or `work` panicked.
pub(crate) async fn aside<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ApiError> {
    let done = lifecycle::spawn_blocking(work).await;
    done.map_err(|error| ApiError::new(ApiErrorKind::Internal, error.to_string()))
}

fn not_done(why: &str) -> ApiError {
    ApiError::new(ApiErrorKind::NoLeader, why)
}

impl Reconciler {
    /// Returns a receiver of the notification targets. They are known only while this node leads.
    pub(crate) fn targets(&self) -> watch::Receiver<notify::Targets> {
        self.targets.subscribe()
    }

    /// Follows the configuration whenever this node leads, until `stop` is cancelled.
    ///
    /// # Cancel safety
    /// Cancel safe. The next leader completes unfinished work.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        while !stop.is_cancelled() {
            let Some(term) = self.term() else {
                tokio::select! {
                    () = stop.cancelled() => {}
                    () = self.node_state.changed() => {}
                    Some(wanted) = self.wanted.recv() => {
                        // The requester may have timed out.
                        let _ = wanted.reply.send(Err(not_done("this node is no longer the leader")));
                    }
                }
                continue;
            };
            tokio::select! {
                () = stop.cancelled() => {}
                () = self.lead(&term) => {}
            }
            // The configuration can change before this node leads again.
            self.targets.send_replace(None);
        }
    }

    /// Returns this node's present term of leadership. `None` if it does not lead, or has no session.
    fn term(&self) -> Option<Term> {
        let state = self.node_state.0.borrow();
        let (epoch, dispatcher) = state.dispatcher.clone()?;
        Some(Term { epoch, dispatcher, link: state.view.as_ref()?.control.clone()? })
    }

    /// Follows the configuration until the term is over.
    async fn lead(&mut self, term: &Term) {
        let mut follower = term.link.follow_node(self.layout.config());
        let mut state = self.node_state.clone();
        // Retain the manual changes that were made under another leader in the meantime.
        self.again = false;
        // The follower reports the current revision immediately.
        let mut due = None;
        let mut connected = true;
        loop {
            let when = due.unwrap_or_else(Instant::now);
            tokio::select! {
                biased;
                () = state.changed() => {
                    let now = self.term();
                    let same = |now: &Term| now.epoch == term.epoch && now.link.session_id() == term.link.session_id();
                    if !now.as_ref().is_some_and(same) {
                        return;
                    }
                }
                Some(Wanted { again, reply }) = self.wanted.recv() => {
                    let done = self.settle(term, again).await;
                    due = (done != Ok(Vec::new())).then(|| Instant::now() + TRY_AGAIN);
                    let _ = reply.send(done); // The caller may have timed out.
                }
                changed = follower.next(), if connected => {
                    connected = changed.is_ok();
                    due = Some(Instant::now());
                }
                () = tokio::time::sleep_until(when), if due.is_some() => {
                    let done = self.settle(term, false).await;
                    due = (done != Ok(Vec::new())).then(|| Instant::now() + TRY_AGAIN);
                }
            }
        }
    }

    /// Applies the jobs, schedules, quotas and notification targets of the current revision.
    async fn settle(&mut self, term: &Term, again: bool) -> Result<Vec<String>, ApiError> {
        self.failpoints.hold("settler.settle").await;
        self.again |= again;
        let done = self.configure(term, self.again).await;
        self.again &= done.is_err();
        let problem = match &done {
            Ok(problems) => problems.clone(),
            Err(error) => vec![error.message.clone()],
        };
        if problem != self.problems {
            for what in &problem {
                tracing::warn!(what, "the cluster configuration is not fully applied yet; retrying");
            }
            self.problems = problem;
        }
        done
    }

    async fn configure(&self, term: &Term, again: bool) -> Result<Vec<String>, ApiError> {
        let store = ConfigStore::new(term.link.clone(), self.layout.clone());
        let found = store.owned_config().await;
        let OwnedConfig { config, owner } = found.map_err(|error| not_done(&error.to_string()))?;
        // Manually deleting the configuration from ZooKeeper must not remove the objects that it defined.
        if config.revision == 0 {
            self.targets.send_modify(|targets| *targets = Some(targets.take().unwrap_or_default()));
            return Ok(Vec::new());
        }
        let number = config.revision;
        let (text, now_ms) = (config.text, self.clock.wall().0);
        let parsed = aside(move || cluster_config::parse(&text, now_ms)).await?.map_err(|errors| {
            // Report only line numbers, because the errors may quote the arguments of commands.
            let lines: BTreeSet<_> = errors.0.iter().map(|problem| problem.line).collect();
            let lines = lines.iter().take(LINES_MAX).map(usize::to_string).collect::<Vec<_>>().join(", ");
            let what = format!(
                "this release cannot parse revision {number} (line {lines}); see taskd config history \
                 --show {number}"
            );
            ApiError::new(ApiErrorKind::Conflict, what)
        })?;
        self.targets.send_replace(Some(Arc::new(parsed.targets)));
        let revision = ConfigRevision { number, applied_ms: config.applied_ms };
        let order = Configuration { revision, owner, workload: parsed.workload, again };
        term.dispatcher.configure(order).await
    }
}
