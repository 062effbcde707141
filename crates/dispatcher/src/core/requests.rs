//! Requests of clients: submit, cancel, and find output.

use std::collections::BTreeMap;
use std::time::Duration;

use coord::log::BodyRef;
use proto::api::{ApiError, ApiErrorKind, Submission, Submitted};
use proto::task::{TaskSpec, TaskState, TaskView, check_keys, check_run_options};
use proto::{AttemptId, NodeId, TaskId, job, level};
use task_store::{FRESH, READER, Task, WAITER, hook_task, rules_bytes};

use super::Core;
use super::unique::record_growth;
use crate::attempt::{Sent, attempt_id};
use crate::effect::{Effect, Now};
use crate::metrics::Refusal;
use crate::users;

/// Node from which the output of an attempt can be read.
#[derive(Debug)]
pub(crate) struct Located {
    pub(crate) node: NodeId,
    pub(crate) address: String,
    pub(crate) attempt: AttemptId,
}

/// Upper bound on the options and the inline payload of a task, in bytes. With its attempts, the record must fit into a log segment of
/// 64 KiB, or the leader could not write it.
const SPEC_BYTES_MAX: usize = 40 * 1024;

/// Rejects a task whose options are each within their limits, but too large together.
pub(super) fn check_record_size(spec: &TaskSpec, payload_bytes: usize) -> Result<(), ApiError> {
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

/// Returns the error for a submission when the task log has no room left.
pub(super) fn full() -> ApiError {
    ApiError::new(
        ApiErrorKind::Full,
        "the task log budget is exhausted; nothing was queued. Wait for tasks to finish, cancel some, \
         or raise tasks.log_bytes_budget, then try again",
    )
}

impl Core {
    /// Returns true if the payload is so large that it has to be stored separately before [`submit`](Self::submit).
    pub(crate) fn needs_body(&self, submission: &Submission) -> bool {
        submission.spec.payload.len() > self.settings.payload_inline_max
            && !job::is_run(&submission.spec)
            && self.examine(submission).is_none()
    }

    /// Returns the answer to a submission that cannot be accepted or was accepted before. None if a new task has to be
    /// created, or the submission has to be merged into a waiting one.
    fn examine(&self, submission: &Submission) -> Option<Submitted> {
        if let Some(state) = self.db.state_of(submission.id) {
            return Some(Submitted::Existing { id: submission.id, state });
        }
        let spec = &submission.spec;
        let refuse = |kind, message: String| Some(Submitted::Refused(ApiError::new(kind, message)));
        if spec.idempotency_key.as_deref() == Some("") {
            return refuse(ApiErrorKind::Invalid, TaskSpec::EMPTY_KEY.to_owned());
        }
        let retention = &self.settings.retention;
        let known = spec.idempotency_key.as_deref().and_then(|key| self.db.by_key(key, retention));
        if let Some((id, state)) = known {
            return Some(Submitted::Existing { id, state });
        }
        if let Err(error) = spec.check() {
            return refuse(ApiErrorKind::Invalid, error.to_string());
        }
        let imitates_hook = proto::hook::key(spec).is_some_and(|key| hook_task(key) == submission.id);
        if imitates_hook || self.db.is_reserved(submission.id) {
            return refuse(ApiErrorKind::Invalid, "the task ID is reserved; use a random ID".to_owned());
        }
        if spec.origin.is_some() {
            return refuse(
                ApiErrorKind::Invalid,
                "origin can be set only on tasks created by a schedule".to_owned(),
            );
        }
        if let Err(error) = self.check_runnable(spec).and_then(|()| self.resolve_job(spec)) {
            return Some(Submitted::Refused(error));
        }
        let room = || match self.db.waiting_duplicate(spec) {
            Some(waiting) => self.check_merge(waiting, spec),
            None => self.check_room(spec),
        };
        self.check_hook(spec)
            .and_then(|()| self.check_abilities(spec))
            .and_then(|()| room())
            .err()
            .map(Submitted::Refused)
    }

    /// Checks whether a node or a worker could run the task. A worker task is accepted while no worker is connected.
    ///
    /// # Errors
    /// The queue keys or the options of runs are invalid. See also [`check_kind`](Self::check_kind) and [`check_worker_task`](Self::check_worker_task).
    pub(super) fn check_runnable(&self, spec: &TaskSpec) -> Result<(), ApiError> {
        self.check_level(spec)?;
        let inline_max =
            if job::is_run(spec) { job::PAYLOAD_BYTES_MAX } else { self.settings.payload_inline_max };
        check_record_size(spec, spec.payload.len().min(inline_max))?;
        let checked = check_keys(spec.rules()).and_then(|()| check_run_options(spec, false));
        checked.map_err(|message| ApiError::new(ApiErrorKind::Invalid, message))?;
        self.check_tolerance(spec)?;
        if spec.rules().job.is_some() { Ok(()) } else { self.check_kind_of(spec) }
    }

    /// Checks whether a node or a worker could run a task of this kind.
    pub(super) fn check_kind_of(&self, spec: &TaskSpec) -> Result<(), ApiError> {
        if spec.rules().worker {
            return self.check_worker_task(spec);
        }
        self.check_kind(&spec.kind).map_err(|message| ApiError::new(ApiErrorKind::Invalid, message))
    }

    /// Checks that no member that may become leader would drop an option of the task.
    ///
    /// # Errors
    /// The cluster's feature level is too low.
    pub(super) fn check_level(&self, spec: &TaskSpec) -> Result<(), ApiError> {
        level::of_task(spec).map_or(Ok(()), |(level, what)| self.require(level, what))
    }

    /// Checks whether any node runs tasks of this kind. If that is not certain, the kind is accepted.
    ///
    /// # Errors
    /// The kind is malformed, or no node runs it.
    pub(super) fn check_kind(&self, kind: &str) -> Result<(), String> {
        if !kind.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b)) {
            return Err(format!("invalid kind {kind:?}: use only letters, digits, '.', '_' and '-'"));
        }
        let Some(kinds) = self.fleet.kinds_without(kind) else { return Ok(()) };
        let kinds = if kinds.is_empty() { "none".to_owned() } else { kinds.join(", ") };
        Err(format!(
            "no node runs tasks of kind {kind:?} (available kinds: {kinds}). Use an available kind, \
             add --worker if a worker runs it, or enable this kind in a node configuration file and restart that node"
        ))
    }

    /// Checks whether the queue is full, and whether the quota of the task's kind allows it to wait.
    ///
    /// # Errors
    /// The queue is full, or the quota is used up.
    pub(super) fn check_room(&self, spec: &TaskSpec) -> Result<(), ApiError> {
        self.check_queue(spec, 1)?;
        self.check_quota(&spec.kind, spec.payload.len() as u64)
    }

    /// Creates a task for each submission, or refuses it. Large payloads have already been stored separately. `room` is the
    /// number of bytes that new tasks may still occupy in the log, and is reduced accordingly.
    pub(crate) fn submit(
        &mut self,
        now: Now,
        submissions: Vec<(Submission, Option<BodyRef>)>,
        room: &mut u64,
    ) -> Vec<Submitted> {
        // Submitted ids of tasks that exist under another id, by their keys. Dependencies on them are redirected.
        let mut known: BTreeMap<TaskId, TaskId> = BTreeMap::new();
        let mut answers = Vec::with_capacity(submissions.len());
        for (mut submission, body) in submissions {
            let asked = submission.id;
            for dependency in submission.spec.rules.iter_mut().flat_map(|rules| &mut rules.after) {
                dependency.task = known.get(&dependency.task).copied().unwrap_or(dependency.task);
            }
            let answer = self.submit_one(now, submission, body, room);
            if let Submitted::Existing { id, .. } = answer
                && id != asked
            {
                known.insert(asked, id);
            }
            answers.push(answer);
        }
        answers
    }

    /// Returns the error for a submission when the task log has no room left.
    pub(crate) fn log_is_full(&self) -> ApiError {
        let keys = self
            .measured
            .and_then(|(log, _)| Some((proto::status::dominant_key_bytes(&log)?, log.budget_bytes)));
        let Some((key_bytes, budget_bytes)) = keys else { return full() };
        let message = format!(
            "the task log budget is exhausted by idempotency keys of finished tasks ({} of {} bytes); \
             nothing was queued. Raise tasks.log_bytes_budget, or lower tasks.idempotency_count or \
             tasks.idempotency_retention",
            text::count(key_bytes),
            text::count(budget_bytes)
        );
        ApiError::new(ApiErrorKind::Full, message)
    }

    /// Returns the reason why a task was just refused.
    fn refusal(&self, error: &ApiError, spec: &TaskSpec) -> Refusal {
        match error.kind {
            ApiErrorKind::Full if self.check_queue(spec, 1).is_err() => Refusal::Queue,
            ApiErrorKind::Full if self.check_quota(&spec.kind, spec.payload.len() as u64).is_err() => {
                Refusal::Quota
            }
            ApiErrorKind::Full => Refusal::Log,
            _ => Refusal::Invalid,
        }
    }

    fn submit_one(
        &mut self,
        now: Now,
        submission: Submission,
        body: Option<BodyRef>,
        room: &mut u64,
    ) -> Submitted {
        let answer = self.examine(&submission).or_else(|| {
            let spec = &submission.spec;
            if let Some(unknown) = self.unknown_dependency(&spec.rules().after) {
                let message = format!(
                    "dependency {unknown} not found; submit it first, or earlier in the same request"
                );
                return Some(Submitted::Refused(ApiError::new(ApiErrorKind::Invalid, message)));
            }
            let inline = if body.is_some() { 0 } else { spec.payload.len() };
            let left = match self.db.waiting_duplicate(spec) {
                Some(waiting) => self.admit_bytes(*room, spec, record_growth(waiting, spec, body.is_some())),
                None => self.room_after(*room, spec, inline),
            };
            match left {
                Some(left) => {
                    *room = left;
                    None
                }
                None => Some(Submitted::Refused(self.log_is_full())),
            }
        });
        if let Some(answer) = answer {
            match &answer {
                Submitted::Refused(error) => {
                    self.settings.metrics.refused(self.refusal(error, &submission.spec), 1)
                }
                // The client may wait for the task next.
                Submitted::Existing { id, .. } => self.db.hold(*id, FRESH),
                Submitted::Accepted { .. } => {}
            }
            self.effects.extend(body.map(Effect::DeleteBody));
            return answer;
        }
        let Submission { id, spec } = submission;
        if let Some(waiting) = self.db.waiting_duplicate(&spec) {
            return self.merge(now, waiting.id(), spec, body);
        }
        self.create(now, id, spec, body);
        Submitted::Accepted { id }
    }

    /// Creates a task without further checks. It then waits for its start time, for other tasks or for a slot. `body` is the
    /// place of the payload if that has been stored separately.
    pub(super) fn create(&mut self, now: Now, id: TaskId, mut spec: TaskSpec, body: Option<BodyRef>) {
        users::take_out(&mut spec);
        self.limit_tolerance(&mut spec);
        if body.is_some() {
            self.keep_for_hook(id, &spec);
            spec.payload = Vec::new();
        }
        if spec.name.is_none() {
            spec.name = spec.rules().job.as_ref().map(ToString::to_string);
        }
        let (runs_job, is_scheduled) = (spec.rules().job.is_some(), spec.origin.is_some());
        let mut task = Task::new(id, spec, body, now.wall_ms);
        let standing = self.standing(now, task.start_ms(), &task.spec.rules().after);
        (task.state, task.not_before_ms) = (standing.state, standing.not_before_ms);
        (task.waits_for, task.note) = (standing.waits_for, standing.note);
        if task.state.is_final() {
            task.finished_ms = Some(now.wall_ms);
        }
        self.db.insert(task);
        if runs_job {
            // If the job of a schedule no longer exists, the run fails when it tries to start.
            let _ = self.copy_definition(id);
        }
        if is_scheduled {
            self.watch_start(id, 0);
        }
        self.await_start(now, id);
    }

    /// Cancels a task. If it runs, its attempt is ended first. If its node has been lost with processes that it had no permission
    /// to end, cancelling the task again declares these processes gone.
    pub(crate) fn cancel(&mut self, now: Now, prefix: &str) -> Result<TaskView, ApiError> {
        let id = self.db.find(prefix)?.id();
        self.cancel_task(now, id)?;
        self.view(id)
    }

    /// Cancels the task with this id; see [`cancel`](Self::cancel).
    pub(super) fn cancel_task(&mut self, now: Now, id: TaskId) -> Result<(), ApiError> {
        let task = self.task(id)?;
        let (state, attempt) = (task.state, attempt_id(id, task.attempt_count));
        match state {
            TaskState::Scheduled | TaskState::Blocked | TaskState::Queued | TaskState::Retrying => {
                self.stop_waiting(id);
                self.db.change(id, |task| task.finish(TaskState::Cancelled, now.wall_ms));
            }
            TaskState::Running if task.run.is_some() => self.stop_run(now, id, false),
            TaskState::Running => {
                self.db.change(id, |task| task.state = TaskState::Cancelling);
                self.effects.push(Effect::Cancel(attempt));
            }
            TaskState::Cancelling => self.abandon_confirmed(now, attempt),
            TaskState::Cancelled => {}
            _ => {
                return Err(ApiError::new(
                    ApiErrorKind::Conflict,
                    format!("task {id} has already finished (state: {state})"),
                ));
            }
        }
        Ok(())
    }

    pub(super) fn view(&self, id: TaskId) -> Result<TaskView, ApiError> {
        self.task(id).map(|task| task.view(true))
    }

    pub(super) fn task(&self, id: TaskId) -> Result<&Task, ApiError> {
        let missing = || ApiError::new(ApiErrorKind::NotFound, format!("task {id} not found"));
        self.db.get(id).ok_or_else(missing)
    }

    /// Retains a task for a client that waits for it for up to `timeout`, and may then call again.
    pub(crate) fn hold_for_waiter(&mut self, id: TaskId, timeout: Duration) {
        self.db.hold(id, timeout + WAITER);
    }

    /// Returns the node that has the output of an attempt. Number 0 stands for the newest attempt. The task is retained for a
    /// while, so that the caller can read on.
    ///
    /// # Errors
    /// The task or the attempt does not exist, or its node is not known.
    pub(crate) fn locate(&mut self, prefix: &str, number: u32) -> Result<Located, ApiError> {
        let id = self.db.find(prefix)?.id();
        self.db.hold(id, READER);
        let task = self.task(id)?;
        let number = if number == 0 { task.attempt_count } else { number };
        let missing = |message| Err(ApiError::new(ApiErrorKind::NotFound, message));
        if task.run.is_some() {
            return missing(format!(
                "task {id} is a run, whose steps have their own output; see taskd job status {id}"
            ));
        }
        if task.is_for_worker() {
            return missing(format!(
                "task {id} runs on a worker, which keeps its own logs; see its result or its last error with taskd task logs {id}"
            ));
        }
        if task.attempt_count == 0 {
            return missing(format!(
                "task {} has no attempts yet; see taskd task why {}",
                task.id(),
                task.id()
            ));
        }
        let Some(attempt) = task.attempt(number) else {
            return missing(format!(
                "task {} has no record of attempt {number}; the latest attempt is {}",
                task.id(),
                task.attempt_count
            ));
        };
        // The node may have output under this id from an earlier task.
        let sent = self.attempts.get(attempt_id(id, number)).map(|open| open.sent);
        if matches!(sent, Some(Sent::Unsent | Sent::InFlight)) || task.never_started(number) {
            return missing(format!("attempt {number} of task {id} has not started, so it has no output"));
        }
        match self.fleet.get(&attempt.node).filter(|runner| !runner.address.is_empty()) {
            Some(runner) => Ok(Located {
                node: attempt.node.clone(),
                address: runner.address.clone(),
                attempt: attempt_id(task.id(), number),
            }),
            None => missing(format!(
                "the output of attempt {number} is on node {}, which is not currently a cluster member",
                attempt.node
            )),
        }
    }
}
