//! Descriptions of how a task ended, for `taskd task why`, the log output and hooks.

use proto::task::{AttemptEnd, TaskState};
use task_store::Task;

/// Explains why a finished task ended in its state. The second text is the command that queues the task again, if it did not
/// succeed.
pub(crate) fn why_ended(task: &Task) -> (String, Option<String>) {
    let end = last_end(task);
    let retry = Some(format!("taskd task retry {}", task.step_of().map_or(task.id(), |step| step.run)));
    if let Some(note) = &task.note {
        return (note.to_string(), retry);
    }
    match task.state {
        TaskState::Succeeded if task.has_lost_result() => {
            ("the task succeeded, but the task log had no room for its result".to_owned(), retry)
        }
        TaskState::Succeeded if task.run.is_some() => ("the run succeeded".to_owned(), None),
        TaskState::Succeeded => (format!("attempt {} succeeded", task.attempt_count), None),
        TaskState::Cancelled => ("the task was cancelled and is not running".to_owned(), retry),
        TaskState::Dead => (
            format!(
                "the task exhausted its attempts ({} failed, {} lost); last result: {end}",
                task.failed, task.lost
            ),
            retry,
        ),
        TaskState::Lost => {
            (format!("the task's node was lost, and its on-lost policy is fail ({end})"), retry)
        }
        TaskState::TimedOut => {
            let end = task.attempts.last().and_then(|attempt| attempt.end.as_ref());
            let timeout = if matches!(end, Some(AttemptEnd::NoProgress { .. })) { "progress" } else { "run" };
            (format!("the last attempt exceeded the {timeout} timeout"), retry)
        }
        _ if task.spec.retries.max > 0 => {
            (format!("the attempt failed with a non-retryable error ({end})"), retry)
        }
        _ if end.starts_with("failed") => (format!("the attempt {end}; no retries are configured"), retry),
        _ => (format!("the attempt failed ({end}), and no retries are configured"), retry),
    }
}

/// Returns a clause on the leftover processes of the task's newest attempt; empty if none were killed.
pub(crate) fn leftovers_clause(task: &Task) -> String {
    let leftovers = task.attempts.last().and_then(|attempt| attempt.leftovers.as_ref());
    leftovers
        .map(|leftovers| format!("; taskd {leftovers} after the main process exited"))
        .unwrap_or_default()
}

/// Describes the result of the newest attempt of the task that has ended.
pub(crate) fn last_end(task: &Task) -> String {
    let ends = task.attempts.iter().rev().filter_map(|attempt| attempt.end.as_ref());
    ends.map(ToString::to_string).next().unwrap_or_else(|| "unknown".to_owned())
}
