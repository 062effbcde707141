//! Streams a task's output, for `taskd task logs` and `taskd task submit --wait`.

use std::time::Duration;

use client::{CallError, Client};
use clock::Backoff;
use proto::api::ApiErrorKind;
use proto::job::is_run;
use proto::message::reworded;
use proto::runner::OutputChunk;
use proto::task::{AttemptEnd, TaskState, TaskView};
use proto::{NodeId, TaskId};
use tokio::time::Instant;

use super::args::LogsArgs;
use super::failure::Failure;
use super::outage::{Outage, is_transient};
use super::output::{self, Output, raw};
use super::prefix::Prefix;
use super::run::logs::Selection;
use super::task::warn_of_leftovers;
use super::worker;
use crate::exit::Exit;

/// Upper bound on the output that one request returns, in bytes.
const CHUNK_BYTES: u32 = 256 * 1024;
/// The longest pause between two requests, used while the task produces no output.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The pauses between requests, which are shortest while the task produces output.
const POLLING: Backoff = Backoff::new(Duration::from_millis(50), PAUSE_MAX);
/// How long a task may wait to start before the command shows the reason. The reason is checked again at this interval.
const QUIET_FOR: Duration = Duration::from_secs(3);
/// The longest wait for the remaining output of a finished attempt.
const TAIL_WITHIN: Duration = Duration::from_secs(5);
/// The interval at which a command that is blocked on stdout renews its hold on the task and its output.
const RENEW_EVERY: Duration = Duration::from_secs(5);
/// The number of bytes at the end of a task's output that [`tail`] returns.
const TAIL_BYTES: usize = 8 * 1024;

/// The explanation for a request for the logs of a worker task.
pub(super) const WORKER_LOGS: &str = "taskd: workers keep their own logs; taskd stores only the result of this task, or its last error and the captured log records";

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

impl From {
    /// Returns the number of the attempt if a single one is selected.
    pub(super) fn only(self) -> Option<u32> {
        match self {
            Self::Only(attempt) => Some(attempt),
            Self::FirstAttempt | Self::NewestAttempt => None,
        }
    }
}

/// Rejects `-o json` for a command that prints task output.
pub(super) fn reject_json(output: Output) -> Result<(), Failure> {
    if output.is_json() {
        return Err(Failure::new(Exit::Usage, "task output cannot be printed as JSON; omit -o json"));
    }
    Ok(())
}

pub(super) async fn logs(client: &Client, output: Output, args: &LogsArgs) -> Result<Exit, Failure> {
    reject_json(output)?;
    let id = &args.task.id;
    let from = args.attempt.map_or(From::NewestAttempt, From::Only);
    let shown = client.show(id).await;
    // An archived task cannot produce more output, so a failed read is reported instead of repeated.
    let is_following = args.follow && !shown.as_ref().is_ok_and(|task| task.archived);
    if let Some(run) = shown.as_ref().ok().filter(|task| is_run(&task.spec)) {
        let exit = super::run::logs::print(client, run.id, &Selection::default(), from, is_following).await?;
        return exit.ok_or_else(|| {
            let message = format!("run {0} has not started any task\nhint: see taskd task why {0}", run.id);
            Failure::new(Exit::NotFound, message)
        });
    }
    if let Some(task) = shown.as_ref().ok().filter(|task| task.spec.rules().worker) {
        output::eprint_line(WORKER_LOGS);
        if !is_following {
            worker::print_logs(client, task, "").await?;
            return Ok(Exit::Ok);
        }
    }
    if is_following {
        let ended = follow(client, shown?.id, from, &mut Prefix::default()).await?;
        if ended.spec.rules().worker {
            worker::print_logs(client, &ended, "").await?;
        }
        warn_of_leftovers(&ended, args.attempt);
        if !ended.is_purged() {
            return Ok(Exit::Ok);
        }
        let is_gone = client.show(id).await.is_err_and(|error| !is_transient(&error));
        return Ok(if is_gone { Exit::NotFound } else { Exit::Unknown });
    }
    // The request for output explains a missing task in more detail.
    let before = match shown {
        Err(error) if error.kind() != Some(ApiErrorKind::NotFound) => return Err(error.into()),
        shown => shown.ok(),
    };
    let is_complete = print_stored(client, id, args.attempt.unwrap_or(0), &mut Prefix::default()).await?;
    if let Some(task) = before {
        warn_if_truncated(&task, args.attempt, is_complete, &Prefix::default());
    }
    if let Ok(task) = client.show(id).await {
        warn_of_leftovers(&task, args.attempt);
    }
    Ok(Exit::Ok)
}

/// Prints the output that an attempt has written so far. Attempt 0 is the latest one. Returns true if the output is complete.
pub(super) async fn print_stored(
    client: &Client,
    id: &str,
    attempt: u32,
    prefix: &mut Prefix,
) -> Result<bool, Failure> {
    let mut offset = 0;
    loop {
        let chunk = client.output(id, attempt, offset, CHUNK_BYTES).await;
        if chunk.is_err() {
            print(client, id, attempt, prefix.flush()).await?;
        }
        let chunk = chunk?;
        note_gap(offset, &chunk, prefix);
        offset = chunk.offset + chunk.bytes.len() as u64;
        let last = chunk.complete || chunk.bytes.is_empty();
        print(client, id, attempt, prefix.apply(chunk.bytes)).await?;
        if last {
            print(client, id, attempt, prefix.flush()).await?;
            return Ok(chunk.complete);
        }
    }
}

/// Warns about incomplete output if the attempt had already finished in `before`, a view that precedes the read. The archive has
/// only the part that a lost node uploaded. `number` selects the attempt, by default the latest.
pub(super) fn warn_if_truncated(before: &TaskView, number: Option<u32>, is_complete: bool, prefix: &Prefix) {
    let number = number.unwrap_or(before.attempt_count);
    let attempt = before.attempts.iter().find(|attempt| attempt.number == number);
    if !is_complete && has_ended(before, number) {
        note_unread_rest(before, number, prefix);
    } else if attempt.is_some_and(|attempt| matches!(attempt.end, Some(AttemptEnd::Lost { .. }))) {
        let prefix = prefix.text();
        output::eprint_line(&format!(
            "taskd: {prefix}attempt {number} was lost; the end of its output may be missing"
        ));
    }
}

fn has_ended(view: &TaskView, number: u32) -> bool {
    let attempt = view.attempts.iter().find(|attempt| attempt.number == number);
    attempt.map_or(number < view.attempt_count, |attempt| attempt.end.is_some())
}

fn note_unread_rest(view: &TaskView, attempt: u32, prefix: &Prefix) {
    let node = node_of(view, attempt).map(|node| format!(" from {node}")).unwrap_or_default();
    output::eprint_line(&format!(
        "taskd: {}cannot read the remaining output of attempt {attempt}{node}",
        prefix.text()
    ));
}

/// Returns the end of the output of a task's latest attempt.
pub(super) async fn tail(client: &Client, task: TaskId) -> Result<String, CallError> {
    let (id, mut offset, mut tail) = (task.to_string(), 0, Vec::new());
    loop {
        let chunk = client.output(&id, 0, offset, CHUNK_BYTES).await?;
        offset = chunk.offset + chunk.bytes.len() as u64;
        tail.extend_from_slice(&chunk.bytes);
        tail.drain(..tail.len().saturating_sub(TAIL_BYTES));
        if chunk.complete || chunk.bytes.is_empty() {
            return Ok(String::from_utf8_lossy(&tail).into_owned());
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
        written = lifecycle::spawn_blocking(move || raw(&bytes)) => Ok(written.map_err(std::io::Error::other)??),
        never = renew => never,
    }
}

/// Position up to which a task's output has been printed: the attempt, and the offset in its output.
struct Printed {
    attempt: u32,
    offset: u64,
    complete: bool,
}

/// Prints a task's output until the task has finished and everything is printed. Retries if no node responds, because the cluster
/// may be electing a leader. If the task was purged before any output was printed, returns only its final state. Returns a run
/// immediately, because only its steps have output.
pub(super) async fn follow(
    client: &Client,
    task: TaskId,
    from: From,
    prefix: &mut Prefix,
) -> Result<TaskView, Failure> {
    // A labeled task is one of many, which would all report the same outage.
    let is_labeled = !prefix.text().is_empty();
    let mut outage = Outage::new(is_labeled);
    let mut printed = Printed { attempt: 0, offset: 0, complete: false };
    let mut revision = 0;
    let mut polling = POLLING;
    let mut pause = polling.next_delay();
    let mut ended_since = None;
    let mut last_printed = None;
    let mut waits = Waits::default();
    loop {
        let mut view = match client.watch(vec![(task, revision)], pause).await {
            Ok(views) => views.into_iter().next().ok_or_else(|| gone(task))?,
            Err(error) => {
                outage.back_off(error).await?;
                continue;
            }
        };
        if outage.end() {
            ended_since = None;
        }
        if view.is_purged() {
            // A watch reports only the final state if the archive is slow or unavailable.
            match client.show(&task.to_string()).await {
                Ok(archived) => view = archived,
                Err(error) if !is_transient(&error) => {}
                Err(error) if printed.attempt > 0 => return Err(error.into()),
                Err(error) => {
                    output::eprint_line(&format!(
                        "taskd: cannot read the output: {}",
                        reworded(&error.to_string())
                    ));
                    return Ok(view);
                }
            }
        }
        if is_run(&view.spec) {
            return Ok(view);
        }
        if view.is_purged() {
            let state = view.state;
            if printed.attempt > 0 {
                let message = format!("task {task} ({state}) was purged before all of its output was read");
                return Err(Failure::new(Exit::NotFound, message));
            }
            output::eprint_line(&format!(
                "taskd: the output of task {task} is no longer stored; its final state was {state}"
            ));
            return Ok(view);
        }
        revision = view.revision;
        if output::progress_is_seen() && last_printed != view.progress {
            if let Some(progress) = &view.progress {
                output::eprint_line(&format!(
                    "taskd: {}{}",
                    prefix.text(),
                    output::clean(&progress.to_string())
                ));
            }
            last_printed.clone_from(&view.progress);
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
        let wrote = printed.attempt > 0 && print_more(client, &view, &mut printed, prefix).await?;
        if wrote {
            // The time that a slow reader takes does not count.
            ended_since = None;
        }
        let last = matches!(from, From::Only(_)) || printed.attempt >= view.attempt_count;
        // The output of an attempt whose node was lost never becomes complete, and must not hold up that of the next attempt.
        let is_over = view.state.is_final() || (!last && has_ended(&view, printed.attempt));
        if is_over && printed.attempt > 0 && !printed.complete {
            if ended_since.get_or_insert_with(Instant::now).elapsed() > TAIL_WITHIN {
                print(client, &task.to_string(), printed.attempt, prefix.flush()).await?;
                note_unread_rest(&view, printed.attempt, prefix);
                printed.complete = true;
            } else if view.state.is_final() {
                // A watch on a finished task returns immediately.
                tokio::time::sleep(pause).await;
            }
        }
        if printed.complete && !last {
            (printed, ended_since) =
                (Printed { attempt: printed.attempt + 1, offset: 0, complete: false }, None);
            continue;
        }
        if view.state.is_final() && (printed.attempt == 0 || printed.complete) {
            return Ok(view);
        }
        if wrote {
            polling.reset();
        }
        pause = polling.next_delay();
    }
}

/// Reports why a task is not running yet, and reports again only when the reason changes.
#[derive(Default)]
pub(super) struct Waits {
    since: Option<Instant>,
    last_query: Option<Instant>,
    /// The last reported reason, without its numbers, which change constantly.
    last_printed: String,
}

impl Waits {
    pub(super) async fn look(&mut self, client: &Client, view: &TaskView) {
        let waits = matches!(
            view.state,
            TaskState::Scheduled | TaskState::Blocked | TaskState::Queued | TaskState::Retrying
        );
        if !waits {
            *self = Self::default();
            return;
        }
        let since = *self.since.get_or_insert_with(Instant::now);
        if since.elapsed() < QUIET_FOR
            || self.last_query.is_some_and(|last_query| last_query.elapsed() < QUIET_FOR)
        {
            return;
        }
        self.last_query = Some(Instant::now());
        // The reason is optional, so a failed query does not interrupt the wait.
        let Ok(why) = client.why(&view.id.to_string()).await else { return };
        let last_printed: String = why.reason.chars().filter(|c| !c.is_ascii_digit() && *c != '.').collect();
        if last_printed != self.last_printed {
            let step = view.spec.name.as_ref().filter(|_| view.spec.rules().step.is_some());
            output::eprint_line(&format!(
                "taskd: task {} is waiting: {}",
                step.map_or_else(|| output::short(view.id), |name| output::clean(name)),
                output::clean(&why.reason)
            ));
            self.last_printed = last_printed;
        }
    }
}

/// Prints new output, and returns true if there was any.
async fn print_more(
    client: &Client,
    view: &TaskView,
    printed: &mut Printed,
    prefix: &mut Prefix,
) -> Result<bool, Failure> {
    let mut wrote = false;
    let id = view.id.to_string();
    while !printed.complete {
        match client.output(&id, printed.attempt, printed.offset, CHUNK_BYTES).await {
            Ok(chunk) => {
                note_gap(printed.offset, &chunk, prefix);
                printed.offset = chunk.offset + chunk.bytes.len() as u64;
                printed.complete = chunk.complete;
                if chunk.bytes.is_empty() {
                    break;
                }
                print(client, &id, printed.attempt, prefix.apply(chunk.bytes)).await?;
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
                    output::eprint_line(&format!(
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
    if printed.complete {
        print(client, &id, printed.attempt, prefix.flush()).await?;
    }
    Ok(wrote)
}

/// Reports how much output is missing between the requested offset `requested` and the start of `chunk`.
fn note_gap(requested: u64, chunk: &OutputChunk, prefix: &Prefix) {
    if chunk.offset <= requested {
        return;
    }
    let (missing, prefix) = (output::bytes(chunk.offset - requested), prefix.text());
    if chunk.bytes.is_empty() {
        output::eprint_line(&format!(
            "\ntaskd: {prefix}output truncated: the node could not write the last {missing} to disk"
        ));
    } else {
        output::eprint_line(&format!("taskd: {prefix}{missing} of older output was discarded"));
    }
}

fn node_of(view: &TaskView, attempt: u32) -> Option<&NodeId> {
    view.attempts.iter().find(|a| a.number == attempt).map(|a| &a.node)
}

fn gone(task: TaskId) -> Failure {
    Failure::new(Exit::NotFound, format!("task {task} is no longer stored"))
}
