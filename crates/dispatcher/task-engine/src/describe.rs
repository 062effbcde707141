//! Descriptions of tasks and of operator commands, for users.

use std::borrow::Cow;
use std::time::Duration;

use placement::Now;
use proto::hint::Hint;
use proto::operate::Annotation;
use proto::task::{AttemptEnd, ExecPayload, TaskState};
use proto::value::DOWNLOAD_FAILED;
use task_store::{Returned, Task};
pub use text::span;

/// Maximum length of a task's name in a sentence, in bytes.
const NAME_BYTES_MAX: usize = 80;

/// Upper bound on the length of a cause, in bytes, because it can quote a task's requirements.
const TEXT_BYTES_MAX: usize = 500;

/// The reason for a task's state, and the action that would change it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explanation {
    /// A sentence without its final period.
    pub reason: String,
    /// `None` if no action is needed or possible.
    pub hint: Option<Hint>,
}

impl Explanation {
    /// Creates an explanation with a hint.
    pub fn new(reason: impl Into<String>, hint: Hint) -> Self {
        Self { reason: reason.into(), hint: Some(hint) }
    }

    /// Creates an explanation of a state that needs or allows no action.
    pub fn without_hint(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), hint: None }
    }
}

/// Returns the [cause](cause_of) of a task's final state, followed by the reason why it was not retried.
pub fn why_finished(task: &Task) -> String {
    let cause = cause_of(task);
    match task.state() {
        _ if task.note.is_some() => cause,
        TaskState::Dead => {
            let attempts = text::counted(u64::from(task.failed) + u64::from(task.lost), "attempt");
            format!("{cause}; the task exhausted its {attempts}")
        }
        TaskState::Lost => format!("{cause}; the attempt was lost, and the task's on-lost policy is fail"),
        TaskState::Failed if task.spec.retries.max > 0 => format!("{cause}; the error is non-retryable"),
        TaskState::Failed => format!("{cause}; no retries are configured"),
        _ => cause,
    }
}

/// Returns the cause of a task's final state.
pub fn cause_of(task: &Task) -> String {
    if let Some(note) = &task.note {
        return note.to_string();
    }
    match task.state() {
        TaskState::Succeeded if task.has_lost_result() => {
            "the task succeeded, but the task log had no room for its result".to_owned()
        }
        TaskState::Succeeded if let Some(gate) = task.gate() => {
            let by = gate.received.as_ref().and_then(|it| it.by.as_ref()).map(|by| format!(" from {by}"));
            let arrival = |event| format!("{event} arrived{}", by.unwrap_or_default());
            proto::gate::event(gate).map_or_else(|| "the sleep has ended".to_owned(), arrival)
        }
        TaskState::Succeeded if task.spec.rules().workflow => "the workflow succeeded".to_owned(),
        TaskState::Succeeded if task.run.is_some() => "the run succeeded".to_owned(),
        TaskState::Succeeded => format!("attempt {} succeeded", task.attempt_count),
        TaskState::Cancelled => "the task was cancelled and is not running".to_owned(),
        state => match latest_end(task) {
            Some(end) => proto::cause::of_attempt(&task.spec, state, end),
            None => "unknown error".to_owned(),
        },
    }
}

/// Like [`why_finished`], for the errors that programs receive. The wording must not change, because each
/// replay of a workflow derives the errors of its steps again.
pub(crate) fn error_message(task: &Task) -> String {
    if task.note.is_some() || !task.state().is_failure() {
        return cause_of(task);
    }
    let end = last_end(task);
    match task.state() {
        TaskState::Dead => format!(
            "the task exhausted its attempts ({} failed, {} lost); last result: {end}",
            task.failed, task.lost
        ),
        TaskState::Lost => {
            let what = if task.is_for_worker() { "attempt" } else { "node" };
            format!("the task's {what} was lost, and its on-lost policy is fail ({end})")
        }
        TaskState::TimedOut if task.spec.rules().poll.is_some() => cause_of(task),
        TaskState::TimedOut => {
            let end = task.attempts.last().and_then(|attempt| attempt.end.as_ref());
            let timeout = if matches!(end, Some(AttemptEnd::NoProgress { .. })) { "progress" } else { "run" };
            format!("the last attempt exceeded the {timeout} timeout")
        }
        _ if task.spec.retries.max > 0 => format!("the attempt failed with a non-retryable error ({end})"),
        _ if matches!(latest_end(task), Some(AttemptEnd::Failed { .. } | AttemptEnd::Refused { .. })) => {
            format!("the attempt {end}; no retries are configured")
        }
        _ => format!("the attempt failed ({end}), and no retries are configured"),
    }
}

/// Returns a clause about the leftover processes of the task's newest attempt, or an empty string if none were killed.
pub fn leftovers_clause(task: &Task) -> String {
    let leftovers = task.attempts.last().and_then(|attempt| attempt.leftovers.as_ref());
    leftovers
        .map(|leftovers| format!("; taskd {leftovers} after the main process exited"))
        .unwrap_or_default()
}

/// Describes the outcome of the task's newest finished attempt.
pub fn last_end(task: &Task) -> String {
    latest_end(task).map_or_else(|| "unknown".to_owned(), ToString::to_string)
}

/// Returns true if a decision has last failed because a large value is missing or corrupt.
pub fn lacks_value(task: &Task) -> bool {
    matches!(task.returned.as_deref(), Some(Returned::Error(error)) if error.type_name == DOWNLOAD_FAILED)
}

fn latest_end(task: &Task) -> Option<&AttemptEnd> {
    task.attempts.iter().rev().find_map(|attempt| attempt.end.as_ref())
}

/// Formats the author, age and reason of a command as part of a sentence.
pub fn attribution(now: Now, annotation: &Annotation) -> String {
    let by = annotation.by.as_deref().map_or_else(String::new, |by| format!("by {by} "));
    let ago = span(Duration::from_millis(now.wall_ms.saturating_sub(annotation.at_ms)));
    let reason = annotation.reason.as_deref().map_or_else(String::new, |reason| format!(" ({reason})"));
    format!("{by}{ago} ago{reason}")
}

/// Formats the author and reason of a command as the end of a sentence: " by ada (new disk)".
pub fn by_clause(annotation: &Annotation) -> String {
    let by = annotation.by.as_deref().map(|by| format!(" by {by}")).unwrap_or_default();
    let reason = annotation.reason.as_deref().map(|reason| format!(" ({reason})")).unwrap_or_default();
    by + &reason
}

/// Returns a task's display name: its own name, that of its schedule or executable, or its kind.
pub fn label(task: &Task) -> String {
    let spec = &task.spec;
    // The name of a scheduled task includes its tick's time, which is already displayed next to the message.
    if let Some(schedule) = task.regular_origin().map(|origin| origin.schedule.as_str())
        && spec
            .name
            .as_deref()
            .and_then(|name| name.strip_prefix(schedule))
            .is_some_and(|at| at.starts_with('@'))
    {
        return schedule.to_owned();
    }
    let name = spec.name.as_deref().filter(|name| !name.is_empty()).map(Cow::Borrowed);
    let program = || {
        let payload = serde_json::from_slice::<ExecPayload>(&spec.payload).ok()?;
        let program = payload.argv.into_iter().next()?;
        let name = program.rsplit('/').next().filter(|name| !name.is_empty())?;
        Some(Cow::Owned(name.to_owned()))
    };
    let name = name.or_else(|| (spec.kind == "exec").then(program).flatten());
    let name = name.unwrap_or(Cow::Borrowed(&spec.kind));
    text::shorten(&name, NAME_BYTES_MAX)
}

/// Truncates a text to [`TEXT_BYTES_MAX`].
pub fn bounded(text: String) -> String {
    if text.len() > TEXT_BYTES_MAX { text::shorten(&text, TEXT_BYTES_MAX) } else { text }
}
