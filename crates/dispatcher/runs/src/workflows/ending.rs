//! The final state of a workflow.

use std::time::Duration;

use proto::task::TaskState;
use proto::worker::{RESULT_BYTES_MAX, TaskError};
use proto::workflow::{Continuation, Successor};
use task_engine::{Engine, span};
use task_store::Task;

use super::history::{History, Step};
use super::{messages, retry};
use crate::finish::step_failure;

/// Number of pending cleanups that a workflow's note names.
const CLEANUPS_NAMED: usize = 3;

/// Maximum length of the description of failed cleanups that a parent repeats, in bytes.
const DESCRIPTION_BYTES_MAX: usize = 600;

/// The reason why a workflow creates no further steps.
#[derive(Debug)]
pub(super) enum Ending {
    Succeeded(Option<String>),
    Restart(Successor),
    Failed(TaskError),
    /// The workflow was cancelled or has timed out, in this round or in the one whose cleanups it completes.
    Stopped,
}

impl Ending {
    /// Returns true if the cleanups for failures do not run.
    pub(super) const fn is_success(&self) -> bool {
        matches!(self, Self::Succeeded(_) | Self::Restart(_))
    }

    /// Returns true if unread messages for the workflow's unique key move on. A cancellation applies to them too.
    pub(super) const fn forwards_messages(&self, history: &History<'_>) -> bool {
        !matches!(self, Self::Stopped) || history.record.is_timed_out
    }
}

/// The final state of a workflow and its details.
#[derive(Debug)]
pub(super) struct Conclusion {
    pub(super) state: TaskState,
    pub(super) note: Option<String>,
    pub(super) result: Option<String>,
    pub(super) error: Option<TaskError>,
    pub(super) retry_blocker: Option<String>,
    /// The description of the cleanups that need a retry, including those of descendants.
    pub(super) failed_cleanups: Option<Box<str>>,
    /// True if a cancellation has ended the workflow, whatever its state.
    pub(super) is_cancelled: bool,
    /// True if the workflow was stopped during a restart, which a retry of its cleanups must not complete.
    pub(super) revokes_restart: bool,
}

/// Returns the reason why a workflow creates no further steps, if any. It can change only while a step or a decision is
/// unfinished, or if a restart is cancelled, so no cleanup that has been selected is dropped.
pub(super) fn ending(engine: &Engine, history: &History<'_>) -> Option<Ending> {
    let failed = |message: String| {
        let mut error = TaskError::default();
        error.message = message;
        Some(Ending::Failed(error))
    };
    let is_running = history.run.state() == TaskState::Running;
    match history.continuation() {
        _ if messages::overtaken(history).is_some() => return None,
        _ if is_running
            && let Some(successor) = history.successor()
            && !history.is_parent_cleaning_up() =>
        {
            return Some(Ending::Restart(successor.clone()));
        }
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
    if let Some(Step { name, .. }) = history.ledger.lost.and_then(|position| history.step_at(position)) {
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
    let is_stopped = !is_running || history.has_begun_cleanups();
    is_stopped.then_some(Ending::Stopped)
}

/// Determines the final state. `pending` are the required cleanups that have not succeeded, with their tasks.
pub(super) fn conclude(
    history: &History<'_>,
    ending: Ending,
    pending: &[(&str, Option<&Task>)],
) -> Conclusion {
    let (run, record) = (history.run, history.record);
    let is_cancelled = !ending.forwards_messages(history);
    let revokes_restart = !ending.is_success() && history.successor().is_some();
    let (mut state, mut note, mut result, mut error) = match ending {
        Ending::Succeeded(_) if history.is_parent_cleaning_up() => (
            TaskState::Failed,
            Some("a cleanup had failed; a retry of the parent has completed it".to_owned()),
            None,
            None,
        ),
        Ending::Succeeded(result) => (TaskState::Succeeded, unread_note(history), result, None),
        Ending::Restart(_) => {
            (TaskState::Failed, Some("the workflow did not restart".to_owned()), None, None)
        }
        Ending::Failed(error) => (TaskState::Failed, Some(failure_note(history, &error)), None, Some(error)),
        Ending::Stopped if record.is_timed_out => {
            let timeout = span(Duration::from_millis(run.spec.run_timeout_ms.unwrap_or(0)));
            (TaskState::TimedOut, Some(format!("the workflow exceeded its timeout of {timeout}")), None, None)
        }
        Ending::Stopped if run.state() == TaskState::Cancelling => (TaskState::Cancelled, None, None, None),
        Ending::Stopped => (TaskState::Failed, Some("the workflow had been stopped".to_owned()), None, None),
    };
    let of_child = |step: Step<'_>| Some(format!("child {}: {}", step.name, step.failed_cleanups()?));
    let children: Vec<_> = history.steps().filter_map(of_child).collect();
    let has_pending = !(pending.is_empty() && children.is_empty());
    let mut failed_cleanups = None;
    if has_pending {
        let has_failed = |task: &Task| task.first_outcome().is_failure();
        let was_requested = record.skips_cleanup
            && children.is_empty()
            && !pending.iter().filter_map(|(_, task)| *task).any(has_failed);
        if state == TaskState::Cancelled && !was_requested {
            note = Some("the workflow had been cancelled".to_owned());
        }
        if !state.is_failure() {
            // Only failures are listed as needing attention.
            state = if was_requested { TaskState::Cancelled } else { TaskState::Failed };
        }
        let cleanups = cleanup_notes(children, pending).collect::<Vec<_>>().join("; ");
        failed_cleanups = (!was_requested).then(|| text::excerpt(&cleanups, DESCRIPTION_BYTES_MAX).into());
        (result, error) = (None, error.filter(|_| state == TaskState::Failed));
        // The application has to tell this from a complete rollback.
        error.iter_mut().for_each(|error| error.message = format!("{cleanups}; {}", error.message));
        note = Some(note.map_or_else(|| cleanups.clone(), |note| format!("{cleanups}; {note}")));
    }
    let retry_blocker =
        (state != TaskState::Succeeded).then(|| retry::blocker(history, has_pending)).flatten();
    Conclusion { state, note, result, error, retry_blocker, failed_cleanups, is_cancelled, revokes_restart }
}

fn unread_note(history: &History<'_>) -> Option<String> {
    let count = history.db.unread_messages(history.run.id()).count();
    (count > 0).then(|| format!("the workflow returned with {}", text::plural(count, "unread message")))
}

fn failure_note(history: &History<'_>, error: &TaskError) -> String {
    if let Some(step) = failed_step(history) {
        return format!("step {} failed: {}", step.name, step_failure(step.task));
    }
    let summary = task_engine::error_summary(error);
    if summary.is_empty() { "the workflow failed without an error message".to_owned() } else { summary }
}

/// Describes the first failed cleanups. `children` are the descriptions of those in child workflows.
fn cleanup_notes(children: Vec<String>, pending: &[(&str, Option<&Task>)]) -> impl Iterator<Item = String> {
    let own = pending.iter().map(|(name, task)| match task {
        Some(task) if task.first_outcome().is_failure() => {
            format!("cleanup {name} failed: {}", step_failure(task))
        }
        Some(_) => format!("cleanup {name} was cancelled"),
        None => format!("cleanup {name} was skipped"),
    });
    let more = (children.len() + pending.len()).saturating_sub(CLEANUPS_NAMED);
    let named = children.into_iter().chain(own).take(CLEANUPS_NAMED);
    named.chain((more > 0).then(|| format!("{more} more cleanups are pending")))
}

/// Returns the step whose failure made the workflow fail.
pub(super) fn failed_step<'a>(history: &History<'a>) -> Option<Step<'a>> {
    let Continuation::Fail(_, Some(name)) = history.continuation()? else { return None };
    history.step(name).filter(|step| step.outcome.is_some_and(|state| state != TaskState::Succeeded))
}
