//! Measures whether the task log commits, even while the dispatcher has nothing to write.

use std::time::Duration;

use clock::Instant;
use futures::FutureExt;

use super::Driver;
use crate::storage::Commit;

/// An append without changes. It is not among the driver's groups, so that no response waits for it.
#[derive(Default)]
enum EmptyCommit {
    #[default]
    Idle,
    Due,
    Pending(Commit),
}

/// The state of the measurement.
pub(super) struct Progress {
    empty: EmptyCommit,
    /// The time of the latest probe. Opening the log, which commits a segment, counts as the first one.
    probed_at: Instant,
    ignores_requests: bool,
}

impl Progress {
    pub(super) fn new(now: Instant) -> Self {
        Self { empty: EmptyCommit::default(), probed_at: now, ignores_requests: false }
    }

    /// Returns true once the failpoint `dispatcher.requests` has been triggered.
    pub(super) const fn ignores_requests(&self) -> bool {
        self.ignores_requests
    }
}

impl Driver {
    /// Schedules an empty commit, at most once per `interval`, unless other commits are already testing the log.
    pub(crate) fn probe_log(&mut self, now: Instant, interval: Duration) {
        let progress = &mut self.progress;
        if matches!(progress.empty, EmptyCommit::Idle)
            && now.since(progress.probed_at) >= interval
            && self.groups.is_empty()
            && self.parts.lease.holds()
        {
            (progress.empty, progress.probed_at) = (EmptyCommit::Due, now);
        }
    }

    /// Advances the empty commit, and records progress if nothing is waiting at any stage between a decision and its commit.
    pub(super) fn measure_progress(&mut self, now: Instant) {
        self.progress.ignores_requests |=
            self.parts.failpoints.hold("dispatcher.requests").now_or_never().is_none();
        self.progress.empty = match std::mem::take(&mut self.progress.empty) {
            EmptyCommit::Idle => EmptyCommit::Idle,
            EmptyCommit::Due => match self.parts.log.append(Vec::new()) {
                Ok(commit) => EmptyCommit::Pending(commit),
                Err(_) => EmptyCommit::Due,
            },
            EmptyCommit::Pending(mut commit) => match (&mut commit).now_or_never() {
                None => EmptyCommit::Pending(commit),
                Some(Ok(())) => EmptyCommit::Idle,
                Some(Err(_)) => EmptyCommit::Due,
            },
        };
        let is_settled = !self.core.db().is_dirty()
            && self.unwritten.is_empty()
            && self.groups.is_empty()
            && matches!(self.progress.empty, EmptyCommit::Idle);
        // A limit of ZooKeeper would stop every other leader too, and the status reports it separately.
        if is_settled || self.write_limit.is_some() {
            self.parts.progressed.send_replace(now);
        }
    }
}
