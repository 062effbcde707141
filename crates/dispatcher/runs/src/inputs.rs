//! The results that a step receives from its dependencies.

use jobs::{Input, InputError, Run, StepId, UnusableResult};
use proto::TaskId;
use task_engine::Engine;
use task_store::Task;

/// Returns the result of a step's task for use in its job, which never reads large values.
pub(crate) fn job_result(engine: &Engine, id: TaskId) -> Result<Option<String>, UnusableResult> {
    match engine.db().get(id).and_then(Task::result_reference) {
        Some(reference) => Err(UnusableResult::TooLarge { bytes: reference.bytes }),
        None => engine.step_result(id),
    }
}

/// Returns the inputs of a step. Releases before 0.6 stored no results of services, so these are marked as
/// unavailable if they would make the step fail. A step that does not read them still runs.
pub(crate) fn of_step(
    engine: &Engine,
    run: &Run,
    step: StepId,
    index: Option<u32>,
) -> Result<Vec<Input>, InputError> {
    if let Ok(inputs) = run.inputs(step, index, &|id| job_result(engine, id)) {
        return Ok(inputs);
    }
    let is_omitted =
        |id| engine.db().get(id).is_some_and(Task::is_for_service) && engine.step_result(id) != Ok(None);
    let remaining = |id| if is_omitted(id) { Ok(None) } else { job_result(engine, id) };
    let mut inputs = run.inputs(step, index, &remaining)?;
    for input in &mut inputs {
        let mut tasks = run.step_id(&input.step).into_iter().flat_map(|step| run.tasks(step, 0));
        if tasks.any(|(_, id, _)| is_omitted(id)) {
            input.result = None;
        }
    }
    Ok(inputs)
}
