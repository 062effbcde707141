//! The results that a step receives from its dependencies.

use jobs::{Input, InputError, Run, StepId};
use task_engine::Engine;
use task_store::Task;

/// Returns the inputs of a step. Releases before 0.6 stored no results of services, so these are omitted if
/// they would make the step fail.
pub(crate) fn of_step(
    engine: &Engine,
    run: &Run,
    step: StepId,
    index: Option<u32>,
) -> Result<Vec<Input>, InputError> {
    let without_services = |id| {
        if engine.db().get(id).is_some_and(Task::is_for_service) { Ok(None) } else { engine.step_result(id) }
    };
    run.inputs(step, index, &|id| engine.step_result(id))
        .or_else(|_| run.inputs(step, index, &without_services))
}
