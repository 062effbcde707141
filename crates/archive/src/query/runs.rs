//! The steps of an archived run.

use ordered::OrderByKey as _;
use proto::api::{ApiError, ApiErrorKind};
use proto::archive::FinishedTask;
use proto::job::{RunQuery, RunView, StepTask, StepView};
use proto::task::TaskState;

use super::list::without_payload;

/// The number of tasks that each step lists in a view of the whole run.
const SAMPLE_MAX: usize = 20;

/// The number of tasks in one view, which keeps it within a frame.
const TASKS_MAX: usize = 1_000;

/// Returns an archived run with the tasks that `query` selects, as the dispatcher does for a retained run.
///
/// # Errors
/// The task is not a run, or it has no such step.
pub fn run_view(task: &FinishedTask, query: &RunQuery) -> Result<RunView, ApiError> {
    let id = task.task.id;
    let Some(run) = task.run.as_deref() else {
        let message =
            format!("task {id} is not a run of a job or a task on all nodes; see taskd task show {id}");
        return Err(ApiError::new(ApiErrorKind::Invalid, message));
    };
    let names = || run.steps.iter().map(|step| step.step.name.as_str());
    if let Some(name) = query.step.as_deref().filter(|name| !names().any(|step| step == *name)) {
        let hint =
            text::nearest(name, names()).map_or_else(String::new, |near| format!("; did you mean {near}?"));
        let message = format!("run {id} has no step {:?}{hint}", text::excerpt(name, 64));
        return Err(ApiError::new(ApiErrorKind::NotFound, message));
    }
    let steps = run.steps.iter().map(|step| {
        let tasks = match &query.step {
            Some(name) if *name == step.step.name => {
                step.tasks.iter().filter(|task| task.index >= query.offset).take(TASKS_MAX).cloned().collect()
            }
            Some(_) => Vec::new(),
            None => sample(&step.tasks, (TASKS_MAX / run.steps.len()).clamp(1, SAMPLE_MAX)),
        };
        StepView { step: step.step.clone(), tasks, remaining_nodes: step.remaining_nodes.clone(), ..*step }
    });
    Ok(RunView {
        task: without_payload(task.task.clone()),
        params: run.params.clone(),
        round: run.round,
        steps: steps.collect(),
        workflow: run.workflow.clone(),
    })
}

/// Returns up to `max` tasks: the unsuccessful ones, then the unfinished ones, then the others.
fn sample(tasks: &[StepTask], max: usize) -> Vec<StepTask> {
    let mut tasks: Vec<&StepTask> = tasks.iter().collect();
    tasks.order_by_key(|task| match task.state {
        state if state.is_failure() => 0,
        state if !state.is_final() => 1,
        TaskState::Cancelled => 2,
        _ => 3,
    });
    tasks.into_iter().take(max).cloned().collect()
}
