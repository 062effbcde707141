//! The cause of a failure, as all front ends word it.
//!
//! A cause quotes an attempt's message unchanged, because redaction searches for that message. It never
//! contains output, for which callers and notification targets need a separate right: see [`with_output`].

use std::time::Duration;

use crate::message::{OUTPUT, is_snoozed};
use crate::task::{AttemptEnd, TaskSpec, TaskState, TaskView, poll};

/// The maximum length of [`TaskView::output_line`], in bytes.
pub const OUTPUT_LINE_BYTES_MAX: usize = 200;

/// The names of the signals from 1 on, as Linux numbers them.
const SIGNALS: [&str; 25] = [
    "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2", "PIPE",
    "ALRM", "TERM", "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG", "XCPU", "XFSZ",
];

/// The words that distinguish an error from other output, in lowercase.
const ERROR_WORDS: [&str; 14] = [
    "error",
    "exception",
    "fatal",
    "panic",
    "failed",
    "cannot",
    "could not",
    "unable to",
    "denied",
    "refused",
    "no such",
    "no space",
    "not found",
    "timed out",
];

/// Returns true if a line of output reads like an error.
pub fn is_error(line: &str) -> bool {
    let lowercase = line.to_ascii_lowercase();
    ERROR_WORDS.into_iter().any(|word| lowercase.contains(word))
}

/// Returns the reason why a task has failed, is waiting for a retry, or was cancelled by the leader.
pub fn of_task(task: &TaskView) -> Option<String> {
    if !task.state.is_failure() && task.state != TaskState::Retrying {
        return task.note.clone().filter(|_| task.state == TaskState::Cancelled);
    }
    let end = task.last_end().filter(|end| !is_snoozed(end));
    task.note.clone().or_else(|| Some(of_attempt(&task.spec, task.state, end?)))
}

/// Like [`of_task`], followed by the task's line of output.
pub fn of_task_with_output(task: &TaskView) -> Option<String> {
    Some(with_output(&of_task(task)?, task.output_line.as_deref()))
}

/// Describes the outcome of the last attempt of a task that is now in `state`.
pub fn of_attempt(spec: &TaskSpec, state: TaskState, end: &AttemptEnd) -> String {
    let exceeded = |timeout: &str, ms: Option<u64>| {
        let limit = ms.map(|ms| format!(" of {}", text::span(Duration::from_millis(ms))));
        format!("the last attempt exceeded the {timeout} timeout{}", limit.unwrap_or_default())
    };
    let overran = || match spec.rules().poll.as_deref().filter(|_| spec.run_timeout_ms.is_none()) {
        Some(options) => {
            format!("a check did not finish within the poll timeout of {}", poll::timeout(options))
        }
        None => exceeded("run", spec.run_timeout_ms),
    };
    match end {
        AttemptEnd::NoProgress { after_ms } => exceeded("progress", Some(*after_ms)),
        AttemptEnd::TimedOut => overran(),
        _ if state == TaskState::TimedOut
            && poll::is_not_yet(spec, end)
            && let Some(options) = &spec.rules().poll =>
        {
            let timeout = poll::timeout(options);
            format!("the condition was not met within the poll timeout of {timeout}; last check: {end}")
        }
        // The leader has terminated an overdue attempt.
        _ if state == TaskState::TimedOut => overran(),
        AttemptEnd::Signaled { signal } => {
            match (1_i32..).zip(SIGNALS).find(|(number, _)| number == signal) {
                Some((_, name)) => format!("{end} (SIG{name})"),
                None => end.to_string(),
            }
        }
        AttemptEnd::Failed { message } | AttemptEnd::Refused { message } => message.clone(),
        AttemptEnd::Lost { reason } if state == TaskState::Lost => reason.clone(),
        AttemptEnd::Lost { .. } | AttemptEnd::Exited { .. } | AttemptEnd::Cancelled => end.to_string(),
    }
}

/// Appends a line of output to a cause, for a recipient that may read output.
pub fn with_output(cause: &str, line: Option<&str>) -> String {
    line.map_or_else(|| cause.to_owned(), |line| format!("{cause}{OUTPUT}{line}"))
}
