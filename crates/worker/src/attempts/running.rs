//! Tracks the lease, the timeouts and the reports of a running attempt.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use clock::Instant;
use executor::{Aborter, DROP_MARGIN};
use proto::worker::{WorkerOutcome, WorkerReport, WorkerStart};
use tokio_util::sync::CancellationToken;

use crate::context::Shared;

/// The longest time that a handler has to stop before its lease expires.
const LEASE_GRACE_MAX: Duration = Duration::from_secs(2);

/// The shortest interval between two reports of an attempt.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// The time after the grace period from which a handler that has not stopped is a problem.
const STUCK_AFTER: Duration = Duration::from_secs(5);

/// The session's latest lease.
#[derive(Clone, Debug, Default)]
pub(super) struct Lease {
    /// The name under which the leader knows the session.
    pub(super) worker: Arc<str>,
    pub(super) duration: Duration,
    pub(super) expiry: Instant,
    /// The expiry of the latest lease that a leader has granted.
    pub(super) granted: Option<Instant>,
}

impl Lease {
    pub(super) fn expiry_with(&self, tolerance: Option<Duration>) -> Instant {
        self.granted.zip(tolerance).map_or(self.expiry, |(granted, more)| self.expiry.max(granted + more))
    }

    pub(super) fn margin(&self) -> Duration {
        lease_margin(self.duration)
    }
}

/// Returns the time before the expiry of a lease of this duration at which handlers are cancelled.
pub(crate) fn lease_margin(duration: Duration) -> Duration {
    LEASE_GRACE_MAX.min(duration / 8) + DROP_MARGIN
}

/// The time limits of an attempt.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    run_timeout: Option<Duration>,
    progress_timeout: Option<Duration>,
    stop_grace: Duration,
    pub(super) tolerance: Option<Duration>,
}

impl Limits {
    pub(super) fn of(start: &WorkerStart, stop_grace: Duration) -> Self {
        Self {
            run_timeout: start.run_timeout_ms.map(Duration::from_millis),
            progress_timeout: start.progress_timeout_ms.map(Duration::from_millis),
            stop_grace: start.stop_grace_ms.map_or(stop_grace, Duration::from_millis),
            tolerance: start.disconnect_tolerance_ms.map(Duration::from_millis),
        }
    }
}

/// A request to stop an attempt.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stop {
    pub(super) outcome: WorkerOutcome,
    drop_at: Instant,
}

/// A number of reports, and the time at which it was reached or sent.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Mark {
    pub(super) count: u64,
    pub(super) at: Instant,
}

/// The upload of an attempt's result.
#[derive(Clone, Copy, Debug)]
pub(super) struct Upload {
    pub(super) bytes: u64,
    /// The number of uploads of this result so far, including this one.
    pub(super) round: u32,
    /// True if the leader may consider the attempt lost. It then cancels it, but accepts a late success.
    pub(super) is_lost: bool,
}

/// The permission to upload a result. It never expires, because no code of the task runs.
pub(super) struct UploadLease(pub(super) Arc<Shared>);

impl executor::Lease for UploadLease {
    fn expiry(&self, now: Instant) -> Instant {
        now + Duration::from_secs(3_600)
    }
}

impl fmt::Display for UploadLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the upload of {}", self.0)
    }
}

#[derive(Debug)]
pub(super) struct Running {
    pub(super) shared: Arc<Shared>,
    pub(super) cancelled: CancellationToken,
    pub(super) aborter: Aborter,
    /// The name under which the session has received the attempt.
    pub(super) worker: Arc<str>,
    pub(super) limits: Limits,
    /// Set once the handler has returned a result that needs an upload.
    pub(super) upload: Option<Upload>,
    pub(super) stop: Option<Stop>,
    pub(super) progressed: Mark,
    /// The reports that the leader has received.
    pub(super) delivered: Mark,
    /// The reports in the latest request.
    pub(super) sent: Option<Mark>,
    /// True once the worker's counters include the attempt.
    pub(super) is_counted: bool,
}

impl Running {
    /// Applies a new lease, unless the attempt may already be running elsewhere. A session has another name,
    /// and therefore another lease, at a node that authenticates it as a different caller.
    pub(super) fn renew(&self, lease: &Lease, now: Instant) {
        let mut expiry = self.shared.expiry.lock();
        if now < *expiry && self.worker == lease.worker {
            *expiry = lease.expiry_with(self.limits.tolerance);
        }
    }

    /// Prepares an attempt that had ended for an upload. No handler runs, so it can have the current lease.
    pub(super) fn resume(&mut self, lease: &Lease) {
        *self.shared.expiry.lock() = lease.expiry_with(self.limits.tolerance);
        self.worker = Arc::clone(&lease.worker);
        self.stop = None;
    }

    /// Returns true if the handler has yet to start, or has returned. No timeout applies then.
    pub(super) fn is_transferring(&self) -> bool {
        self.handler_start().is_none()
    }

    /// Returns the time at which the handler has started, unless it has returned.
    fn handler_start(&self) -> Option<Instant> {
        self.shared.started.get().filter(|_| self.upload.is_none()).map(|started| started.at)
    }

    /// Applies the leader's cancellation, unless it only means that an uploading attempt is lost.
    pub(super) fn cancel(&mut self, is_lost: bool, now: Instant) {
        let has_expired = now >= *self.shared.expiry.lock();
        match &mut self.upload {
            Some(upload) if upload.is_lost || is_lost || has_expired => upload.is_lost = true,
            _ => self.stop(WorkerOutcome::Cancelled, now, Duration::MAX),
        }
    }

    /// Cancels the handler. A later call retains the outcome, and can only shorten the grace period.
    pub(super) fn stop(&mut self, outcome: WorkerOutcome, now: Instant, grace_max: Duration) {
        // An upload has nothing to clean up. In a shutdown, completing it saves another attempt.
        let has_grace = self.upload.is_none() || outcome == WorkerOutcome::Released;
        let drop_at = if has_grace { now + self.limits.stop_grace.min(grace_max) } else { now };
        let stop = self.stop.get_or_insert(Stop { outcome, drop_at });
        stop.drop_at = stop.drop_at.min(drop_at);
        self.cancelled.cancel();
    }

    pub(super) fn enforce_limits(&mut self, lease: &Lease, now: Instant) {
        let count = self.shared.reports.lock().count;
        if count != self.progressed.count {
            self.progressed = Mark { count, at: now };
        }
        let expiry = *self.shared.expiry.lock();
        if self.upload.is_none() && now + lease.margin() >= expiry {
            self.stop(WorkerOutcome::Lost, now, Duration::MAX);
        } else if let Some(start) = self.handler_start() {
            let progressed_at = self.progressed.at.max(start);
            if self.limits.run_timeout.is_some_and(|timeout| now >= start + timeout) {
                self.stop(WorkerOutcome::TimedOut, now, Duration::MAX);
            } else if self.limits.progress_timeout.is_some_and(|timeout| now >= progressed_at + timeout) {
                self.stop(WorkerOutcome::NoProgress, now, Duration::MAX);
            }
        }
        if self.stop.is_some_and(|stop| now >= stop.drop_at) {
            self.aborter.abort();
        }
    }

    pub(super) fn is_stuck(&self, now: Instant) -> bool {
        self.stop.is_some_and(|stop| now >= stop.drop_at + STUCK_AFTER)
    }

    pub(super) fn has_report(&self, now: Instant) -> bool {
        now >= self.delivered.at + REPORT_INTERVAL && self.shared.reports.lock().count > self.delivered.count
    }

    /// Returns the latest reports, and marks them as sent.
    pub(super) fn report(&mut self, now: Instant) -> WorkerReport {
        let reports = self.shared.reports.lock();
        self.sent = Some(Mark { count: reports.count, at: now });
        WorkerReport {
            attempt: self.shared.attempt,
            percent: reports.progress.percent,
            message: reports.progress.message.clone(),
            checkpoint: reports.checkpoint.clone(),
        }
    }
}
