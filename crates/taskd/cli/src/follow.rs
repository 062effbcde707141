//! Streams a task's output, for `taskd task logs` and `taskd task submit --wait`.

mod log;
mod printer;

use std::time::Duration;

use client::{CallError, Client};
use clock::Backoff;
use proto::api::ApiErrorKind;
use proto::job::is_run;
use proto::message::reworded;
use proto::task::{AttemptEnd, TaskState, TaskView};
use proto::{AttemptId, NodeId, TaskId};
use tokio::time::Instant;

pub(super) use self::log::Log;
pub(super) use self::printer::Printer;
use super::args::LogsArgs;
use super::failure::Failure;
use super::outage::{Outage, is_transient};
use super::output::{self, Output};
use super::prefix::Prefix;
use super::run::logs::Selection;
use super::task::warn_of_leftovers;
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
/// The number of bytes at the end of a task's output that [`tail`] returns.
const TAIL_BYTES: usize = 8 * 1024;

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

    /// Returns the number of the first selected attempt, or 0 if it is not known yet.
    fn first(self, task: &TaskView) -> u32 {
        match self {
            Self::FirstAttempt => task.attempt_count.min(1),
            Self::NewestAttempt => task.attempt_count,
            Self::Only(attempt) => attempt,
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
        let selection = Selection { tail: args.tail, ..Selection::default() };
        let exit = super::run::logs::print(client, run.id, &selection, from, is_following).await?;
        return exit.ok_or_else(|| {
            let message = format!("run {0} has not started any task\nhint: see taskd task why {0}", run.id);
            Failure::new(Exit::NotFound, message)
        });
    }
    let mut printer = Printer::new(Prefix::default(), args.tail);
    if is_following {
        let Followed { task: ended, log } = follow(client, shown?.id, from, &mut printer).await?;
        if ended.spec.rules().worker {
            log.conclude(client, &ended, &printer).await?;
        }
        warn_of_leftovers(&ended, args.attempt);
        if !ended.is_purged() {
            return Ok(Exit::Ok);
        }
        let is_gone = client.show(id).await.is_err_and(|error| !is_transient(&error));
        return Ok(if is_gone { Exit::NotFound } else { Exit::Unknown });
    }
    let task = match shown {
        Err(error) if error.kind() == Some(ApiErrorKind::NotFound) => {
            // The request for output explains a missing task in more detail.
            client.output(id, args.attempt.unwrap_or(0), 0, 0).await?;
            client.show(id).await?
        }
        shown => shown?,
    };
    if task.spec.rules().worker {
        let log = Log::print_stored(client, &task, args.attempt, &mut printer).await?;
        log.conclude(client, &task, &printer).await?;
        return Ok(Exit::Ok);
    }
    print_stored(client, &task, args.attempt, &mut printer).await?;
    if let Ok(task) = client.show(id).await {
        warn_of_leftovers(&task, args.attempt);
    }
    Ok(Exit::Ok)
}

/// Prints the output that an attempt of a command has written so far, by default the latest one.
///
/// Warns if the output is incomplete although the attempt had already finished in `task`. The archive has
/// only the part that a lost node uploaded.
pub(super) async fn print_stored(
    client: &Client,
    task: &TaskView,
    number: Option<u32>,
    printer: &mut Printer,
) -> Result<(), Failure> {
    let attempt = AttemptId { task: task.id, number: number.unwrap_or(task.attempt_count) };
    let mut offset = 0;
    let is_complete = loop {
        let chunk = match client.output(&task.id.to_string(), attempt.number, offset, CHUNK_BYTES).await {
            Ok(chunk) => chunk,
            Err(error) => break Err(error),
        };
        printer.print(client, attempt, offset, &chunk).await?;
        offset = chunk.offset + chunk.bytes.len() as u64;
        if chunk.complete || chunk.bytes.is_empty() {
            break Ok(chunk.complete);
        }
    };
    printer.flush(client, attempt).await?;
    let number = attempt.number;
    let record = task.attempts.iter().find(|attempt| attempt.number == number);
    if !is_complete? && has_ended(task, number) {
        note_unread_rest(task, number, printer);
    } else if record.is_some_and(|attempt| matches!(attempt.end, Some(AttemptEnd::Lost { .. }))) {
        printer.note(&format!("attempt {number} was lost; the end of its output may be missing"));
    }
    Ok(())
}

fn has_ended(view: &TaskView, number: u32) -> bool {
    let attempt = view.attempts.iter().find(|attempt| attempt.number == number);
    attempt.map_or(number < view.attempt_count, |attempt| attempt.end.is_some())
}

fn note_unread_rest(view: &TaskView, attempt: u32, printer: &Printer) {
    let node = node_of(view, attempt).map(|node| format!(" from {node}")).unwrap_or_default();
    printer.note(&format!("cannot read the remaining output of attempt {attempt}{node}"));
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

/// A task that [`follow`] has stopped following.
#[derive(Debug)]
pub(super) struct Followed {
    pub(super) task: TaskView,
    /// The position in the log, if a worker ran the task.
    pub(super) log: Log,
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
    printer: &mut Printer,
) -> Result<Followed, Failure> {
    let mut log = Log::default();
    let task = print_until_finished(client, task, from, printer, &mut log).await?;
    Ok(Followed { task, log })
}

async fn print_until_finished(
    client: &Client,
    task: TaskId,
    from: From,
    printer: &mut Printer,
    log: &mut Log,
) -> Result<TaskView, Failure> {
    // A labeled task is one of many, which would all report the same outage.
    let is_labeled = !printer.label().is_empty();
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
            log.restart_wait();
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
                printer.note(&progress.to_string());
            }
            last_printed.clone_from(&view.progress);
        }
        waits.look(client, &view).await;
        if view.spec.rules().worker {
            if log.advance(client, &view, from, printer).await? {
                polling.reset();
            }
            pause = if log.is_pending(&view) { polling.next_delay() } else { PAUSE_MAX };
            if view.state.is_final() {
                if !log.is_pending(&view) {
                    return Ok(view);
                }
                // A watch on a finished task returns immediately.
                tokio::time::sleep(pause).await;
            }
            continue;
        }
        if printed.attempt == 0 {
            printed.attempt = from.first(&view);
        }
        let wrote = printed.attempt > 0 && print_more(client, &view, &mut printed, printer).await?;
        if wrote {
            // The time that a slow reader takes does not count.
            ended_since = None;
        }
        let last = matches!(from, From::Only(_)) || printed.attempt >= view.attempt_count;
        // The output of an attempt whose node was lost never becomes complete, and must not hold up that of the next attempt.
        let is_over = view.state.is_final() || (!last && has_ended(&view, printed.attempt));
        if is_over && printed.attempt > 0 && !printed.complete {
            if ended_since.get_or_insert_with(Instant::now).elapsed() > TAIL_WITHIN {
                printer.flush(client, AttemptId { task, number: printed.attempt }).await?;
                note_unread_rest(&view, printed.attempt, printer);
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
    printer: &mut Printer,
) -> Result<bool, Failure> {
    let mut wrote = false;
    let current = AttemptId { task: view.id, number: printed.attempt };
    let id = view.id.to_string();
    while !printed.complete {
        match client.output(&id, printed.attempt, printed.offset, CHUNK_BYTES).await {
            Ok(chunk) => {
                printer.print(client, current, printed.offset, &chunk).await?;
                printed.offset = chunk.offset + chunk.bytes.len() as u64;
                printed.complete = chunk.complete;
                if chunk.bytes.is_empty() {
                    break;
                }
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
        printer.flush(client, current).await?;
    }
    Ok(wrote)
}

fn node_of(view: &TaskView, attempt: u32) -> Option<&NodeId> {
    view.attempts.iter().find(|a| a.number == attempt).map(|a| &a.node)
}

fn gone(task: TaskId) -> Failure {
    Failure::new(Exit::NotFound, format!("task {task} is no longer stored"))
}
