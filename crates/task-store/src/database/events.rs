//! Events that modifications have caused. They accumulate until the caller takes them, and are not written to the log.

use std::collections::BTreeSet;
use std::mem::take;

use proto::TaskId;
use proto::task::TaskState;

use super::Database;
use crate::moved::Moved;
use crate::tally::Tally;

impl Database {
    /// Returns true if a task has finished since the last [`take_ended`](Self::take_ended).
    pub fn has_ended(&self) -> bool {
        !self.ended.is_empty()
    }

    /// Returns the tasks that have finished since the last call, with their final states. A returned task may have been queued
    /// again or forgotten in the meantime.
    pub fn take_ended(&mut self) -> Vec<(TaskId, TaskState)> {
        take(&mut self.ended)
    }

    /// Returns true if a task failed since the last [`take_failed`](Self::take_failed).
    pub fn has_failed(&self) -> bool {
        !self.failed.is_empty()
    }

    /// Returns the tasks that have failed since the last call. A returned task may have been queued again in the meantime.
    pub fn take_failed(&mut self) -> BTreeSet<TaskId> {
        take(&mut self.failed)
    }

    /// Sets whether [`take_concluded`](Self::take_concluded) returns anything.
    pub fn collect_concluded(&mut self, collect: bool) {
        self.concluded = collect.then(|| self.concluded.take().unwrap_or_default());
    }

    /// Returns the tasks that have finished since the last call. Unlike [`take_ended`](Self::take_ended), it is called right before
    /// the changes are written.
    pub fn take_concluded(&mut self) -> Vec<TaskId> {
        self.concluded.as_mut().map(take).unwrap_or_default()
    }

    /// Returns the changes of tasks' states since the last call, oldest first, each with its Unix time in milliseconds.
    pub fn take_moved(&mut self) -> Vec<(u64, Moved)> {
        take(&mut self.moved)
    }

    /// Returns the counts of the changes since the last call.
    pub fn take_tally(&mut self) -> Tally {
        take(&mut self.tally)
    }
}
