//! The queries and marks with which readers follow the streams of a run's steps.

use std::borrow::Cow;

use super::Database;
use crate::record::Task;

impl Database {
    /// Returns the run that has created a task, even if it has restarted since.
    fn parent(&self, task: &Task) -> Option<&Task> {
        // A newer run has reused the ID of a purged one.
        self.get(task.step_of()?.run).filter(|run| run.order < task.order)
    }

    /// Returns the retained runs that contain a task, innermost first, even if they have restarted since.
    pub fn ancestors<'a>(&'a self, task: &Task) -> impl Iterator<Item = &'a Task> + use<'a> {
        std::iter::successors(self.parent(task), |run| self.parent(run))
    }

    /// Like [`steps_from`](Self::steps_from), but includes the steps before restarts, and unpacks no task.
    pub fn all_steps_from(&self, run: &Task, order: u64) -> impl Iterator<Item = Cow<'_, Task>> + use<'_> {
        self.runs.steps_from(run.id, order.max(run.order)).filter_map(|id| self.peek(id))
    }

    /// Records in a purged step's run that a part of its stream is gone, so that readers get a gap.
    pub(super) fn mark_purged_stream(&mut self, purged: &Task) {
        let Some(run) = self.parent(purged) else { return };
        let (id, marked) = (run.id, run.purged_stream);
        let mut position = purged.stream_position();
        // The remaining steps of a purged child can no longer be found from its ancestors.
        let mut children = Vec::from_iter(purged.run.is_some().then_some(Cow::Borrowed(purged)));
        while let Some(child) = children.pop() {
            for step in self.all_steps_from(&child, 0) {
                position = position.max(step.stream_position());
                children.extend(step.run.is_some().then_some(step));
            }
        }
        if position > marked
            && let Some(run) = self.tasks.get_mut(id.as_u128())
        {
            run.purged_stream = position;
            run.revision += 1;
            self.dirty.insert(id);
        }
    }
}
