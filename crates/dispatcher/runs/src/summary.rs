//! Figures about the runs that have started.

use jobs::Run;
use task_engine::Engine;
use task_store::Task;

use crate::{Runs, workflows};

impl Runs {
    /// Returns the number of workflows that have started and not finished. Only their steps and decisions use slots.
    pub fn started_workflows(&self) -> usize {
        self.workflows.started()
    }

    /// Returns the number of cleanups that have not begun, and that would run if this run failed now.
    pub fn pending_cleanups(&self, engine: &Engine, task: &Task) -> usize {
        match self.active.get(&task.id()) {
            Some(active) => active.runs().map(pending_cleanups).sum(),
            None if task.spec.rules().workflow => workflows::pending_cleanups(engine, task),
            None => 0,
        }
    }
}

fn pending_cleanups(run: &Run) -> usize {
    let has_tasks = |step| run.tasks(step, 0).next().is_some();
    (0..run.job().steps.len())
        .filter(|step| run.setup_of(*step).is_some_and(has_tasks) && !has_tasks(*step))
        .count()
}
