//! The meaning of the outcomes that workers report, and the results that wait for room in the log.

use std::time::Duration;

use attempts::{Attempts, Budget, Sent, WorkerId};
use clock::Instant;
use placement::Now;
use proto::task::{AttemptEnd, TaskSpec};
use proto::worker::{RESULT_BYTES_MAX, TaskError, WorkerEnd, WorkerOutcome};
use proto::{AttemptId, NodeId};
use task_store::{Database, EndCause, Returned, Task};

use super::{Workers, one_line};

/// Time for which a worker gets no attempt after it has declined one, which prevents a busy loop.
const DECLINED_PAUSE: Duration = Duration::from_millis(100);

/// Time for which a result waits for room in the log. The task then succeeds without it: the log may be full
/// of tasks that need this slot, or of results that are retained for tasks that depend on this one.
const DEFERRAL_MAX: Duration = Duration::from_secs(30);

/// The effect of a reported outcome on its attempt.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The attempt has run.
    Finished { outcome: AttemptEnd, budget: Budget },
    /// The worker has not started the attempt.
    Declined { reason: String },
}

impl Verdict {
    /// Interprets an outcome of a task with this progress timeout.
    pub(crate) fn of(end: &WorkerEnd, progress_timeout_ms: u64) -> Self {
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
                return Self::Declined { reason: format!("the worker declined the attempt{detail}") };
            }
        };
        Self::Finished { outcome, budget }
    }
}

impl Workers {
    /// Records that a result does not fit into the log. Returns true while it should wait, and false after
    /// [`DEFERRAL_MAX`].
    #[must_use]
    pub(crate) fn defer_result(&mut self, now: Now, name: &NodeId, attempt: AttemptId) -> bool {
        let Some(worker) = self.sessions.get_mut(name) else { return true };
        let since = *worker.deferred.entry(attempt).or_insert(now.at);
        now.at.since(since) < DEFERRAL_MAX
    }

    /// Records that the outcome of an attempt has been accepted, so that its result no longer waits.
    pub(crate) fn ended(&mut self, name: &NodeId, attempt: AttemptId) {
        if let Some(worker) = self.sessions.get_mut(name) {
            worker.deferred.remove(&attempt);
        }
    }

    /// Records that a worker has declined a task that is queued again after `delay_ms`. Returns the time
    /// until which the worker must get no attempt, if it has to pause.
    #[must_use]
    pub(crate) fn declined(
        &mut self,
        now: Now,
        name: &NodeId,
        spec: Option<&TaskSpec>,
        delay_ms: Option<u64>,
    ) -> Option<Instant> {
        if let Some((worker, spec)) = self.sessions.get_mut(name).zip(spec) {
            worker.decline(spec, now.at);
        }
        // If the task waits, the worker can continue with other tasks.
        delay_ms.is_none_or(|ms| Duration::from_millis(ms) < DECLINED_PAUSE).then(|| now.at + DECLINED_PAUSE)
    }
}

/// Returns the task of a reported outcome, unless the report is a duplicate or not from the session that
/// holds the attempt.
pub(crate) fn task_of_end<'a>(
    id: &WorkerId,
    end: &WorkerEnd,
    db: &'a Database,
    attempts: &Attempts,
) -> Option<&'a Task> {
    let task = db.get(end.attempt.task)?;
    let attempt = task.attempt(end.attempt.number)?;
    let counts = match &attempt.end {
        None => attempts.get(end.attempt).is_some_and(|open| open.sent != Sent::Unsent),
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

/// Returns the record of an attempt's error, with its log records if `has_room` returns true.
pub(crate) fn stored_error(end: &mut WorkerEnd, has_room: impl FnOnce() -> bool) -> Option<Returned> {
    let log = end.log.take().filter(|log| !log.is_empty() && has_room());
    let mut error = end.error.clone().or_else(|| log.as_ref().map(|_| TaskError::default()))?;
    error.log = log;
    Some(Returned::error(error))
}

/// Turns a success whose result exceeds the limit into a permanent failure.
pub(crate) fn fail_if_too_large(end: &mut WorkerEnd) {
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
