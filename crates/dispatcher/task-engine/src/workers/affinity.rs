//! The workers that queued tasks prefer. A task never waits for its preferred worker.
//!
//! **Invariant:** an affinity ends when its task leaves the queue, so the queue bounds their number. It thus
//! applies only to the first attempt, and never favors a worker that has declined or failed the task.

use proto::{NodeId, TaskId};

use super::Workers;

impl Workers {
    /// Returns the worker that a queued task prefers.
    #[inline]
    pub fn affinity(&self, task: TaskId) -> Option<&NodeId> {
        self.affinities.get(&task)
    }

    pub(crate) fn set_affinity(&mut self, task: TaskId, worker: NodeId) {
        self.affinities.insert(task, worker);
    }

    #[inline]
    pub(crate) fn clear_affinity(&mut self, task: TaskId) {
        self.affinities.remove(&task);
    }
}
