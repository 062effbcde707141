//! The outcomes that workers report, and the storage of their results and errors.

use std::time::Duration;

use attempts::{Budget, Sent, WorkerId};
use placement::Now;
use proto::AttemptId;
use proto::progress::Checkpoint;
use proto::task::{AttemptEnd, Rules};
use proto::worker::{RESULT_BYTES_MAX, TaskError, WorkerEnd, WorkerOutcome};
use task_store::{EndCause, Returned, Task};

use super::{WorkerSync, one_line};
use crate::engine::Engine;

/// Time for which a worker gets no attempt after it has declined one, which prevents a busy loop.
const DECLINED_PAUSE: Duration = Duration::from_millis(100);

/// Time for which a result waits for room in the log. The task then succeeds without it: the log may be full of tasks that need
/// this slot, or of results that are retained for tasks that depend on this one.
const DEFERRAL_MAX: Duration = Duration::from_secs(30);

impl Engine {
    /// Returns true if the outcome has a result that must be stored separately before [`begin_sync`](Self::begin_sync).
    pub fn needs_result_body(&self, id: &WorkerId, end: &WorkerEnd) -> bool {
        let bytes = end.result.as_ref().map_or(0, String::len);
        (self.settings.payload_inline_max + 1..=RESULT_BYTES_MAX).contains(&bytes)
            && end.outcome == WorkerOutcome::Succeeded
            && self.task_of_end(id, end).is_some_and(|task| {
                !task.has_succeeded() && task.step_of().is_none() && self.has_room_for_result(task, bytes)
            })
    }

    /// Returns the task of a reported outcome, unless the report is a duplicate or not from the session that holds the attempt.
    pub fn task_of_end(&self, id: &WorkerId, end: &WorkerEnd) -> Option<&Task> {
        let task = self.db.get(end.attempt.task)?;
        let attempt = task.attempt(end.attempt.number)?;
        let counts = match &attempt.end {
            None => self.attempts.get(end.attempt).is_some_and(|open| open.sent != Sent::Unsent),
            // The success of an attempt that was abandoned is still recorded.
            Some(AttemptEnd::Lost { .. }) => {
                end.outcome == WorkerOutcome::Succeeded
                    && !task.never_started(attempt.number)
                    && end.result.as_ref().is_none_or(|result| result.len() <= RESULT_BYTES_MAX)
            }
            Some(_) => false,
        };
        (counts && attempt.node == id.name && attempt.incarnation == id.incarnation).then_some(task)
    }

    /// Handles the outcome of an attempt. Returns false if its result has to wait for room in the log.
    pub(crate) fn worker_end(&mut self, now: Now, sync: &mut WorkerSync, mut end: WorkerEnd) -> bool {
        let id = &sync.id.clone();
        let Some(task) = self.task_of_end(id, &end) else { return true };
        let (attempt, is_decided) = (end.attempt, task.has_succeeded());
        let progress_timeout_ms = task.spec.rules().progress_timeout_ms.unwrap_or(0);
        fail_if_too_large(&mut end);
        let returned = match end.outcome {
            // The first success wins.
            _ if is_decided => None,
            WorkerOutcome::Succeeded if task.is_decision() => {
                let decision = end.decided.take().and_then(|decided| decided.ok());
                Some(decision.map(|decision| self.store_decision(attempt.task, decision)))
            }
            WorkerOutcome::Succeeded => match end.result.take() {
                Some(text) => {
                    if !self.admit_result(now, sync, attempt, text) {
                        return false;
                    }
                    None
                }
                None => Some(None),
            },
            WorkerOutcome::Failed if end.snoozed => None,
            WorkerOutcome::Failed
            | WorkerOutcome::TimedOut
            | WorkerOutcome::NoProgress
            | WorkerOutcome::Lost => Some(self.stored_error(task, &mut end)),
            _ => None,
        };
        if let Some(returned) = returned {
            self.db.note_returned(attempt.task, returned);
        }
        if !is_decided && (end.outcome == WorkerOutcome::Succeeded || self.db.is_input(attempt.task)) {
            // A dependent that is assigned in the same turn must not survive a crash that this outcome does not survive.
            self.db.write_first(attempt.task);
        }
        if let Some(worker) = self.sessions.get_mut(&id.name) {
            worker.deferred.remove(&attempt);
        }
        if end.isolate {
            self.db.change(attempt.task, |task| task.isolated = true);
        }
        let checkpoint = end.checkpoint.take().and_then(|text| Checkpoint::new(text).ok());
        self.close_checkpoint(attempt, checkpoint);
        self.db.note_start(attempt, end.started_ms);
        let delay_ms = end.retry_after_ms.map(|ms| ms.min(Rules::DELAY_MS_MAX));
        self.attempts.set_retry_after(attempt, delay_ms);
        let message =
            || end.error.as_ref().map_or_else(|| "no reason was reported".to_owned(), error_summary);
        let detail = end.error.as_ref().map(error_summary);
        let (outcome, budget) = match end.outcome {
            WorkerOutcome::Succeeded => (AttemptEnd::Exited { code: 0 }, Budget::Counts),
            WorkerOutcome::Failed if end.snoozed => (EndCause::Snoozed.to_end(None), Budget::Snoozed),
            WorkerOutcome::Failed if end.permanent => {
                (AttemptEnd::Refused { message: message() }, Budget::Counts)
            }
            WorkerOutcome::Failed => (AttemptEnd::Failed { message: message() }, Budget::Counts),
            WorkerOutcome::TimedOut => (AttemptEnd::TimedOut, Budget::Counts),
            WorkerOutcome::NoProgress => {
                (AttemptEnd::NoProgress { after_ms: progress_timeout_ms }, Budget::Counts)
            }
            WorkerOutcome::Cancelled => (AttemptEnd::Cancelled, Budget::Counts),
            WorkerOutcome::Lost => (EndCause::LostByWorker.to_end(Some(&message())), Budget::Counts),
            WorkerOutcome::Released => (EndCause::ReleasedByWorker.to_end(detail.as_deref()), Budget::Moved),
            WorkerOutcome::Declined => {
                let detail = detail.map(|text| format!(": {text}")).unwrap_or_default();
                self.decline(now, id, attempt, delay_ms, &format!("the worker declined the attempt{detail}"));
                return true;
            }
        };
        self.finish_attempt(now, attempt, outcome, budget);
        true
    }

    /// Queues an attempt again after `delay_ms`, preferably for another worker.
    pub(super) fn decline(
        &mut self,
        now: Now,
        id: &WorkerId,
        attempt: AttemptId,
        delay_ms: Option<u64>,
        reason: &str,
    ) {
        if let Some((worker, task)) = self.sessions.get_mut(&id.name).zip(self.db.get(attempt.task)) {
            worker.decline(&task.spec, now.at);
        }
        // If the task waits, the worker can continue with other tasks.
        if delay_ms.is_none_or(|ms| Duration::from_millis(ms) < DECLINED_PAUSE) {
            self.fleet.hold(&id.name, now.at + DECLINED_PAUSE, now.at);
        }
        self.attempts.set_retry_after(attempt, delay_ms);
        self.never_started(now, attempt, reason);
    }

    /// Returns the record of an attempt's error, with its log records if the task log has room for them.
    fn stored_error(&self, task: &Task, end: &mut WorkerEnd) -> Option<Returned> {
        let log = end.log.take().filter(|log| !log.is_empty() && self.has_room_for_log_records(task));
        let mut error = end.error.clone().or_else(|| log.as_ref().map(|_| TaskError::default()))?;
        error.log = log;
        Some(Returned::error(error))
    }

    /// Stores a result, or discards it after [`DEFERRAL_MAX`]. Returns false if it has to wait.
    fn admit_result(&mut self, now: Now, sync: &mut WorkerSync, attempt: AttemptId, text: String) -> bool {
        let Some(task) = self.db.get(attempt.task) else { return true };
        let fits = self.has_room_for_result(task, text.len()) && !sync.rejected.contains(&attempt);
        if fits && (task.step_of().is_some() || text.len() <= self.settings.payload_inline_max) {
            self.store_result(attempt.task, Some(text));
        } else if fits {
            // Any other failure to store the result is temporary.
            let Some(body) = sync.bodies.remove(&attempt) else { return false };
            self.admit_result_bytes(attempt.task, text.len());
            self.db.note_returned(attempt.task, Some(Returned::Body(body)));
        } else {
            let Some(worker) = self.sessions.get_mut(&sync.id.name) else { return false };
            if now.at.since(*worker.deferred.entry(attempt).or_insert(now.at)) < DEFERRAL_MAX {
                return false;
            }
            tracing::warn!(target: "dispatcher::workers", %attempt, "result discarded: the task log has no room; raise tasks.log_bytes_budget");
            self.store_result(attempt.task, None);
        }
        true
    }

    /// Permanently fails an attempt that cannot be sent to its worker.
    pub fn fail_unsendable(&mut self, now: Now, attempt: AttemptId, message: String) {
        if self.attempts.get(attempt).is_some_and(|open| open.sent != Sent::Accepted) {
            if self.db.get(attempt.task).is_some_and(|task| !task.has_succeeded()) {
                // The error of an earlier attempt is not the cause.
                self.db.note_returned(attempt.task, None);
            }
            self.finish_attempt(now, attempt, AttemptEnd::Refused { message }, Budget::Counts);
        }
    }
}

/// Turns a success whose result exceeds the limit into a permanent failure.
fn fail_if_too_large(end: &mut WorkerEnd) {
    let bytes = end.result.as_ref().map_or(0, String::len);
    if end.outcome == WorkerOutcome::Succeeded && bytes > RESULT_BYTES_MAX {
        let mut error = TaskError::default();
        error.message = format!(
            "the result is too large ({bytes} bytes, maximum {RESULT_BYTES_MAX}): put the data on shared \
             storage and return its location"
        );
        (end.outcome, end.permanent, end.error) = (WorkerOutcome::Failed, true, Some(error));
    }
}

/// Returns the type and the first line of the message of an error.
pub fn error_summary(error: &TaskError) -> String {
    let parts =
        [&error.type_name, &error.message].map(|part| part.trim_start().lines().next().unwrap_or_default());
    let parts: Vec<_> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    // Failure groups depend on the beginning, so the end is omitted instead of the middle.
    one_line(&text::shorten(&parts.join(": "), 512))
}
