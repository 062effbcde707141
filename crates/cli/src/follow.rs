//! Streams a task's output, for `taskd task logs` and `taskd task submit --wait`.

use std::time::Duration;

use client::{CallError, Client};
use proto::api::ApiErrorKind;
use proto::runner::OutputChunk;
use proto::task::{AttemptEnd, TaskState, TaskView};
use proto::{NodeId, TaskId};
use tokio::time::Instant;

use super::args::LogsArgs;
use super::failure::{Failure, reworded};
use super::output::{self, Output, raw};
use super::task::warn_of_leftovers;
use super::worker;
use crate::exit::Exit;

/// Upper bound on the output that one request returns, in bytes.
const CHUNK_BYTES: u32 = 256 * 1024;
/// Shortest pause between two requests, used while the task writes.
const PAUSE_FIRST: Duration = Duration::from_millis(50);
/// Longest pause between two requests, used while the task is silent.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Time without an answer after which the command gives up. Long enough for several failovers.
const PATIENCE: Duration = Duration::from_secs(120);
/// Time that a task may wait for its start before the command shows the reason. The reason is checked again at this interval.
const QUIET_FOR: Duration = Duration::from_secs(3);
/// Longest wait for the rest of a task's output after the task has ended.
const TAIL_WITHIN: Duration = Duration::from_secs(5);
/// Interval at which a command that is blocked by its reader tells the cluster to retain the task and its output.
const RENEW_EVERY: Duration = Duration::from_secs(5);

/// Selects the attempts at a task whose output is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum From {
    /// Every attempt, from the first.
    FirstAttempt,
    /// The newest attempt, and those after it.
    NewestAttempt,
    /// Only this attempt.
    Only(u32),
}

pub(super) async fn logs(client: &Client, output: Output, args: &LogsArgs) -> Result<Exit, Failure> {
    if output.is_json() {
        return Err(Failure::new(Exit::Usage, "task output cannot be printed as JSON; omit -o json"));
    }
    let id = &args.task.id;
    let shown = client.show(id).await;
    if let Some(task) = shown.as_ref().ok().filter(|task| task.spec.rules().worker) {
        output::say("taskd: workers keep their own logs; taskd stores only the result or error of this task");
        if !args.follow {
            worker::print_outcome(client, task).await?;
            return Ok(Exit::Ok);
        }
    }
    if args.follow {
        let from = args.attempt.map_or(From::NewestAttempt, From::Only);
        let ended = follow(client, shown?.id, from).await?;
        if ended.spec.rules().worker {
            worker::print_outcome(client, &ended).await?;
        }
        warn_of_leftovers(&ended, args.attempt);
        return Ok(if ended.is_purged() { Exit::NotFound } else { Exit::Ok });
    }
    // The request for output explains a missing task in more detail.
    if let Some(error) = shown.err().filter(|error| error.kind() != Some(ApiErrorKind::NotFound)) {
        return Err(error.into());
    }
    let (attempt, mut offset) = (args.attempt.unwrap_or(0), 0);
    loop {
        let chunk = client.output(id, attempt, offset, CHUNK_BYTES).await?;
        note_gap(offset, &chunk);
        offset = chunk.offset + chunk.bytes.len() as u64;
        let last = chunk.complete || chunk.bytes.is_empty();
        print(client, id, attempt, chunk.bytes).await?;
        if last {
            if let Ok(task) = client.show(id).await {
                warn_of_leftovers(&task, args.attempt);
            }
            return Ok(Exit::Ok);
        }
    }
}

/// Prints output of an attempt. While the reader of stdout blocks the write, renews the holds that protect the task and its output
/// from retention.
async fn print(client: &Client, id: &str, attempt: u32, bytes: Vec<u8>) -> Result<(), Failure> {
    if bytes.is_empty() {
        return Ok(());
    }
    let renew = async {
        loop {
            tokio::time::sleep(RENEW_EVERY).await;
            // Errors are reported by the next read of output.
            let _ = client.output(id, attempt, 0, 0).await;
        }
    };
    tokio::select! {
        written = tokio::task::spawn_blocking(move || raw(&bytes)) => Ok(written.map_err(std::io::Error::other)??),
        never = renew => never,
    }
}

/// Position up to which a task's output has been printed: the attempt, and the offset in its output.
struct Printed {
    attempt: u32,
    offset: u64,
    complete: bool,
}

/// Prints a task's output until the task has ended and everything is printed. Keeps waiting if no node answers, because the
/// cluster may be electing a leader. If the task was purged before any output was printed, returns only its final state.
pub(super) async fn follow(client: &Client, task: TaskId, from: From) -> Result<TaskView, Failure> {
    let mut printed = Printed { attempt: 0, offset: 0, complete: false };
    let (mut revision, mut pause) = (0, PAUSE_FIRST);
    let mut silent_since = None;
    let mut final_since = None;
    let mut said = None;
    let mut waits = Waits::default();
    loop {
        let view = match client.watch(vec![(task, revision)], pause).await {
            Ok(views) => views.into_iter().next().ok_or_else(|| gone(task))?,
            Err(error) if is_transient(&error) => {
                let since = *silent_since.get_or_insert_with(|| {
                    output::say("taskd: the cluster is not responding; retrying");
                    Instant::now()
                });
                if since.elapsed() > PATIENCE {
                    return Err(error.into());
                }
                tokio::time::sleep(PAUSE_MAX).await;
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        if silent_since.take().is_some() {
            output::say("taskd: reconnected to the cluster");
            final_since = None;
        }
        if view.is_purged() {
            let state = view.state;
            if printed.attempt > 0 {
                let message = format!("task {task} ({state}) was purged before all of its output was read");
                return Err(Failure::new(Exit::NotFound, message));
            }
            output::say(&format!(
                "taskd: the output of task {task} is no longer stored; its final state was {state}"
            ));
            return Ok(view);
        }
        revision = view.revision;
        if output::progress_is_seen() && said != view.progress {
            if let Some(progress) = &view.progress {
                output::say(&format!("taskd: {}", output::clean(&progress.to_string())));
            }
            said.clone_from(&view.progress);
        }
        waits.look(client, &view).await;
        if view.spec.rules().worker {
            // Workers keep their own logs.
            if view.state.is_final() {
                return Ok(view);
            }
            pause = PAUSE_MAX;
            continue;
        }
        if printed.attempt == 0 {
            printed.attempt = match from {
                From::FirstAttempt => view.attempt_count.min(1),
                From::NewestAttempt => view.attempt_count,
                From::Only(attempt) => attempt,
            };
        }
        let wrote = printed.attempt > 0 && print_more(client, &view, &mut printed).await?;
        if wrote {
            // The time that a slow reader takes does not count.
            final_since = None;
        }
        let last = matches!(from, From::Only(_)) || printed.attempt >= view.attempt_count;
        if printed.complete && !last {
            printed = Printed { attempt: printed.attempt + 1, offset: 0, complete: false };
            continue;
        }
        if view.state.is_final() {
            let since = *final_since.get_or_insert_with(Instant::now);
            if printed.attempt == 0 || printed.complete {
                return Ok(view);
            }
            if since.elapsed() > TAIL_WITHIN {
                let node = node_of(&view, printed.attempt).map(|node| format!(" from {node}"));
                output::say(&format!(
                    "taskd: cannot read the remaining output of attempt {}{}",
                    printed.attempt,
                    node.unwrap_or_default()
                ));
                return Ok(view);
            }
            // For an ended task, the next answer comes at once.
            tokio::time::sleep(pause).await;
        }
        pause = if wrote { PAUSE_FIRST } else { (pause * 2).min(PAUSE_MAX) };
    }
}

/// Tells the user why a task does not run yet. Repeats this only when the reason changes.
#[derive(Default)]
struct Waits {
    since: Option<Instant>,
    asked: Option<Instant>,
    /// The reason that was shown last, without its numbers, because these change all the time.
    said: String,
}

impl Waits {
    async fn look(&mut self, client: &Client, view: &TaskView) {
        let waits = matches!(
            view.state,
            TaskState::Scheduled | TaskState::Blocked | TaskState::Queued | TaskState::Retrying
        );
        if !waits {
            *self = Self::default();
            return;
        }
        let since = *self.since.get_or_insert_with(Instant::now);
        if since.elapsed() < QUIET_FOR || self.asked.is_some_and(|asked| asked.elapsed() < QUIET_FOR) {
            return;
        }
        self.asked = Some(Instant::now());
        // The reason is optional: without an answer, the command goes on waiting.
        let Ok(why) = client.why(&view.id.to_string()).await else { return };
        let said: String = why.reason.chars().filter(|c| !c.is_ascii_digit() && *c != '.').collect();
        if said != self.said {
            output::say(&format!(
                "taskd: task {} is waiting: {}",
                output::short(view.id),
                output::clean(&why.reason)
            ));
            self.said = said;
        }
    }
}

/// Prints new output, and returns true if there was any.
async fn print_more(client: &Client, view: &TaskView, printed: &mut Printed) -> Result<bool, Failure> {
    let mut wrote = false;
    let id = view.id.to_string();
    while !printed.complete {
        match client.output(&id, printed.attempt, printed.offset, CHUNK_BYTES).await {
            Ok(chunk) => {
                note_gap(printed.offset, &chunk);
                printed.offset = chunk.offset + chunk.bytes.len() as u64;
                printed.complete = chunk.complete;
                if chunk.bytes.is_empty() {
                    break;
                }
                print(client, &id, printed.attempt, chunk.bytes).await?;
                wrote = true;
            }
            Err(error) => {
                let attempt = view.attempts.iter().find(|a| a.number == printed.attempt);
                let end = attempt.and_then(|a| a.end.as_ref());
                let never_ran = matches!(end, Some(AttemptEnd::Failed { .. }));
                if never_ran && error.kind() == Some(ApiErrorKind::NotFound) {
                    // The attempt could not start, so there is no output to wait for.
                    printed.complete = true;
                } else if (attempt.is_none() || end.is_some()) && printed.attempt < view.attempt_count {
                    // Only the newest attempt still writes. The node of an earlier one may be gone, so its output is
                    // skipped.
                    output::say(&format!(
                        "taskd: cannot read the output of attempt {}: {}",
                        printed.attempt,
                        reworded(&error.to_string())
                    ));
                    printed.complete = true;
                }
                break;
            }
        }
    }
    Ok(wrote)
}

/// Tells the user how much output is missing between the offset `asked` and the beginning of `chunk`.
fn note_gap(asked: u64, chunk: &OutputChunk) {
    if chunk.offset <= asked {
        return;
    }
    let missing = output::bytes(chunk.offset - asked);
    if chunk.bytes.is_empty() {
        output::say(&format!(
            "\ntaskd: output truncated: the node could not write the last {missing} to disk"
        ));
    } else {
        output::say(&format!("taskd: {missing} of older output was discarded"));
    }
}

fn node_of(view: &TaskView, attempt: u32) -> Option<&NodeId> {
    view.attempts.iter().find(|a| a.number == attempt).map(|a| &a.node)
}

fn gone(task: TaskId) -> Failure {
    Failure::new(Exit::NotFound, format!("task {task} is no longer stored"))
}

/// True if the call may succeed when it is repeated, on another node or later.
pub(super) fn is_transient(error: &CallError) -> bool {
    match error.kind() {
        Some(kind) => matches!(kind, ApiErrorKind::NoLeader | ApiErrorKind::Unknown | ApiErrorKind::Internal),
        None => true,
    }
}
