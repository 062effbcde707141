//! Index of the disconnect tolerances of unfinished tasks.

use std::collections::BTreeMap;

use proto::task::TaskState;

use super::Database;
use crate::record::Task;

/// The number of unfinished tasks with each tolerance, in milliseconds.
#[derive(Debug, Default)]
pub(super) struct Tolerances(BTreeMap<u64, u64>);

impl Tolerances {
    /// Updates the index after a task has moved between two states. `None` means that the task is not in the database.
    pub(super) fn moved(&mut self, task: &Task, from: Option<TaskState>, to: Option<TaskState>) {
        let Some(ms) = task.spec.rules().disconnect_tolerance_ms else { return };
        let [was, is] = [from, to].map(|state| u64::from(state.is_some_and(|state| !state.is_final())));
        let count = (self.0.remove(&ms).unwrap_or(0) + is).saturating_sub(was);
        if count > 0 {
            self.0.insert(ms, count);
        }
    }
}

impl Database {
    /// Returns the longest disconnect tolerance of any unfinished task, in milliseconds.
    pub fn tolerance_ms_max(&self) -> Option<u64> {
        self.tolerances.0.last_key_value().map(|(ms, _)| *ms)
    }
}
