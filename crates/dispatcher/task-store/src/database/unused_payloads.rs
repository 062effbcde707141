//! The index of the successful steps whose payloads have yet to be discarded.

use std::collections::BTreeMap;

use proto::TaskId;
use proto::task::TaskState;

use super::Database;
use super::retention::purgeable;
use crate::record::Task;

/// The steps in the order of their outcomes, which is nearly the order in which they are archived.
#[derive(Debug, Default)]
pub(super) struct UnusedPayloads(BTreeMap<u64, TaskId>);

impl UnusedPayloads {
    /// Updates the index for a new or changed task.
    pub(super) fn update(&mut self, task: &Task) {
        let is_marked = task.step_of().is_some_and(|of| of.discards_payload);
        if is_marked && task.state() == TaskState::Succeeded && purgeable(task).is_some() {
            self.0.insert(task.outcome_order, task.id);
        } else {
            self.remove(task);
        }
    }

    pub(super) fn remove(&mut self, task: &Task) {
        self.0.remove(&task.outcome_order);
    }
}

impl Database {
    /// Returns the steps whose payloads neither their workflows nor the archive need.
    pub fn unused_payloads(&self) -> impl Iterator<Item = &Task> {
        let steps = self.unused_payloads.0.values().filter_map(|id| self.get(*id));
        steps.take_while(|task| !self.unarchived.as_ref().is_some_and(|backlog| backlog.contains(task)))
    }
}
