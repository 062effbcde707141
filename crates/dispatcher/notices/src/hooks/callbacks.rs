//! Failure callbacks: worker tasks that the leader creates when a task with `on_failure_kind` has failed.
//!
//! A callback has no payload and depends on the failure. The dependency retains the failed task, whose payload and error the
//! callback receives when it starts. If an operator retries the failed task first, the callback waits for the new outcome.

use proto::TaskId;
use proto::placement::Placing;
use proto::task::{Condition, Dependency, Rules, TaskSpec, TaskState};
use task_engine::{Control, Now, failed_task_of};
use task_store::Task;

use super::create_follow_up;

/// Creates the callback of a failed task, unless an earlier leader has created it, or that of an earlier failure still waits.
///
/// The callback takes the place of an accepted task, so it is exempt from admission. Backpressure bounds its space.
pub(crate) fn create_callback(engine: &mut Control<'_>, now: Now, failed: TaskId) {
    let Some(task) = engine.db().get(failed) else { return };
    let Some(kind) = task.spec.rules().on_failure_kind.as_deref() else { return };
    let id = task.callback_id();
    let waits = |it: &Task| {
        !matches!(it.state(), TaskState::Running | TaskState::Cancelling)
            && failed_task_of(engine.db(), it).is_some()
    };
    if engine.db().state_of(id).is_some() || engine.db().consumers(failed).any(waits) {
        return;
    }
    let mut spec = TaskSpec::new(kind, Vec::new());
    (spec.owner, spec.labels) = (task.spec.owner.clone(), task.spec.labels.clone());
    let placement = task.spec.rules().placing.as_deref().filter(|it| !it.require.is_empty());
    spec.rules = Some(Box::new(Rules {
        worker: true,
        after: vec![Dependency { task: failed, on: Condition::Failure }],
        placing: placement.map(|it| Box::new(Placing { require: it.require.clone(), ..Placing::default() })),
        ..Rules::default()
    }));
    create_follow_up(engine, now, id, spec);
}
