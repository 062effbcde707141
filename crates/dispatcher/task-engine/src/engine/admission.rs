//! Admission and creation of tasks.

use coord::log::BodyRef;
use lifecycle::TimeSlices;
use placement::{Now, extract_requirements};
use proto::api::{ApiError, ApiErrorKind, Submission, Submitted};
use proto::level::{self, Feature};
use proto::schedule::Origin;
use proto::task::{TaskSpec, TaskState, check_keys, check_run_options};
use proto::{TaskId, job};
use task_store::{Task, Transition, hook_task, quota_bytes, record_bytes, rules_bytes};

use super::Engine;
use super::submission_batch::SubmissionBatch;
use crate::dependencies::{pending_dependencies, unknown_dependency};
use crate::effect::Effect;
use crate::errors::{Rejection, UnsupportedKind};
use crate::start_conditions::unique::{check_merge, record_growth};
use crate::values::{check_payload, reject_reference};
use crate::workers::admission::check_worker_task;

/// Upper bound on the options and the inline payload of a task, in bytes. With its attempts, the record must fit into a log segment of
/// 64 KiB, or the leader could not write it.
const SPEC_BYTES_MAX: usize = 40 * 1024;

impl Engine {
    /// Returns true if the payload is so large that it has to be stored separately before [`submit`](Self::submit).
    pub fn needs_body(&self, submission: &Submission) -> bool {
        submission.spec.payload.len() > self.settings.inline_bytes_max(&submission.spec)
            && self.examine(submission).is_none()
    }

    /// Returns the response to a submission that cannot be accepted or was accepted before. Returns `None` if a new task must be
    /// created, or the submission must be merged into a waiting one.
    fn examine(&self, submission: &Submission) -> Option<Submitted> {
        if let Some(response) = self.repeated(submission) {
            return Some(response);
        }
        let spec = &submission.spec;
        let reject = |kind, message: String| Some(Submitted::Refused(ApiError::new(kind, message)));
        if spec.idempotency_key.as_deref() == Some("") {
            return reject(ApiErrorKind::Invalid, TaskSpec::EMPTY_KEY.to_owned());
        }
        if let Err(error) = spec.check() {
            return reject(ApiErrorKind::Invalid, error.to_string());
        }
        let imitates_hook = proto::hook::key(spec).is_some_and(|key| hook_task(key) == submission.id);
        if imitates_hook || self.db.is_reserved(submission.id) {
            return reject(ApiErrorKind::Invalid, "the task ID is reserved; use a random ID".to_owned());
        }
        if let Some(Err(message)) = spec.origin.as_deref().map(|origin| self.check_origin(spec, origin)) {
            return reject(ApiErrorKind::Invalid, message);
        }
        if let Err(error) = self.check_runnable(spec).and_then(|()| self.jobs.resolve(spec)) {
            return Some(Submitted::Refused(error));
        }
        let room = || match self.db.waiting_duplicate(spec) {
            Some(waiting) => check_merge(&self.db, waiting, spec),
            None => self.check_room(spec).and_then(|()| self.start_conditions.check_unreserved(&spec.kind)),
        };
        self.check_hook(spec)
            .and_then(|()| self.check_capabilities(spec))
            .and_then(|()| check_payload(self.values.as_deref(), &self.db, spec))
            .and_then(|()| room())
            .err()
            .map(Submitted::Refused)
    }

    /// Checks the origin of a submission. Only a run that repeats another one has an origin, which the receiving node has set.
    fn check_origin(&self, spec: &TaskSpec, origin: &Origin) -> Result<(), String> {
        if !origin.backfill || spec.rules().repeats.is_none() {
            return Err("origin can be set only on tasks created by a schedule".to_owned());
        }
        let name = &origin.schedule;
        // The run would hold the lock of an unrelated schedule, or escape the overlap policy of a renamed one.
        let Some(schedule) = self.db.schedule(name).filter(|it| it.spec.task.rules().job == spec.rules().job)
        else {
            return Err(format!("schedule {name} no longer runs this job; start a new run instead"));
        };
        // A regular run would wait for all repetitions.
        let other = self.db.unfinished_backfills(name).find(|it| it.is_repetition());
        match other.filter(|_| schedule.spec.overlap != proto::schedule::Overlap::Allow) {
            Some(other) => Err(format!(
                "run {} is already repeating a run of schedule {name}; wait for it, or use taskd schedule backfill",
                other.id()
            )),
            None => Ok(()),
        }
    }

    /// Checks whether a node or a worker could run the task. A worker task is accepted while no worker is connected.
    ///
    /// # Errors
    /// The queue keys or the options of runs are invalid, or no node or worker can run such a task.
    pub fn check_runnable(&self, spec: &TaskSpec) -> Result<(), ApiError> {
        // A member that may become leader must not drop an option of the task.
        level::of_task(spec).map_or(Ok(()), |feature| self.require(feature))?;
        if spec.rules().limits.iter().any(|limit| limit.key.starts_with('\u{1}')) {
            return Err(crate::invalid("keys that begin with U+0001 are reserved for implicit locks"));
        }
        check_record_size(spec, spec.payload.len().min(self.settings.inline_bytes_max(spec)))?;
        check_keys(spec.rules()).map_err(crate::invalid)?;
        check_run_options(spec, false).map_err(crate::invalid)?;
        self.check_tolerance(spec)?;
        if spec.rules().job.is_some() { Ok(()) } else { self.check_kind_of(spec) }
    }

    /// Checks the task of a job's step, whose placeholders have not been replaced yet.
    ///
    /// # Errors
    /// The options are too large, or the cluster does not accept the kind, the failure hook or the disconnect tolerance.
    pub fn check_step(&self, spec: &TaskSpec) -> Result<(), ApiError> {
        reject_reference(spec, "a job's step")?;
        check_record_size(spec, job::PAYLOAD_BYTES_MAX)?;
        self.check_kind_of(spec)?;
        self.check_hook(spec)?;
        self.check_tolerance(spec)
    }

    /// Checks whether a node or a worker could run a task of this kind.
    fn check_kind_of(&self, spec: &TaskSpec) -> Result<(), ApiError> {
        if spec.rules().worker {
            self.require(Feature::Workers)?;
            return check_worker_task(&self.db, spec);
        }
        self.check_kind(&spec.kind).map_err(crate::invalid)
    }

    /// Checks whether any node runs tasks of this kind. Accepts the kind if this cannot be determined.
    ///
    /// # Errors
    /// The kind is malformed, or no node runs it.
    pub fn check_kind(&self, kind: &str) -> Result<(), UnsupportedKind> {
        if !kind.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b)) {
            return Err(UnsupportedKind::Malformed(kind.to_owned()));
        }
        let Some(kinds) = self.fleet.kinds_without(kind) else { return Ok(()) };
        let available = if kinds.is_empty() { "none".to_owned() } else { kinds.join(", ") };
        Err(UnsupportedKind::Unavailable { kind: kind.to_owned(), available })
    }

    /// Checks whether the queue is full, and whether the quota of the task's kind allows it to wait.
    ///
    /// # Errors
    /// The queue is full, or the quota is used up.
    pub(super) fn check_room(&self, spec: &TaskSpec) -> Result<(), ApiError> {
        self.check_queue(spec, 1)?;
        self.check_quota(&spec.kind, quota_bytes(spec))
    }

    /// Creates a task for each submission, or rejects it. Large payloads have already been stored separately. `room` is the
    /// number of bytes that new tasks may still occupy in the log, and is reduced accordingly.
    pub fn submit(
        &mut self,
        now: Now,
        submissions: Vec<(Submission, Option<BodyRef>)>,
        room: &mut u64,
    ) -> Vec<Submitted> {
        let mut batch = SubmissionBatch::new(submissions);
        let unlimited = TimeSlices::default().start(usize::MAX);
        batch.advance(unlimited, |submission, body| self.submit_one(now, submission, body, room));
        batch.into_responses()
    }

    /// Returns the reason why a task was just rejected.
    fn rejection_reason(&self, error: &ApiError, spec: &TaskSpec) -> Rejection {
        match error.kind {
            ApiErrorKind::Full if self.check_queue(spec, 1).is_err() => Rejection::Queue,
            ApiErrorKind::Full if self.check_quota(&spec.kind, quota_bytes(spec)).is_err() => {
                Rejection::Quota
            }
            ApiErrorKind::Full if self.start_conditions.check_unreserved(&spec.kind).is_err() => {
                Rejection::Quota
            }
            ApiErrorKind::Full if check_payload(self.values.as_deref(), &self.db, spec).is_err() => {
                Rejection::Quota
            }
            ApiErrorKind::Full => Rejection::Log,
            _ => Rejection::Invalid,
        }
    }

    /// Like [`submit`](Self::submit), for one task of a [`SubmissionBatch`].
    pub fn submit_one(
        &mut self,
        now: Now,
        submission: Submission,
        body: Option<BodyRef>,
        room: &mut u64,
    ) -> Submitted {
        let response = self.examine(&submission).or_else(|| {
            let spec = &submission.spec;
            if let Some(unknown) = unknown_dependency(&self.db, &spec.rules().after) {
                let message = format!(
                    "dependency {unknown} not found; submit it first, or earlier in the same request"
                );
                return Some(Submitted::Refused(ApiError::new(ApiErrorKind::Invalid, message)));
            }
            let inline = if body.is_some() { 0 } else { spec.payload.len() };
            let left = match self.db.waiting_duplicate(spec) {
                Some(waiting) => self.log_space.admit_bytes(
                    &self.db,
                    *room,
                    spec,
                    record_growth(waiting, spec, body.is_some()),
                ),
                None => self.room_after(*room, spec, inline),
            };
            match left.filter(|_| !self.log_space.is_disk_full()) {
                Some(left) => {
                    *room = left;
                    None
                }
                None => Some(Submitted::Refused(self.log_space.full_error())),
            }
        });
        if let Some(response) = response {
            match &response {
                Submitted::Refused(error) => {
                    self.rejections.push(self.rejection_reason(error, &submission.spec))
                }
                Submitted::Existing { id, .. } => self.note_existing(now, &submission, *id),
                Submitted::Accepted { .. } => {}
            }
            self.effects.extend(body.map(Effect::DeleteBody));
            return response;
        }
        if let Some(waiting) = self.db.waiting_duplicate(&submission.spec) {
            return self.merge(now, waiting.id(), submission, body);
        }
        let Submission { id, spec } = submission;
        self.reclaim_key(&spec);
        self.create(now, id, spec, body);
        Submitted::Accepted { id }
    }

    /// Creates a task without further checks. The task then waits for its start time, its dependencies or a slot. `body` is the
    /// location of the payload, if it has been stored separately.
    pub fn create(&mut self, now: Now, id: TaskId, mut spec: TaskSpec, body: Option<BodyRef>) {
        extract_requirements(&mut spec);
        self.limit_tolerance(&mut spec);
        if body.is_some() {
            self.keep_for_hook(id, &spec);
            self.db.retain_version(id, &spec);
            spec.payload = Vec::new();
        }
        if spec.name.is_none() {
            spec.name = spec.rules().job.as_ref().map(ToString::to_string);
        }
        let runs_job = spec.rules().job.is_some();
        let delivery = spec.rules().repeats.and_then(|run| self.db.delivery(run));
        let mut task = Task::new(id, spec, body, now.wall_ms);
        task.spec.nominal = crate::nominal::own_time(&self.db, &task).map(Box::new);
        match pending_dependencies(&self.db, &task.spec.rules().after) {
            _ if task.gate().is_some() => task.transition(Transition::Block),
            Ok(pending) => {
                task.not_before_ms = task.start_ms().filter(|ms| *ms > now.wall_ms);
                task.wait_for(pending, task.not_before_ms.is_some());
            }
            Err(note) => {
                task.finish(TaskState::Cancelled, now.wall_ms);
                task.note = Some(note.into());
            }
        }
        self.move_large_payload(&mut task);
        self.db.insert(task);
        if let Some(delivery) = delivery {
            self.db.put_delivery(id, &delivery);
        }
        if runs_job {
            // If the job of a schedule no longer exists, the run fails when it tries to start.
            let _ = self.copy_definition(id);
            if crate::repetition::has_same_params(&self.db, &self.jobs, id) {
                self.db.note_same_params(id);
            }
        }
        self.await_start(now, id);
    }

    /// Checks whether a task may specify a failure hook.
    ///
    /// # Errors
    /// Not all members of the cluster support hooks, or no node runs commands.
    pub fn check_hook(&self, spec: &TaskSpec) -> Result<(), ApiError> {
        let Some(command) = spec.rules().on_failure.as_deref() else { return Ok(()) };
        self.require(Feature::FailureHooks)?;
        if command.is_empty() {
            return Ok(());
        }
        self.check_kind(task_spec::EXEC).map_err(|why| {
            let message = format!("cannot use the on-failure command: {why}");
            ApiError::new(ApiErrorKind::Invalid, message)
        })
    }

    /// Returns the room that is left in the log after a new task with `payload_bytes` in its record. Returns `None` if it does not fit.
    pub(super) fn room_after(&self, room: u64, spec: &TaskSpec, payload_bytes: usize) -> Option<u64> {
        let job = spec.rules().job.as_ref().and_then(|name| self.jobs.definition_bytes(name));
        let definition_bytes = job.map_or(0, |bytes| bytes + payload_bytes as u64);
        let delivery_bytes = spec.rules().repeats.map_or(0, |run| self.db.delivery_bytes(run));
        self.log_space.admit_bytes(
            &self.db,
            room,
            spec,
            record_bytes(spec) + payload_bytes as u64 + definition_bytes + delivery_bytes,
        )
    }

    /// Takes the space for a new task with an inline payload from `room`.
    ///
    /// # Errors
    /// The queue, the quota or the log is full.
    pub fn admit(&self, room: &mut u64, spec: &TaskSpec) -> Result<(), ApiError> {
        self.check_room(spec).and_then(|()| self.admit_beyond_quota(room, spec))
    }

    /// Like [`admit`](Self::admit), for a task that a client requests, which yields to accepted work.
    pub fn admit_request(&self, room: &mut u64, spec: &TaskSpec) -> Result<(), ApiError> {
        self.start_conditions.check_unreserved(&spec.kind)?;
        if self.log_space.is_disk_full() { Err(self.log_space.full_error()) } else { self.admit(room, spec) }
    }

    /// Like [`admit`](Self::admit), but ignores the quota.
    pub fn admit_beyond_quota(&self, room: &mut u64, spec: &TaskSpec) -> Result<(), ApiError> {
        self.check_queue(spec, 1)?;
        *room =
            self.room_after(*room, spec, spec.payload.len()).ok_or_else(|| self.log_space.full_error())?;
        Ok(())
    }
}

/// Rejects a task whose options are each within their limits, but too large together.
pub fn check_record_size(spec: &TaskSpec, payload_bytes: usize) -> Result<(), ApiError> {
    let labels: usize = spec.labels.iter().map(|(key, value)| key.len() + value.len()).sum();
    let bytes = rules_bytes(spec) + labels + payload_bytes;
    if bytes <= SPEC_BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "the task's options are too large ({bytes} bytes, maximum {SPEC_BYTES_MAX}): use fewer or shorter labels and conditions"
    );
    Err(ApiError::new(ApiErrorKind::Invalid, message))
}
