//! The health and the counters of a worker.

use std::sync::Arc;

use clock::{Instant, SharedClock};
use lifecycle::Mutex;
use proto::worker::{WorkerEnd, WorkerOutcome};

/// Reads the [`Status`] of a worker, for a health check or for metrics. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Monitor(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    status: Status,
    /// Set while the worker runs.
    lease: Option<Lease>,
}

#[derive(Debug)]
struct Lease {
    expiry: Instant,
    clock: SharedClock,
}

/// A snapshot of a worker. The counters begin at its start, and a stopped worker retains its last numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// True if the worker is running and its lease lets handlers run. A change of leader does not affect
    /// this, but an outage that nearly outlasts the lease does.
    pub connected: bool,
    /// True if the worker accepts no more tasks.
    pub draining: bool,
    /// The number of running attempts.
    pub running: usize,
    /// The number of running attempts that should have stopped at least 5 seconds ago. Only a restart frees
    /// their slots and locks.
    pub stuck: usize,
    /// The number of attempts that have ended, and whose outcome the cluster has not stored yet.
    pub unreported: usize,
    /// Counts the attempts that have succeeded.
    pub succeeded: u64,
    /// Counts the attempts that have returned an error, panicked or timed out.
    pub failed: u64,
    /// Counts the attempts that have [snoozed](crate::Failure::snooze).
    pub snoozed: u64,
    /// Counts the attempts that a cancellation, a shutdown or an expiring lease has stopped.
    pub interrupted: u64,
    /// Counts the attempts whose arguments could not be parsed or downloaded, and that wait for another try.
    pub declined: u64,
}

impl Monitor {
    /// Returns the current status, without contacting the cluster.
    pub fn status(&self) -> Status {
        let state = self.0.lock();
        // Comparing here also detects a worker whose runtime hangs.
        let connected = state.lease.as_ref().is_some_and(|lease| lease.clock.now() < lease.expiry);
        Status { connected, ..state.status.clone() }
    }
}

impl Status {
    /// Returns true if the worker is connected, accepts tasks and has no stuck attempt.
    pub fn is_healthy(&self) -> bool {
        self.connected && !self.draining && self.stuck == 0
    }

    pub(crate) fn count(&mut self, end: &WorkerEnd) {
        let counter = match end.outcome {
            WorkerOutcome::Succeeded => &mut self.succeeded,
            WorkerOutcome::Failed if end.snoozed => &mut self.snoozed,
            WorkerOutcome::Failed | WorkerOutcome::TimedOut | WorkerOutcome::NoProgress => &mut self.failed,
            WorkerOutcome::Cancelled | WorkerOutcome::Released | WorkerOutcome::Lost => &mut self.interrupted,
            WorkerOutcome::Declined => &mut self.declined,
        };
        *counter += 1;
    }
}

/// The side of a [`Monitor`] that the worker's loop owns. Dropping it marks the worker as disconnected.
pub(crate) struct Publisher(pub(crate) Monitor);

impl Publisher {
    pub(crate) fn renew(&self, expiry: Instant, clock: &SharedClock) {
        self.0.0.lock().lease = Some(Lease { expiry, clock: Arc::clone(clock) });
    }

    pub(crate) fn publish(&self, status: Status) {
        self.0.0.lock().status = status;
    }
}

impl Drop for Publisher {
    fn drop(&mut self) {
        self.0.0.lock().lease = None;
    }
}
