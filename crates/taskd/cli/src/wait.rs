//! `taskd task wait`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client::{CALL_DEADLINE, CallError, Client};
use indicatif::{ProgressBar, ProgressStyle};
use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind};
use proto::job::is_run;
use proto::task::{TaskState, TaskView};
use tokio::time::Instant;

use super::args::WaitArgs;
use super::failure::Failure;
use super::outage::is_transient;
use super::output::{self, Output, Tone, json, line, pretty};
use crate::exit::Exit;

/// Longest time that one call waits for changes.
const POLL: Duration = Duration::from_secs(10);
/// The longest time that one call waits while the progress bar is visible. It is short because a call returns early when a task's
/// state changes, but not when only its progress does.
const POLL_SEEN: Duration = Duration::from_secs(1);
/// The time without a response after which the command fails. Long enough for several failovers.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(120);
/// The maximum number of tasks that the leader accepts in one watch.
const WATCHED_MAX: usize = 10_000;
/// Length to which a result is shortened in text output.
const RESULT_CHARS_MAX: usize = 200;
/// The delay before a failed call is retried.
const PAUSE: Duration = Duration::from_secs(1);

pub(super) async fn run(client: &Client, output: Output, args: &WaitArgs) -> Result<Exit, Failure> {
    let deadline = args.timeout.map(|timeout| Instant::now() + timeout);
    let mut tasks: BTreeMap<TaskId, TaskView> = BTreeMap::new();
    for id in &args.ids {
        let task = find(client, id).await?;
        tasks.insert(task.id, task);
    }
    let bar = ProgressBar::new(tasks.len() as u64);
    if let Ok(style) = ProgressStyle::with_template("{bar:40} {pos}/{len} finished  {elapsed}  {msg}") {
        bar.set_style(style);
    }
    let poll = if output::progress_is_seen() { POLL_SEEN } else { POLL };
    let mut printed = BTreeSet::new();
    let mut last_response = Instant::now();
    loop {
        print_finished(output, &bar, &tasks, &mut printed)?;
        let mut open: Vec<_> =
            tasks.values().filter(|t| !t.state.is_final()).map(|t| (t.id, t.revision)).collect();
        if open.is_empty() {
            break;
        }
        let left =
            deadline.map_or(poll, |deadline| deadline.saturating_duration_since(Instant::now()).min(poll));
        if left.is_zero() {
            bar.finish_and_clear();
            return Err(Failure::new(
                Exit::Failure,
                format!("timed out: {} of {} tasks have not finished", open.len(), tasks.len()),
            ));
        }
        // The other tasks follow in later calls. If they are purged by then, their final states remain.
        open.truncate(WATCHED_MAX);
        match client.watch(open, left).await {
            Ok(views) => {
                last_response = Instant::now();
                for view in views {
                    tasks.insert(view.id, with_result(client, view).await);
                }
            }
            Err(error)
                if is_transient(&error)
                    && last_response.elapsed() < OUTAGE_TIMEOUT + POLL + CALL_DEADLINE =>
            {
                tokio::time::sleep(PAUSE.min(left)).await;
            }
            Err(error) => {
                bar.finish_and_clear();
                return Err(error.into());
            }
        }
    }
    bar.finish_and_clear();
    if output.is_json() {
        line(&pretty(&json(&tasks.values().collect::<Vec<_>>())))?;
    }
    let well = tasks.values().all(|task| task.state == TaskState::Succeeded);
    Ok(if well { Exit::Ok } else { Exit::Failure })
}

/// Adds the result or error to a finished worker task or run, because a watched task has neither. They are omitted if that fails.
async fn with_result(client: &Client, task: TaskView) -> TaskView {
    if !((task.spec.rules().worker || is_run(&task.spec)) && task.state.is_final()) {
        return task;
    }
    let shown = client.show(&task.id.to_string()).await;
    shown.ok().filter(|shown| shown.state == task.state).unwrap_or(task)
}

/// Returns the task with this ID or prefix. A purged task is found only by its full ID, and has only its final state.
pub(super) async fn find(client: &Client, id: &str) -> Result<TaskView, CallError> {
    let missing = match client.show(id).await {
        // The final state is available even if the archive is not.
        Err(
            error @ CallError::Api(ApiError { kind: ApiErrorKind::NotFound | ApiErrorKind::Unknown, .. }),
        ) => error,
        shown => return shown,
    };
    let Ok(id) = id.parse() else { return Err(missing) };
    match client.watch(vec![(id, 0)], Duration::ZERO).await {
        Ok(views) => views.into_iter().next().ok_or(missing),
        Err(error) if error.kind() == Some(ApiErrorKind::NotFound) => Err(missing),
        Err(error) => Err(error),
    }
}

/// Prints the finished tasks that are not in `printed` yet, and updates the progress bar.
fn print_finished(
    output: Output,
    bar: &ProgressBar,
    tasks: &BTreeMap<TaskId, TaskView>,
    printed: &mut BTreeSet<TaskId>,
) -> std::io::Result<()> {
    let ended: Vec<_> =
        tasks.values().filter(|task| task.state.is_final() && !printed.contains(&task.id)).collect();
    for task in ended {
        printed.insert(task.id);
        bar.set_position(printed.len() as u64);
        if !output.is_json() {
            let result = || match view::Field::Result.reference(task) {
                Some(reference) => Some(super::value::summary(&reference)),
                None => task.result.as_ref().map(|result| output::shorten(result, RESULT_CHARS_MAX)),
            };
            let note = || task.note.clone().filter(|_| is_run(&task.spec));
            let end = proto::cause::of_task_with_output(task).or_else(note).or_else(result);
            let end = end.map(|end| format!("  {}", output::clean(&end))).unwrap_or_default();
            let text = format!("{}  {}{end}", task.id, task.state);
            bar.suspend(|| line(&Tone::of(task.state).paint(&text)))?;
            bar.suspend(|| super::task::warn_of_leftovers(task, None));
        }
    }
    let running = tasks.values().filter(|task| task.state == TaskState::Running).count();
    bar.set_message(format!("{running} running{}", furthest(tasks)));
    Ok(())
}

/// Describes the lowest progress that any of the tasks reports. Empty if no task reports its progress.
fn furthest(tasks: &BTreeMap<TaskId, TaskView>) -> String {
    let speaking = tasks.values().filter_map(|task| Some((task, task.progress.as_ref()?)));
    match speaking.min_by_key(|(_, progress)| progress.percent.unwrap_or(0)) {
        Some((_, progress)) if tasks.len() == 1 => format!(": {}", output::clean(&progress.to_string())),
        Some((task, progress)) => {
            let id = task.id.to_string();
            format!(", {} at {}", &id[..8], output::clean(&progress.to_string()))
        }
        None => String::new(),
    }
}
