//! Determines whether the start of a task contains references, which not every worker understands.

use placement::Need;
use task_store::{Database, Task};

use crate::dependencies::failed_task_of;
use crate::suspects::avoids;

/// Returns the requirements of a stored task. Unlike [`Need::of`], they also cover its inputs, its
/// history and its crashes.
pub fn need_of(db: &Database, task: &Task) -> Need {
    Need { avoids: avoids(task), has_references: has_references(db, task), ..Need::of(&task.spec) }
}

/// Returns true if a start of the task would contain a reference now. For a decision, it also returns true if
/// only a cleanup or an earlier payload of the workflow is one.
pub(crate) fn has_references(db: &Database, task: &Task) -> bool {
    if db.named_volume().count == 0 || !task.is_for_worker() {
        return false;
    }
    let run = db.run_of(task).filter(|_| task.is_decision());
    let source = failed_task_of(db, task).or(run).unwrap_or(task);
    if db.names_values(source.id()) || run.is_some_and(|run| db.has_large_step_result(run)) {
        return true;
    }
    // A restarted workflow has no inputs, and a task receives only the results of its own owner.
    let consumer = Some(run.unwrap_or(task)).filter(|it| it.history_order() == it.order());
    let inputs = consumer.and_then(|it| db.inputs(it)).unwrap_or_default();
    let mut inputs = inputs.into_iter().filter(|id| db.names_values(*id)).filter_map(|id| db.get(id));
    inputs.any(|input| input.spec.owner == task.spec.owner && input.result_reference().is_some())
}
