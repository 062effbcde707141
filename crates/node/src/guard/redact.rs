//! Removes from answers what only a task's owner and operators may see: arguments, variables, input, output, and texts that the
//! task itself has written.

use proto::api::{ApiResponse, Why};
use proto::schedule::ScheduleView;
use proto::task::{AttemptEnd, ExecPayload, TaskSpec, TaskView};

/// Text instead of an error message that may quote the task's content.
const HIDDEN: &str = "(details visible only to the owner and operators)";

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
    if let Some(progress) = &mut task.progress {
        progress.message = None;
    }
    for attempt in &mut task.attempts {
        if let Some(AttemptEnd::Failed { message } | AttemptEnd::Refused { message }) = &mut attempt.end {
            HIDDEN.clone_into(message);
        }
    }
}

/// Removes a task's content from an explanation of its state. `task` is the complete task.
pub(super) fn why(why: &mut Why, task: &TaskView, caller: Option<&str>) {
    if owns(&task.spec, caller) {
        return;
    }
    for attempt in &task.attempts {
        if let Some(AttemptEnd::Failed { message } | AttemptEnd::Refused { message }) = &attempt.end
            && !message.is_empty()
        {
            why.reason = why.reason.replace(message.as_str(), HIDDEN);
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
    }
}
