//! The outcomes that workers report, and the storage of their results and errors.

use attempts::{Budget, Sent, WorkerId};
use placement::Now;
use proto::AttemptId;
use proto::level::Feature;
use proto::progress::Checkpoint;
use proto::task::{AttemptEnd, Rules};
use proto::value::DOWNLOAD_FAILED;
use proto::worker::{RESULT_BYTES_MAX, WorkerEnd, WorkerOutcome};
use task_store::{Returned, Task};

use crate::engine::Engine;
use crate::values::ends;
use crate::workers::WorkerSync;
use crate::workers::outcomes::{Verdict, fail_if_too_large, stored_error, task_of_end};

impl Engine {
    /// Returns true if the outcome has a result that must be stored separately before [`begin_sync`](Self::begin_sync).
    pub fn needs_result_body(&self, id: &WorkerId, end: &WorkerEnd) -> bool {
        let bytes = end.result.as_ref().map_or(0, String::len);
        end.result.as_ref().is_some_and(|text| !self.settings.is_inline(text.as_bytes()))
            && bytes <= RESULT_BYTES_MAX
            && end.outcome == WorkerOutcome::Succeeded
            && self.task_of_end(id, end).is_some_and(|task| {
                !task.has_succeeded()
                    && task.step_of().is_none()
                    && self.log_space.has_room_for_result(&self.db, task, bytes)
            })
    }

    /// Returns the task of a reported outcome, unless the report is a duplicate or not from the session that holds the attempt.
    pub fn task_of_end(&self, id: &WorkerId, end: &WorkerEnd) -> Option<&Task> {
        task_of_end(id, end, &self.db, &self.attempts)
    }

    /// Handles the outcome of an attempt. Returns false if it has to wait for room in the log, or for an
    /// upload.
    pub(crate) fn worker_end(&mut self, now: Now, sync: &mut WorkerSync, mut end: WorkerEnd) -> bool {
        let id = &sync.id.clone();
        let Some(task) = self.task_of_end(id, &end) else { return true };
        if ends::is_stale(self.values.as_deref(), &self.db, task, &end) {
            if self.workers.has_references(&id.name) {
                sync.uploads.insert(end.attempt);
            } else {
                ends::fail(task, &mut end);
            }
            // Only the success of an abandoned attempt counts.
            if self.task_of_end(id, &end).is_none() {
                return true;
            }
        }
        if sync.uploads.contains(&end.attempt) {
            return false;
        }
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
            | WorkerOutcome::Lost => {
                Some(stored_error(&mut end, || self.log_space.has_room_for_log_records(&self.db, task)))
            }
            _ => None,
        };
        if let Some(returned) = returned {
            self.db.note_returned(attempt.task, returned);
        }
        if !is_decided && (end.outcome == WorkerOutcome::Succeeded || self.db.is_input(attempt.task)) {
            // A dependent that is assigned in the same turn must not survive a crash that this outcome does not survive.
            self.db.write_first(attempt.task);
        }
        self.workers.ended(&id.name, attempt);
        if end.isolate {
            self.db.change(attempt.task, |task| task.isolated = true);
        }
        let checkpoint = end.checkpoint.take().and_then(|text| Checkpoint::new(text).ok());
        self.close_checkpoint(attempt, checkpoint);
        self.db.note_start(attempt, end.started_ms);
        if let Some(sizes) = end.output.filter(|_| self.has_feature(Feature::LiveOutput)) {
            self.db.note_output(attempt, sizes);
        }
        let delay_ms = end.retry_after_ms.map(|ms| ms.min(Rules::DELAY_MS_MAX));
        self.attempts.set_retry_after(attempt, delay_ms);
        match Verdict::of(&end, progress_timeout_ms) {
            Verdict::Finished { outcome, budget } => self.finish_attempt(now, attempt, outcome, budget),
            Verdict::Declined { reason } => {
                if end.error.as_ref().is_some_and(|error| error.type_name == DOWNLOAD_FAILED) {
                    self.workers.pause_references(now, &id.name, delay_ms.unwrap_or(0));
                }
                self.decline(now, id, attempt, delay_ms, &reason);
            }
        }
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
        let spec = self.db.get(attempt.task).map(|task| &task.spec);
        if let Some(until) = self.workers.declined(now, &id.name, spec, delay_ms) {
            self.fleet.hold(&id.name, until, now.at);
        }
        self.attempts.set_retry_after(attempt, delay_ms);
        self.never_started(now, attempt, reason);
    }

    /// Stores a result, or discards it after a long wait for room. Returns false if it has to wait.
    fn admit_result(&mut self, now: Now, sync: &mut WorkerSync, attempt: AttemptId, text: String) -> bool {
        let Some(task) = self.db.get(attempt.task) else { return true };
        let fits = self.log_space.has_room_for_result(&self.db, task, text.len())
            && !sync.rejected.contains(&attempt);
        if fits && (task.step_of().is_some() || self.settings.is_inline(text.as_bytes())) {
            self.store_result(attempt.task, Some(text));
        } else if fits {
            // Any other failure to store the result is temporary.
            let Some(body) = sync.bodies.remove(&attempt) else { return false };
            self.log_space.admit_result_bytes(&self.db, attempt.task, text.len());
            self.db.note_returned(attempt.task, Some(Returned::Body(body)));
        } else {
            if self.workers.defer_result(now, &sync.id.name, attempt) {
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
