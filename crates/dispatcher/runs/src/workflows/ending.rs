//! The final state of a workflow, and the round that a retry begins.

use std::time::Duration;

use proto::TaskId;
use proto::task::TaskState;
use proto::worker::{RESULT_BYTES_MAX, TaskError};
use proto::workflow::{Continuation, STEPS_MAX};
use task_engine::{Annotation, Control, Engine, span};
use task_store::{RunRecord, Task};

use super::history::{History, Step};
use crate::finish::step_failure;

/// Number of pending cleanups that a workflow's note names.
const CLEANUPS_NAMED: usize = 3;

/// The reason why a workflow creates no further steps.
#[derive(Debug)]
pub(super) enum Ending {
    Succeeded(Option<String>),
    Failed(TaskError),
    /// The workflow was cancelled or has timed out, in this round or in the one whose cleanups it completes.
    Stopped,
}

/// The final state of a workflow and its details.
#[derive(Debug)]
pub(super) struct Conclusion {
    pub(super) state: TaskState,
    pub(super) note: Option<String>,
    pub(super) result: Option<String>,
    pub(super) error: Option<TaskError>,
    pub(super) retry_blocker: Option<String>,
}

/// Returns the reason why a workflow creates no further steps, if any. It can change only while a step or a decision is
/// unfinished, so the selection of cleanups is stable.
pub(super) fn ending(engine: &Engine, history: &History<'_>) -> Option<Ending> {
    let failed = |message: String| {
        let mut error = TaskError::default();
        error.message = message;
        Some(Ending::Failed(error))
    };
    match history.decision.as_ref().map(|decision| &decision.then) {
        Some(Continuation::Succeed(Some(result))) if result.len() > RESULT_BYTES_MAX => {
            return failed(format!(
                "the workflow's result is too large ({} bytes, maximum {RESULT_BYTES_MAX}): put the data on \
                 shared storage and return its location",
                result.len()
            ));
        }
        Some(Continuation::Succeed(result)) => return Some(Ending::Succeeded(result.clone())),
        Some(Continuation::Fail(error, _)) => return Some(Ending::Failed(error.clone())),
        _ => {}
    }
    if let Some(Step { name, .. }) = history.steps.iter().find(|step| step.has_lost_result()) {
        return failed(format!(
            "step {name} succeeded, but the task log had no room for its result; a retry repeats that step"
        ));
    }
    let new = history.decision.iter().flat_map(|it| &it.steps).filter(|it| history.step(&it.name).is_none());
    if let Some(problem) = history.exceeded_limit(new.count()) {
        return failed(problem.to_string());
    }
    if let Some(decider) = history.decider.filter(|task| task.first_outcome().is_failure()) {
        return engine.error_of_step(decider.id()).map(Ending::Failed);
    }
    let is_stopped = history.run.state() != TaskState::Running
        || history.record.cleans_up.is_some()
        || !history.cleanups.is_empty();
    is_stopped.then_some(Ending::Stopped)
}

/// Determines the final state. `pending` are the required cleanups that have not succeeded, with their tasks.
pub(super) fn conclude(
    history: &History<'_>,
    ending: Ending,
    pending: &[(&str, Option<&Task>)],
) -> Conclusion {
    let (run, record) = (history.run, history.record);
    let (mut state, mut note, mut result, mut error) = match ending {
        Ending::Succeeded(result) => (TaskState::Succeeded, None, result, None),
        Ending::Failed(error) => (TaskState::Failed, Some(failure_note(history, &error)), None, Some(error)),
        Ending::Stopped if record.is_timed_out => {
            let timeout = span(Duration::from_millis(run.spec.run_timeout_ms.unwrap_or(0)));
            (TaskState::TimedOut, Some(format!("the workflow exceeded its timeout of {timeout}")), None, None)
        }
        Ending::Stopped if run.state() == TaskState::Cancelling => (TaskState::Cancelled, None, None, None),
        Ending::Stopped => (TaskState::Failed, Some("the workflow had been stopped".to_owned()), None, None),
    };
    if !pending.is_empty() {
        let has_failed = |task: &Task| task.first_outcome().is_failure();
        let was_requested =
            record.skips_cleanup && !pending.iter().filter_map(|(_, task)| *task).any(has_failed);
        if state == TaskState::Cancelled && !was_requested {
            note = Some("the workflow had been cancelled".to_owned());
        }
        if !state.is_failure() {
            // Only failures are listed as needing attention.
            state = if was_requested { TaskState::Cancelled } else { TaskState::Failed };
        }
        note = Some(cleanup_notes(pending).chain(note).collect::<Vec<_>>().join("; "));
        (result, error) = (None, error.filter(|_| state == TaskState::Failed));
    }
    let retry_blocker = match failed_step(history).filter(|step| history.has_successor(step)) {
        _ if state == TaskState::Succeeded => None,
        _ if !history.cleanups.is_empty() => pending.is_empty().then(|| "its cleanups have run".to_owned()),
        Some(step) => Some(format!(
            "steps have started since step {} failed, and may have compensated for it",
            step.name
        )),
        // The workflow's record lists these steps.
        None => (record.replaced.len() + record.revived.len() + affected_steps(history).count() > STEPS_MAX)
            .then(|| format!("its retries would repeat more than {STEPS_MAX} steps in total")),
    };
    Conclusion { state, note, result, error, retry_blocker }
}

fn failure_note(history: &History<'_>, error: &TaskError) -> String {
    if let Some(step) = failed_step(history) {
        return format!("step {} failed: {}", step.name, step_failure(step.task));
    }
    let summary = task_engine::error_summary(error);
    if summary.is_empty() { "the workflow failed without an error message".to_owned() } else { summary }
}

fn cleanup_notes(pending: &[(&str, Option<&Task>)]) -> impl Iterator<Item = String> {
    let named = pending.iter().take(CLEANUPS_NAMED).map(|(name, task)| match task {
        Some(task) if task.first_outcome().is_failure() => {
            format!("cleanup {name} failed: {}", step_failure(task))
        }
        Some(_) => format!("cleanup {name} was cancelled"),
        None => format!("cleanup {name} was skipped"),
    });
    let more = pending.len().saturating_sub(CLEANUPS_NAMED);
    named.chain((more > 0).then(|| format!("{more} more cleanups are pending")))
}

/// Returns the step whose failure made the workflow fail.
pub(super) fn failed_step<'a, 'b>(history: &'b History<'a>) -> Option<&'b Step<'a>> {
    let Continuation::Fail(_, Some(name)) = &history.decision.as_ref()?.then else { return None };
    history.step(name).filter(|step| step.outcome.is_some_and(|state| state != TaskState::Succeeded))
}

/// Returns the steps that a retry repeats. An outage fails concurrent steps together, although the outcome names only one of them.
fn affected_steps<'a, 'b>(history: &'b History<'a>) -> impl Iterator<Item = &'b Step<'a>> {
    let has_failed_step = failed_step(history).is_some();
    history.steps.iter().filter(move |step| match step.outcome {
        Some(TaskState::Succeeded) | None => step.has_lost_result(),
        Some(state) => (has_failed_step || state == TaskState::Cancelled) && !history.has_successor(step),
    })
}

/// Begins the next round of a retried workflow. Once a cleanup has started, a round only completes the cleanups. Otherwise the
/// affected steps are removed from the history, so that the next decision adds them again.
pub(crate) fn next_round(engine: &mut Control<'_>, id: TaskId) {
    let Some(history) = engine.db().get(id).and_then(|run| History::load(engine, run)) else { return };
    let last = history.record;
    let mut next = RunRecord {
        round: last.round + 1,
        replaced: last.replaced.clone(),
        revived: last.revived.clone(),
        ..RunRecord::default()
    };
    if history.cleanups.is_empty() {
        for Step { task, .. } in affected_steps(&history) {
            let has_succeeded_late = task.state() == TaskState::Succeeded && !task.has_lost_result();
            if has_succeeded_late { &mut next.revived } else { &mut next.replaced }.push(task.order());
        }
        next.replaced.sort_unstable();
    } else {
        next.cleans_up = last.cleans_up.or(Some(last.round));
    }
    engine.annotate(id, Annotation::Error(None));
    engine.annotate(id, Annotation::Round(next));
}
