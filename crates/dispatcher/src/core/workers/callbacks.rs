//! Failure callbacks: worker tasks that the leader creates when a task with `on_failure_kind` has failed.
//!
//! A callback has no payload and depends on the failure. The dependency retains the failed task, whose payload and error the
//! callback receives when it starts. If an operator retries the failed task first, the callback waits for the new outcome.

use proto::TaskId;
use proto::placing::Placing;
use proto::task::{Condition, Dependency, Rules, TaskState};
use task_store::Task;

use crate::core::Core;
use crate::effect::Now;

impl Core {
    /// Creates the callback of a failed task, unless an earlier leader has created it, or that of an earlier failure still waits.
    ///
    /// The callback takes the place of an accepted task, so it is exempt from admission. Backpressure bounds its space.
    pub(in crate::core) fn create_callback(&mut self, now: Now, failed: TaskId) {
        let Some(task) = self.db.get(failed) else { return };
        let Some(kind) = task.spec.rules().on_failure_kind.as_deref() else { return };
        let id = task.callback_id();
        let waits = |it: &Task| {
            !matches!(it.state, TaskState::Running | TaskState::Cancelling)
                && self.failed_task_of(it).is_some()
        };
        if self.db.state_of(id).is_some() || self.db.consumers(failed).any(waits) {
            return;
        }
        let mut spec = self.follow_up_spec(kind, Vec::new());
        (spec.owner, spec.labels) = (task.spec.owner.clone(), task.spec.labels.clone());
        let placing = task.spec.rules().placing.as_deref().filter(|it| !it.require.is_empty());
        spec.rules = Some(Box::new(Rules {
            worker: true,
            after: vec![Dependency { task: failed, on: Condition::Failure }],
            placing: placing
                .map(|it| Box::new(Placing { require: it.require.clone(), ..Placing::default() })),
            ..Rules::default()
        }));
        self.create(now, id, spec, None);
        self.db.write_first(id);
    }

    /// Returns the task whose callback `task` is.
    pub(in crate::core) fn failed_task_of(&self, task: &Task) -> Option<&Task> {
        let [Dependency { task: failed, on: Condition::Failure }] = task.spec.rules().after[..] else {
            return None;
        };
        self.db.get(failed).filter(|failed| {
            failed.spec.rules().on_failure_kind.as_deref() == Some(&task.spec.kind)
                && failed.spec.owner == task.spec.owner
                && task.spec.payload.is_empty()
                && task.body.is_none()
        })
    }
}
