//! Removes from answers what only a task's owner and operators may see: arguments, variables, input, output, and texts that the
//! task itself has written.

use proto::api::{ApiError, ApiErrorKind, ApiResponse, Why};
use proto::schedule::ScheduleView;
use proto::task::{Attempt, AttemptEnd, ExecPayload, TaskSpec, TaskView};

/// Text instead of an error message that may quote the task's content.
const HIDDEN: &str = "(details visible only to the owner and operators)";

/// The errors for callers that see only their own tasks and schedules.
const NO_TASK: &str =
    "task not found: it does not exist, has been purged or belongs to another owner; use the full ID";
const NO_SCHEDULE: &str = "schedule not found: it does not exist or belongs to another owner";

/// Removes the content of all tasks and schedules that `caller` does not own; none owns nothing.
pub(super) fn redact(response: &mut ApiResponse, caller: Option<&str>) {
    match response {
        ApiResponse::Show(Ok(task)) | ApiResponse::Cancel(Ok(task)) | ApiResponse::Retry(Ok(task)) => {
            view(task, caller);
        }
        ApiResponse::List(Ok(page)) => page.tasks.iter_mut().for_each(|task| view(task, caller)),
        ApiResponse::Watch(Ok(tasks)) => tasks.iter_mut().for_each(|task| view(task, caller)),
        ApiResponse::Schedule(Ok(found)) => schedule(found, caller),
        ApiResponse::Schedules(Ok(page)) => {
            page.schedules.iter_mut().for_each(|found| schedule(found, caller))
        }
        ApiResponse::ScheduleOrder(Ok(done)) => schedule(&mut done.schedule, caller),
        _ => {}
    }
}

/// Reports the tasks and schedules of other owners as not found, for a caller that has grants but no role.
pub(super) fn hide(response: &mut ApiResponse, caller: Option<&str>) {
    match response {
        ApiResponse::Show(found) => hide_task(found, caller),
        ApiResponse::Watch(found) => {
            // A purged task has no owner, and shows only its state.
            let is_hidden = |task: &TaskView| !task.is_purged() && !owns(&task.spec, caller);
            conceal(found, |tasks| tasks.iter().any(is_hidden), NO_TASK);
        }
        ApiResponse::Schedule(found) => conceal(found, |found| !owns(&found.spec.task, caller), NO_SCHEDULE),
        _ => {}
    }
}

/// Like [`hide`], for one task.
pub(super) fn hide_task(found: &mut Result<TaskView, ApiError>, caller: Option<&str>) {
    conceal(found, |task| !owns(&task.spec, caller), NO_TASK);
}

/// Makes a hidden object indistinguishable from a missing one. The leader's messages can name other tasks.
fn conceal<T>(found: &mut Result<T, ApiError>, is_hidden: impl FnOnce(&T) -> bool, message: &str) {
    let is_missing =
        |error: &ApiError| matches!(error.kind, ApiErrorKind::NotFound | ApiErrorKind::Ambiguous);
    if found.as_ref().map_or_else(is_missing, is_hidden) {
        *found = Err(ApiError::new(ApiErrorKind::NotFound, message));
    }
}

/// Returns true if the task or schedule with this description belongs to `caller`.
pub(super) fn owns(spec: &TaskSpec, caller: Option<&str>) -> bool {
    caller.is_some() && spec.owner.as_deref() == caller
}

fn view(task: &mut TaskView, caller: Option<&str>) {
    if owns(&task.spec, caller) {
        return;
    }
    spec(&mut task.spec);
    task.checkpoint = None;
    task.result = None;
    task.error = None;
    if let Some(progress) = &mut task.progress {
        progress.message = None;
    }
    let is_on_worker = task.spec.rules().worker;
    for message in task.attempts.iter_mut().filter_map(|attempt| private_text(attempt, is_on_worker)) {
        HIDDEN.clone_into(message);
    }
}

/// Returns the part of an attempt's outcome that the task or its worker has written.
fn private_text(attempt: &mut Attempt, is_on_worker: bool) -> Option<&mut String> {
    match attempt.end.as_mut()? {
        AttemptEnd::Failed { message } | AttemptEnd::Refused { message } => Some(message),
        AttemptEnd::Lost { reason } if is_on_worker => Some(reason),
        _ => None,
    }
}

/// Removes a task's content from an explanation of its state. `task` is the complete task.
pub(super) fn why(why: &mut Why, mut task: TaskView, caller: Option<&str>) {
    if owns(&task.spec, caller) {
        return;
    }
    let is_on_worker = task.spec.rules().worker;
    // The latest message comes first: replacing an earlier one that is a part of it would leave the rest.
    for message in task.attempts.iter_mut().rev().filter_map(|attempt| private_text(attempt, is_on_worker)) {
        if !message.is_empty() {
            why.reason = why.reason.replace(message.as_str(), HIDDEN);
        }
    }
    if let Some(keys) = &task.spec.rules().keys {
        for key in [&keys.rate_key, &keys.fair, &keys.unique].into_iter().flatten() {
            why.reason = why.reason.replace(&format!("{key:?}"), HIDDEN);
        }
    }
}

fn schedule(schedule: &mut ScheduleView, caller: Option<&str>) {
    if owns(&schedule.spec.task, caller) {
        return;
    }
    spec(&mut schedule.spec.task);
    for run in &mut schedule.runs {
        run.detail =
            run.detail.take().filter(|detail| detail.starts_with("exit ") || detail.starts_with("signal "));
    }
}

/// Leaves of a task's description its name, its program, and where and when it runs.
fn spec(spec: &mut TaskSpec) {
    let program =
        (spec.kind == "exec").then(|| serde_json::from_slice::<ExecPayload>(&spec.payload).ok()).flatten();
    spec.payload = program
        .map(|payload| ExecPayload {
            argv: payload.argv.into_iter().take(1).collect(),
            ..ExecPayload::default()
        })
        .and_then(|payload| serde_json::to_vec(&payload).ok())
        .unwrap_or_default();
    spec.idempotency_key = None;
    if let Some(rules) = &mut spec.rules {
        rules.on_failure = None;
        // The SDKs derive these keys from the task's arguments.
        if let Some(keys) = &mut rules.keys {
            (keys.rate_key, keys.fair, keys.unique) = (None, None, None);
        }
    }
}
