//! The runs that are exempt from all retention limits because they have left a setup in effect. Purging such a run would end the
//! report in the cluster's status, although nobody has undone the setup.

use std::collections::BTreeMap;

use proto::TaskId;

use super::Database;
use crate::record::Task;

/// Number of exempt runs and steps from which no further run is exempted, so that a failing job cannot fill the log.
const TASKS_MAX: usize = 2_000;

/// The runs with [`Hold::Leftover`](super::holds::Hold::Leftover).
#[derive(Debug, Default)]
pub(super) struct Leftovers {
    /// The number of tasks of each run, including itself.
    runs: BTreeMap<TaskId, usize>,
    tasks: usize,
}

impl Leftovers {
    /// Returns true if the run was exempt.
    pub(super) fn remove(&mut self, id: TaskId) -> bool {
        self.runs.remove(&id).inspect(|tasks| self.tasks -= tasks).is_some()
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
    /// Exempts a task that is about to be purged, if it is such a run and there is room. Returns true if it did.
    pub(super) fn exempt_leftover(&mut self, id: TaskId) -> bool {
        let run = self.get(id).filter(|run| run.has_leftover_setup() && self.leftovers.tasks < TASKS_MAX);
        let Some(tasks) = run.map(|run| 1 + self.steps_of(run).count()) else { return false };
        self.leftovers.remove(id);
        self.leftovers.runs.insert(id, tasks);
        self.leftovers.tasks += tasks;
        true
    }
}
