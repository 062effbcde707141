//! The record of a task.

mod restored;
mod suspicion;
mod transition;

use std::collections::BTreeMap;

use coord::log::BodyRef;
use proto::TaskId;
use proto::history::Steps;
use proto::operate::Annotation;
use proto::progress::{self, Checkpoint};
use proto::task::{Attempt, AttemptEnd, Dependency, TaskSpec, TaskState, TaskView};
use serde::{Deserialize, Serialize};

pub use self::suspicion::Suspicion;
pub use self::transition::Transition;
use super::failure::OutputLine;
use super::{Charge, Polling, Returned, RunRecord, compact};

/// Number of attempts that a task's record keeps, so that it fits into a segment of the log.
pub(super) const ATTEMPTS_KEPT: usize = 8;

/// Maximum length of the message in an attempt's outcome, in bytes. Longer messages are truncated.
const MESSAGE_BYTES_MAX: usize = 512;

/// A task as it is stored in the log.
///
/// The [`Database`](crate::Database) maintains the private fields, and lends a stored task for modification only within
/// [`change`](crate::Database::change).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    pub(crate) id: TaskId,
    /// Version counter, which increases with every change of the record.
    pub(crate) revision: u64,
    /// Position of the task in the order of submission.
    pub(crate) order: u64,
    /// The task as it was submitted. A large payload is stored separately, at the location in `body`.
    #[serde(serialize_with = "compact::Spec::serialize")]
    pub spec: TaskSpec,
    /// Location of the payload, if it is too large for the record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body: Option<BodyRef>,
    /// Size of the payload of a workflow's step, if an entry contains it, in bytes. Otherwise zero.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub entry_payload_bytes: u32,
    /// CRC-32 of the separately stored payload, once that has been deleted. Only kept for a task with an idempotency key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) deleted_body_crc: Option<u32>,
    /// Current state.
    #[cfg(not(test))]
    state: TaskState,
    /// Tests of the indices build arbitrary records.
    #[cfg(test)]
    pub(crate) state: TaskState,
    /// Time of submission, in milliseconds since 1970.
    pub submitted_ms: u64,
    /// Time at which the task reached its final state, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finished_ms: Option<u64>,
    /// Earliest time for the next attempt, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_before_ms: Option<u64>,
    /// Number of the newest attempt. Numbers are never reused.
    pub attempt_count: u32,
    /// Number of failed attempts since the task was submitted, or since an operator last retried it.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub failed: u32,
    /// Number of lost attempts since the task was submitted, or since an operator last retried it.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub lost: u32,
    /// Numbers of consecutive attempts that were interrupted through no fault of the task and did not consume a retry.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub spared: Spared,
    /// See [`polling`](Self::polling).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) polling: Option<Box<Polling>>,
    /// True if a worker has reported that the task's attempts need a process of their own. Release 0.3 drops this flag.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub isolated: bool,
    /// True while the newest attempt runs on a single-process worker.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub shares_process: bool,
    /// Set if the task may have crashed such a worker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspicion: Option<Box<Suspicion>>,
    /// The newest attempts, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty", serialize_with = "compact::attempts")]
    pub attempts: Vec<Attempt>,
    /// Dependencies that must finish before this task can start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waits_for: Vec<Dependency>,
    /// Reason for the task's final state, if its attempts do not show it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<Box<str>>,
    /// See [`output_line`](Self::output_line). Release 0.5 drops this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) output_line: Option<Box<OutputLine>>,
    /// Last state that an attempt has saved, from which the next attempt can continue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<Box<Checkpoint>>,
    /// The result or the latest error that a worker, a step or a run has returned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub returned: Option<Box<Returned>>,
    /// The state of the run, if the task is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<Box<RunRecord>>,
    /// The acknowledgment of the task's failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acknowledged: Option<Box<Annotation>>,
    /// Description of the attempt's processes that its node lacks permission to terminate, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub left: Option<Box<str>>,
    /// True if the task has failed and its hook or callback has yet to be created.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub(crate) hook_due: bool,
    /// True if the archive may have an earlier outcome of the task. Unlike the history, this is never trimmed.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub(crate) reopened: bool,
    /// Time of the last manual retry of a worker task, in Unix milliseconds, or zero.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub(crate) retried_ms: u64,
    /// Position of the task's outcome in the order of archiving. Zero until a leader with an archive has seen that outcome.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub(crate) archive: u64,
    /// See [`outcome_order`](Self::outcome_order). Zero for other tasks.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub(crate) outcome_order: u64,
    /// See [`purged_stream_position`](Self::purged_stream_position). Zero if there is none.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub(crate) purged_stream: u64,
    /// Progress that the running attempt has reported. It is kept in memory only.
    #[serde(skip)]
    pub(crate) progress: Option<Box<progress::Progress>>,
    /// Time until which the task is retained because a client uses it, in milliseconds since 1970. It is kept in memory only.
    #[serde(skip)]
    pub(crate) held_until_ms: u64,
    /// The space that the task occupies in the log. It is kept in memory only.
    #[serde(skip)]
    pub(crate) charge: Charge,
    /// State changes that cannot be derived from the other fields.
    #[serde(default, skip_serializing_if = "Option::is_none", serialize_with = "compact::steps")]
    pub(crate) history: Option<Box<Steps>>,
}

impl Task {
    /// Creates a queued task without attempts. `body` is the location of the payload if that is stored separately.
    pub fn new(id: TaskId, spec: TaskSpec, body: Option<BodyRef>, submitted_ms: u64) -> Self {
        Self {
            id,
            revision: 1,
            order: 0,
            run: proto::job::is_run(&spec).then(Box::default),
            spec,
            body,
            entry_payload_bytes: 0,
            deleted_body_crc: None,
            state: TaskState::Queued,
            submitted_ms,
            finished_ms: None,
            not_before_ms: None,
            attempt_count: 0,
            failed: 0,
            lost: 0,
            spared: Spared::default(),
            polling: None,
            isolated: false,
            shares_process: false,
            suspicion: None,
            attempts: Vec::new(),
            waits_for: Vec::new(),
            note: None,
            output_line: None,
            checkpoint: None,
            returned: None,
            acknowledged: None,
            left: None,
            hook_due: false,
            reopened: false,
            retried_ms: 0,
            archive: 0,
            outcome_order: 0,
            purged_stream: 0,
            progress: None,
            held_until_ms: 0,
            charge: Charge::default(),
            history: None,
        }
    }

    /// Returns the task's ID, which is also the key of its record in the log.
    pub const fn id(&self) -> TaskId {
        self.id
    }

    /// Returns the record's revision, which increases with every change.
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the task's position in the order of submission.
    pub const fn order(&self) -> u64 {
        self.order
    }

    /// Returns true if the task has failed and its hook has yet to be created.
    pub const fn hook_due(&self) -> bool {
        self.hook_due
    }

    /// Returns the size of the payload, wherever it is stored, in bytes.
    pub fn payload_bytes(&self) -> u64 {
        let own = self.spec.payload.len() as u64 + u64::from(self.entry_payload_bytes);
        self.body.as_ref().map_or(own, BodyRef::bytes)
    }

    /// Returns true if the payload is stored outside the record, as a body or an entry.
    pub const fn has_large_payload(&self) -> bool {
        self.body.is_some() || self.entry_payload_bytes > 0
    }

    /// Removes the reference to a separately stored payload, and returns it so that the caller can delete the payload. A worker
    /// task retains its payload, because clients read the arguments back with the result.
    pub fn take_body(&mut self) -> Option<BodyRef> {
        let is_retained = self.is_for_worker();
        let body = self.body.take_if(|_| !is_retained)?;
        self.deleted_body_crc = self.spec.idempotency_key.is_some().then(|| body.crc());
        Some(body)
    }

    /// Returns the attempt with this number. Old attempts may have been dropped from the record.
    pub fn attempt(&self, number: u32) -> Option<&Attempt> {
        self.attempts.iter().rev().find(|attempt| attempt.number == number)
    }

    /// Adds an attempt. If there are too many, the oldest finished attempt is dropped and returned.
    pub fn push_attempt(&mut self, attempt: Attempt) -> Option<Attempt> {
        self.attempt_count = attempt.number;
        (self.progress, self.left) = (None, None);
        let mut dropped = None;
        if self.attempts.len() >= ATTEMPTS_KEPT
            && let Some(oldest) = self.attempts.iter().position(|attempt| attempt.end.is_some())
        {
            dropped = Some(self.attempts.remove(oldest));
        }
        if self.attempts.is_empty() {
            // Most tasks have one attempt, but `push` would allocate space for four.
            self.attempts.reserve_exact(1);
        }
        self.attempts.push(attempt);
        dropped
    }

    /// Records an attempt's outcome and finish time, unless it already has an outcome.
    pub fn end_attempt(&mut self, number: u32, end: AttemptEnd, at_ms: u64) {
        if let Some(attempt) =
            self.attempts.iter_mut().find(|attempt| attempt.number == number && attempt.end.is_none())
        {
            attempt.end = Some(shorten(end));
            attempt.ended_ms = Some(at_ms);
            if number == self.attempt_count {
                self.shares_process = false;
                (self.progress, self.left) = (None, None);
            }
        }
    }

    /// Returns the task's view for clients. It includes the payload, the history, the checkpoint and the result only if `payload`
    /// is true.
    pub fn view(&self, payload: bool) -> TaskView {
        let spec = if payload || self.spec.payload.is_empty() {
            self.spec.clone()
        } else {
            TaskSpec {
                payload: Vec::new(),
                kind: self.spec.kind.clone(),
                name: self.spec.name.clone(),
                labels: self.spec.labels.clone(),
                idempotency_key: self.spec.idempotency_key.clone(),
                rules: self.spec.rules.clone(),
                origin: self.spec.origin.clone(),
                nominal: self.spec.nominal.clone(),
                owner: self.spec.owner.clone(),
                ..self.spec
            }
        };
        let (result, error) = match self.returned.as_deref().filter(|_| payload) {
            Some(Returned::Result(text)) => (Some(text.to_string()), None),
            Some(Returned::Error(error)) => (None, Some(Box::new(error.clone()))),
            _ => (None, None),
        };
        TaskView {
            id: self.id,
            revision: self.revision,
            spec,
            state: self.state,
            submitted_ms: self.submitted_ms,
            finished_ms: self.finished_ms,
            not_before_ms: self.not_before_ms,
            attempt_count: self.attempt_count,
            attempts: self.attempts.clone(),
            waits_for: self.waits_for.clone(),
            note: self.note.as_deref().map(str::to_owned),
            output_line: self.output_line().map(str::to_owned),
            steps: self.history.as_deref().filter(|_| payload).cloned().unwrap_or_default(),
            result,
            error,
            run_started_ms: self.run.as_ref().and_then(|run| run.started_ms),
            params: if payload { BTreeMap::new() } else { proto::job::brief_params(&self.spec) },
            acknowledged: self.acknowledged.clone(),
            archived: false,
            preview: None,
            workflow: None,
            progress: self.progress.as_deref().cloned(),
            checkpoint: self.checkpoint.as_deref().filter(|_| payload).cloned(),
        }
    }
}

/// Truncates the message in an attempt's outcome, so that a runner cannot make a record too large for the log.
fn shorten(mut end: AttemptEnd) -> AttemptEnd {
    if let AttemptEnd::Lost { reason: text }
    | AttemptEnd::Failed { message: text }
    | AttemptEnd::Refused { message: text } = &mut end
        && text.len() > MESSAGE_BYTES_MAX
    {
        *text = text::shorten(text, MESSAGE_BYTES_MAX);
    }
    end
}

/// Numbers of consecutive attempts that were interrupted through no fault of the task, and so consume no retries. An attempt that
/// consumes a retry resets both numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spared {
    /// Attempts that were lost to faults of their nodes.
    #[serde(default)]
    pub faults: u32,
    /// Attempts that were terminated because their node was stopped, drained or upgraded.
    #[serde(default)]
    pub stops: u32,
}
