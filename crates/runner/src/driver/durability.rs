//! Syncing of outcomes that no leader acknowledges promptly.
//!
//! A shim that is reused does not sync its record. Normally the leader commits the outcome within milliseconds, together with
//! others, and the record is no longer needed. For the same reason, work inside the daemon that has no
//! output writes no record at all, unless the runner stops before a leader has acknowledged its outcome.

use std::collections::VecDeque;
use std::time::Duration;

use proto::AttemptId;
use proto::runner::Outcome;
use proto::task::AttemptEnd;
use tokio::time;

use super::{Driver, Job};
use crate::blocking::blocking;

/// Time after which an unacknowledged outcome is synced. If the node loses power within it, the attempt counts as lost.
const SYNC_DELAY: Duration = Duration::from_millis(100);

/// The outcomes on disk that may not be synced.
#[derive(Debug, Default)]
pub(super) struct Unsynced {
    /// Attempts with the time at which they are due, earliest first. The ledger's limit on unacknowledged outcomes bounds the queue.
    queue: VecDeque<(time::Instant, AttemptId)>,
    is_syncing: bool,
}

impl Unsynced {
    pub(super) fn push(&mut self, attempt: AttemptId) {
        self.queue.push_back((time::Instant::now() + SYNC_DELAY, attempt));
    }

    /// Returns the time of the next sync; none if there is nothing to sync or a sync is running.
    pub(super) fn due_at(&self) -> Option<time::Instant> {
        self.queue.front().map(|(at, _)| *at).filter(|_| !self.is_syncing)
    }

    /// Returns true if no outcome waits for a sync or is being synced.
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty() && !self.is_syncing
    }

    /// Records that a sync has finished.
    pub(super) fn synced(&mut self) {
        self.is_syncing = false;
    }
}

impl Driver {
    /// Stores the unacknowledged outcomes that exist only in memory, so that the next daemon reports them.
    /// Otherwise finished work would run again whenever the last leader stops, because its dispatcher stops
    /// before its runner.
    pub(super) async fn store_outcomes(&self, deadline: time::Instant) {
        // The next daemon reports an attempt without a record as lost.
        let is_needed = |outcome: &&Outcome| {
            !matches!(outcome.end, AttemptEnd::Lost { .. }) || outcome.checkpoint.is_some()
        };
        let outcomes: Vec<_> = self.ledger.unstored().filter(is_needed).cloned().collect();
        if outcomes.is_empty() {
            return;
        }
        let store = self.shims.store.clone();
        let stored = blocking(move || {
            let in_time = || outcomes.iter().take_while(|_| time::Instant::now() < deadline);
            // Only a power failure needs the slow step, so it must not take the time of another write.
            in_time().try_for_each(|outcome| store.keep_outcome(outcome))?;
            in_time().try_for_each(|outcome| store.sync_outcome(outcome.attempt))
        });
        if let Err(error) = stored.await {
            tracing::error!(%error, "cannot store the last outcomes; their tasks may run again");
        }
    }

    /// Starts to sync the outcomes that are due and still unacknowledged.
    pub(super) fn sync_outcomes(&mut self) {
        let mut due = Vec::new();
        while let Some(&(at, attempt)) = self.unsynced.queue.front() {
            if self.ledger.is_unacknowledged(attempt) {
                if self.unsynced.is_syncing || time::Instant::now() < at {
                    break;
                }
                due.push(attempt);
            }
            self.unsynced.queue.pop_front();
        }
        if due.is_empty() {
            return;
        }
        self.unsynced.is_syncing = true;
        let store = self.shims.store.clone();
        self.spawn_job("outcome sync", async move {
            let synced = blocking(move || {
                for attempt in due {
                    if let Err(error) = store.sync_outcome(attempt) {
                        tracing::warn!(%attempt, %error, "cannot sync the attempt's outcome");
                    }
                }
                Ok(())
            });
            let _ = synced.await;
            Job::OutcomesSynced
        });
    }
}
