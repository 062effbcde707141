//! The runs that are exempt from all retention limits because they have left a setup in effect. Purging such a run would end the
//! report in the cluster's status, although nobody has undone the setup. Their size is limited where new runs start.

use super::Database;
use crate::record::Task;

impl Task {
    /// Returns true if the task is a finished, unacknowledged run that has left a setup in effect. Skipping the cleanups
    /// counts as the acknowledgment, unless the run has failed.
    pub fn has_leftover_setup(&self) -> bool {
        let Some(run) = &self.run else { return false };
        let is_acknowledged =
            self.acknowledged.is_some() || (run.skips_cleanup && !self.state().is_failure());
        run.left_in_effect.is_some() && self.state().is_final() && !is_acknowledged
    }
}

impl Database {
    /// Returns the bytes that a finished run and its steps occupy in the log, or `None` until the run is written.
    pub fn run_bytes(&self, run: &Task) -> Option<u64> {
        let tasks = self.steps_of(run).chain([run]);
        (!self.is_unwritten(run.id)).then(|| tasks.map(|task| self.finished.bytes_of(task)).sum())
    }
}
