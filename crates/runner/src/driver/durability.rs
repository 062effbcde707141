//! Syncing of outcomes that no leader acknowledges promptly.
//!
//! A shim that is reused does not sync its record. Normally the leader commits the outcome within milliseconds, together with
//! others, and the record is no longer needed.

use std::collections::VecDeque;
use std::time::Duration;

use proto::AttemptId;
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
