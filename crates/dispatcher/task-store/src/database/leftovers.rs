//! The runs that are exempt from all retention limits because they have left a setup in effect. Purging such a run would end the
//! report in the cluster's status, although nobody has undone the setup.

use std::collections::BTreeMap;

use proto::TaskId;

use super::Database;
use crate::record::Task;

/// The runs with [`Hold::Leftover`](super::holds::Hold::Leftover).
#[derive(Debug, Default)]
pub(super) struct Leftovers {
    /// The bytes that each run and its steps occupy in the log.
    runs: BTreeMap<TaskId, u64>,
    bytes: u64,
    bytes_max: u64,
}

impl Leftovers {
    /// Returns true if the run was exempt.
    pub(super) fn remove(&mut self, id: TaskId) -> bool {
        self.runs.remove(&id).inspect(|bytes| self.bytes -= bytes).is_some()
    }
}

impl Task {
    /// Returns true if the task is a finished, unacknowledged run that has left a setup in effect.
    pub fn has_leftover_setup(&self) -> bool {
        self.run.as_ref().is_some_and(|run| run.left_in_effect.is_some())
            && self.state().is_final()
            && self.acknowledged.is_none()
    }
}

impl Database {
    /// Limits the total size of the exempt runs, so that a failing job cannot fill the log.
    pub const fn limit_leftovers(&mut self, bytes: u64) {
        self.leftovers.bytes_max = bytes;
    }

    /// Exempts a task that is about to be purged, if it is such a run and there is room. Returns true if it did.
    pub(super) fn exempt_leftover(&mut self, id: TaskId) -> bool {
        let Some(run) = self.get(id).filter(|run| run.has_leftover_setup()) else { return false };
        let bytes: u64 = self.steps_of(run).chain([run]).map(|task| self.finished.bytes_of(task)).sum();
        self.leftovers.remove(id);
        let fits = self.leftovers.bytes + bytes <= self.leftovers.bytes_max;
        if fits {
            self.leftovers.runs.insert(id, bytes);
            self.leftovers.bytes += bytes;
        }
        fits
    }
}
