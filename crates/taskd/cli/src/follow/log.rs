//! Prints the logs of a worker task's attempts, and then its result or error.
//!
//! A handler may have no log: it was silent, or its edition or the cluster is older than 0.7. A missing log
//! therefore never changes the exit code, and the stored result or error is printed in any case.

use std::time::Duration;

use client::{CallError, Client};
use proto::AttemptId;
use proto::api::ApiErrorKind;
use proto::job::is_run;
use proto::message::reworded;
use proto::task::{Attempt, AttemptEnd, TaskView};
use tokio::time::Instant;

use super::{CHUNK_BYTES, From, POLLING, Printer, has_ended};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::{output, worker};

/// The longest wait for the rest of an ended attempt's log. Workers report an end without waiting for the
/// log, and send the log again after a leader change.
const REST_WITHIN: Duration = Duration::from_secs(12);

/// The number of bytes at the end of a log that are searched for the stored traceback.
const RECENT_BYTES: usize = 64 * 1024;

/// The result of reading an attempt's log as far as it is available.
#[derive(Debug)]
enum Read {
    /// The log has been printed, or cannot be.
    Finished,
    /// More text may follow.
    Pending,
    /// The request has failed, but may succeed later.
    Failed(CallError),
}

/// The position in the logs of a task.
#[derive(Debug, Default)]
pub(crate) struct Log {
    /// The number of the attempt that is being read, or 0 before the first one.
    attempt: u32,
    offset: u64,
    /// The last [`RECENT_BYTES`] of this attempt's log.
    recent: Vec<u8>,
    /// The start of the wait for the rest of an ended attempt.
    idle_since: Option<Instant>,
    is_finished: bool,
    /// True if this attempt's log was printed up to its end.
    is_complete: bool,
    /// True if any attempt had text.
    has_text: bool,
    /// True if the reason for a missing log was printed.
    is_explained: bool,
}

impl Log {
    /// Prints what an attempt has logged so far, by default the latest one.
    pub(crate) async fn print_stored(
        client: &Client,
        task: &TaskView,
        attempt: Option<u32>,
        printer: &mut Printer,
    ) -> Result<Self, Failure> {
        let mut log = Self::default();
        log.select(attempt.unwrap_or(task.attempt_count), printer);
        let mut polling = POLLING;
        while log.is_pending(task) {
            match log.read(client, task, printer).await? {
                Read::Finished => break,
                _ if log.has_ended(task) => tokio::time::sleep(polling.next_delay()).await,
                read => {
                    printer.flush(client, log.id(task)).await?;
                    return if let Read::Failed(error) = read { Err(error.into()) } else { Ok(log) };
                }
            }
        }
        Ok(log)
    }

    /// Prints the new text of the selected attempts, and announces retries. Returns true if there was any.
    pub(super) async fn advance(
        &mut self,
        client: &Client,
        task: &TaskView,
        from: From,
        printer: &mut Printer,
    ) -> Result<bool, Failure> {
        let before = (self.attempt, self.offset);
        if self.attempt == 0 {
            self.select(from.first(task), printer);
        }
        while (1..=task.attempt_count).contains(&self.attempt) {
            if !self.is_finished {
                self.read(client, task, printer).await?;
            }
            let has_next = from.only().is_none() && self.attempt < task.attempt_count;
            if !(self.is_finished && has_next) {
                break;
            }
            let end = self.record(task).and_then(|attempt| attempt.end.as_ref());
            let end = end.map(|end| format!(" ({})", view::outcome(&task.spec, end))).unwrap_or_default();
            let next = self.attempt + 1;
            printer.note(&format!("attempt {} has ended{end}; following attempt {next}", self.attempt));
            self.select(next, printer);
        }
        Ok(before != (self.attempt, self.offset))
    }

    /// Returns true if the attempt that is being read may have more text.
    pub(super) fn is_pending(&self, task: &TaskView) -> bool {
        (1..=task.attempt_count).contains(&self.attempt) && !self.is_finished
    }

    /// Restarts the wait for the rest of the log, because the cluster was unavailable.
    pub(super) fn restart_wait(&mut self) {
        self.idle_since = None;
    }

    /// Prints the result or the error, after the stored log records if there was no log.
    pub(crate) async fn conclude(
        &self,
        client: &Client,
        task: &TaskView,
        printer: &Printer,
    ) -> Result<(), Failure> {
        // A watched task has neither its result nor its error.
        let task = client.show(&task.id.to_string()).await?;
        let label = printer.label();
        if is_run(&task.spec) {
            let id = output::short(task.id);
            printer.note(&format!("for the logs of this child workflow's steps, run taskd task logs {id}"));
        } else if self.attempt > task.attempt_count {
            let message = format!("task {} has no attempt {}", task.id, self.attempt);
            if label.is_empty() {
                return Err(Failure::new(Exit::NotFound, message));
            }
            // The steps of a run differ in their numbers of attempts.
            printer.note(&message);
            return Ok(());
        } else if !self.has_text && !self.is_explained && label.is_empty() {
            printer.note(&self.absence(&task));
        }
        let is_latest = self.attempt == task.attempt_count;
        let lacks_end = is_latest && task.state.is_failure() && !self.is_complete && self.size(&task) > 0;
        let is_superseded = (1..task.attempt_count).contains(&self.attempt) && !is_run(&task.spec);
        if (!self.has_text && !is_superseded) || lacks_end {
            for line in task.error.iter().flat_map(|error| &error.log).flat_map(|log| log.lines()) {
                output::raw(format!("{label}{}\n", output::clean(line)).as_bytes())?;
            }
        } else if !(is_latest && self.has_ended(&task)) {
            // The result or error belongs to another attempt.
            return Ok(());
        }
        self.print_outcome(client, &task, label).await
    }

    /// Prints the result or the error of a task that `show` has returned. A complete log already ends with
    /// the traceback of an exception, and may contain that of a timeout.
    pub(crate) async fn print_outcome(
        &self,
        client: &Client,
        task: &TaskView,
        label: &str,
    ) -> Result<(), Failure> {
        let has_raised =
            matches!(task.last_end(), Some(AttemptEnd::Failed { .. } | AttemptEnd::Refused { .. }));
        let traceback = task.error.as_ref().and_then(|error| error.traceback.as_deref());
        let is_logged = traceback.is_some_and(|it| String::from_utf8_lossy(&self.recent).contains(it.trim()));
        match &task.error {
            Some(error) if self.is_complete && (has_raised || is_logged) => {
                output::eprint_line(&format!("{label}{}", worker::summary(error)));
                Ok(())
            }
            _ => worker::print_result_or_error(client, task, label).await,
        }
    }

    fn select(&mut self, attempt: u32, printer: &mut Printer) {
        *self = Self { attempt, has_text: self.has_text, is_explained: self.is_explained, ..Self::default() };
        printer.expect_log();
    }

    async fn read(
        &mut self,
        client: &Client,
        task: &TaskView,
        printer: &mut Printer,
    ) -> Result<Read, Failure> {
        let is_reported = self.record(task).is_some_and(|it| it.end.is_some() && !lacks_size(it));
        let error = if is_reported && self.size(task) == 0 && self.offset == 0 {
            self.is_finished = true;
            None
        } else {
            self.print_available(client, task, printer).await?
        };
        let has_ended = self.has_ended(task);
        let is_forbidden = matches!(&error, Some(CallError::Api(error)) if error.is_forbidden());
        let is_missing = error.as_ref().is_some_and(|error| error.kind() == Some(ApiErrorKind::NotFound));
        if has_ended && self.idle_since.is_none() {
            self.idle_since = Some(Instant::now());
        }
        let is_overdue = self.idle_since.is_some_and(|since| task.archived || since.elapsed() > REST_WITHIN);
        if !(self.is_finished || is_forbidden || (has_ended && is_missing) || is_overdue) {
            return Ok(error.filter(|_| !is_missing).map_or(Read::Pending, Read::Failed));
        }
        printer.flush(client, self.id(task)).await?;
        let number = self.attempt;
        if !self.is_finished && (self.size(task) > self.offset || (error.is_some() && !is_missing)) {
            let what = if self.offset > 0 { "the rest of the log" } else { "the log" };
            let cause = error.map_or("it has not arrived".to_owned(), |it| reworded(&it.to_string()));
            printer.note(&format!("cannot read {what} of attempt {number}: {cause}"));
            self.is_explained = true;
        } else if self.offset > 0 && self.record(task).is_some_and(lacks_size) {
            printer.note(&format!("attempt {number} was lost; the end of its log may be missing"));
        }
        self.is_finished = true;
        Ok(Read::Finished)
    }

    /// Prints chunks until there are no more. Returns the error of a failed request.
    async fn print_available(
        &mut self,
        client: &Client,
        task: &TaskView,
        printer: &mut Printer,
    ) -> Result<Option<CallError>, Failure> {
        loop {
            let chunk =
                match client.output(&task.id.to_string(), self.attempt, self.offset, CHUNK_BYTES).await {
                    Ok(chunk) => chunk,
                    Err(error) => return Ok(Some(error)),
                };
            printer.print(client, self.id(task), self.offset, &chunk).await?;
            self.offset = self.offset.max(chunk.offset + chunk.bytes.len() as u64);
            self.is_finished = chunk.complete;
            if !chunk.bytes.is_empty() {
                self.recent.extend_from_slice(&chunk.bytes);
                self.recent.drain(..self.recent.len().saturating_sub(RECENT_BYTES));
                self.has_text = true;
                self.idle_since = None;
            }
            if chunk.complete {
                self.is_complete = self.offset > 0;
            }
            if chunk.complete || chunk.bytes.is_empty() {
                return Ok(None);
            }
        }
    }

    /// Explains why no log was printed.
    fn absence(&self, task: &TaskView) -> String {
        const CAUSES: &str = "the handler has logged nothing, or its worker sends no logs (that requires \
                              edition 0.7 and log capture)";
        match self.attempt {
            0 => format!("no log; the task has not started ({})", task.state),
            number if self.record(task).is_none() => format!("attempt {number} is no longer retained"),
            number if self.has_ended(task) => format!("attempt {number} has no log: {CAUSES}"),
            number => format!("attempt {number} has no log yet: {CAUSES}"),
        }
    }

    fn has_ended(&self, task: &TaskView) -> bool {
        task.state.is_final() || has_ended(task, self.attempt)
    }

    fn id(&self, task: &TaskView) -> AttemptId {
        AttemptId { task: task.id, number: self.attempt }
    }

    fn record<'a>(&self, task: &'a TaskView) -> Option<&'a Attempt> {
        task.attempts.iter().find(|attempt| attempt.number == self.attempt)
    }

    /// Returns the size of the log that the worker has reported with the attempt's end, or 0.
    fn size(&self, task: &TaskView) -> u64 {
        self.record(task).and_then(|attempt| attempt.output.as_ref()).map_or(0, |sizes| sizes.log_bytes)
    }
}

/// Returns true if an attempt was lost with its worker, so that the size of its log is unknown.
fn lacks_size(attempt: &Attempt) -> bool {
    attempt.output.is_none() && matches!(attempt.end, Some(AttemptEnd::Lost { .. }))
}
