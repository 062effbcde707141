//! Types that connect work inside the daemon with its runner.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use clock::{Instant, SharedClock};
use promises::SharedLedger;
use proto::progress::{Checkpoint, Progress};
use tokio::sync::watch;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::deadline::Permit;

/// The newest reports of an attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LatestReports {
    /// The newest progress report.
    pub progress: Progress,
    /// The newest checkpoint; none if this attempt has saved none.
    pub checkpoint: Option<Checkpoint>,
    /// Describes processes of the attempt that this node is not permitted to kill.
    pub left: Option<String>,
    /// Number of reports so far, including repeated ones: any report shows that the attempt is alive.
    pub count: u64,
}

/// Receives progress reports and checkpoints of an attempt. The runner sends the newest ones to the leader, about once per
/// heartbeat.
#[derive(Clone, Debug, Default)]
pub struct Reports(Arc<watch::Sender<LatestReports>>);

impl Reports {
    /// Reports the attempt's progress.
    pub fn progress(&self, progress: Progress) {
        self.0.send_modify(|reports| {
            reports.progress = progress;
            reports.count += 1;
        });
    }

    /// Saves a checkpoint for the task's next attempt.
    pub fn checkpoint(&self, checkpoint: Checkpoint) {
        self.0.send_modify(|reports| {
            reports.checkpoint = Some(checkpoint);
            reports.count += 1;
        });
    }

    /// Records which processes of the attempt this node is not permitted to kill.
    pub(crate) fn left(&self, left: Option<String>) {
        self.0.send_if_modified(|reports| {
            // Count a repeated description as a change, so that a leader that missed it receives it.
            let is_changed = left.is_some() || reports.left.is_some();
            if is_changed {
                reports.left = left;
                reports.count += 1;
            }
            is_changed
        });
    }

    /// Returns the newest reports.
    pub fn newest(&self) -> LatestReports {
        self.0.borrow().clone()
    }

    /// Returns a receiver with the newest reports and their changes.
    pub fn subscribe(&self) -> watch::Receiver<LatestReports> {
        self.0.subscribe()
    }
}

/// The time for which the node may still run an attempt, including its task's disconnect tolerance. Every heartbeat response from
/// a leader renews it, and so does failsafe mode. A new leader with a lower `tasks.fence_after` shortens it.
#[derive(Clone)]
pub struct Right(Option<Source>);

#[derive(Clone)]
struct Source {
    permit: watch::Receiver<Option<Permit>>,
    clock: SharedClock,
    ledger: Option<SharedLedger>,
}

impl Right {
    pub(crate) const fn new(
        permit: watch::Receiver<Option<Permit>>,
        clock: SharedClock,
        ledger: Option<SharedLedger>,
    ) -> Self {
        Self(Some(Source { permit, clock, ledger }))
    }

    /// Creates a value that shows no time left, for attempts whose deadline is unknown.
    pub const fn unknown() -> Self {
        Self(None)
    }

    /// Returns how long the attempt may still run without another heartbeat response; zero after that. From then on, another node
    /// may run the task's next attempt.
    pub fn left(&self) -> Duration {
        let Some(Source { clock, .. }) = &self.0 else { return Duration::ZERO };
        let now = clock.now();
        self.until(now, Duration::ZERO).map_or(Duration::ZERO, |until| until.since(now))
    }

    /// Returns the deadline, unless the attempt has lapsed. A node that is alone renews a deadline that is
    /// at most `margin` away.
    pub(crate) fn until(&self, now: Instant, margin: Duration) -> Option<Instant> {
        let Source { permit, ledger, .. } = self.0.as_ref()?;
        let Permit { until, is_alone } = (*permit.borrow())?;
        // After a suspend, the work can resume before the runner's loop has renewed the deadline.
        let is_renewable = is_alone && now + margin >= until && permit.has_changed().is_ok();
        let renewed = ledger.as_ref().filter(|_| is_renewable).and_then(|it| it.lock().renew_alone(now));
        Some(renewed.unwrap_or(until))
    }
}

impl fmt::Debug for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Right({:?} left)", self.left())
    }
}

/// Delays the completion of an attempt while parts of it may still run, such as blocking threads, which do not stop when the
/// attempt's future is dropped.
#[derive(Clone, Debug, Default)]
pub struct Holds(pub(crate) TaskTracker);

/// Guard that delays the completion of an attempt, held for example by one of its threads. The attempt has finished when the last
/// guard is dropped.
#[derive(Debug)]
pub struct Hold(#[expect(dead_code, reason = "it holds by existing")] TaskTrackerToken);

impl Holds {
    /// Creates a guard that delays the completion of the attempt.
    pub fn hold(&self) -> Hold {
        Hold(self.0.token())
    }

    /// Waits until all guards are dropped. Cancel safe.
    pub(crate) async fn released(&self) {
        self.0.close();
        self.0.wait().await;
    }
}

/// Error of work inside the daemon.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct WorkError {
    /// Description of the error, for users.
    pub message: String,
    /// True if the task should not be retried.
    pub permanent: bool,
}

impl From<String> for WorkError {
    /// Creates an error after which the task can be retried.
    fn from(message: String) -> Self {
        Self { message, permanent: false }
    }
}

impl From<&str> for WorkError {
    fn from(message: &str) -> Self {
        message.to_owned().into()
    }
}
