//! The reason in the notice of a finished task.

use ordered::CollectMap as _;
use proto::cause::with_output;
use proto::message::without_item;
use proto::task::TaskState;
use task_engine::{Definition, Engine, cause_of};
use task_store::Task;

use crate::routing::REASON_BYTES_MAX;

/// Maximum length of a list of steps, in bytes.
const NAMES_BYTES_MAX: usize = 1_200;

/// Describes an outcome. The error comes first, and a run with several failures names each of them, except allowed ones.
///
/// An item can be the output of an earlier step, so its value also depends on `shows_output`.
pub(crate) fn outcome(engine: &Engine, task: &Task, shows_output: bool) -> String {
    let reason = if task.note.is_none()
        && task.run.is_none()
        && matches!(task.state(), TaskState::Failed | TaskState::Dead)
    {
        format!("{} (attempt {})", cause_of(task), task.attempt_count)
    } else {
        cause_of(task)
    };
    let reason = match shows_output {
        true => with_output(&reason, task.output_line()),
        false if task.run.is_some() => without_item(&reason),
        false => reason,
    };
    let reason = text::excerpt(&reason, REASON_BYTES_MAX);
    let Some(run) = task.run.as_ref().filter(|_| task.state().is_failure()) else { return reason };
    // A workflow has no definition, and its code decides which failures matter.
    let steps = Definition::of(engine.db(), task.id()).unwrap_or_default().job.steps;
    let allowed = steps.iter().filter_map(|it| Some((&it.name, it.allow_failure.as_ref()?))).collect_map();
    let has_failed = |step: &&Task| {
        let state = step.first_outcome();
        let is_allowed = |name| allowed.get(name).is_some_and(|it| it.include(state, step.exit_code(state)));
        state.is_failure()
            && step
                .step_of()
                .is_some_and(|of| of.round == run.round && of.workflow.is_none() && !is_allowed(&of.step))
    };
    let failed: Vec<_> = engine.db().steps_of(task).filter(has_failed).collect();
    if failed.len() > 1 { format!("{reason}; all failures: {}", step_names(&failed)) } else { reason }
}

/// Lists the tasks of steps, and counts those that do not fit.
pub(crate) fn step_names(tasks: &[&Task]) -> String {
    let names = tasks.iter().filter_map(|task| task.step_of()).map(|of| match (&of.node, of.index) {
        (Some(node), _) if of.job.is_none() => format!("node {node}"),
        (Some(node), _) => format!("step {} on {node}", of.step),
        (None, Some(index)) => format!("step {}[{index}]", of.step),
        (None, None) => format!("step {}", of.step),
    });
    let mut bytes = 0;
    let fitting = names.take_while(|name| {
        bytes += name.len() + 2;
        bytes <= NAMES_BYTES_MAX
    });
    let mut names: Vec<_> = fitting.collect();
    if names.len() < tasks.len() {
        names.push(format!("{} more", tasks.len() - names.len()));
    }
    text::and(&names)
}
