//! The results of finished tasks, for waiting clients and for dependents.

use std::borrow::Cow;
use std::time::Duration;

use coord::log::BodyRef;
use jobs::UnusableResult;
use placement::Now;
use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind};
use proto::level::Feature;
use proto::operate::Annotation;
use proto::runner::TAIL_BYTES_MAX;
use proto::schedule::Origin;
use proto::task::{AttemptEnd, TaskState, TaskView};
use proto::worker::{RESULT_BYTES_MAX, ResultAccess, TaskError, TaskResult, Unavailable, WaitResponse};
use proto::workflow::Decision;
use task_store::{DECISION_ENTRY, Database, INPUT_BYTES, Owner, Returned, Task, TaskEvent};

use super::Engine;
use super::operations::stamp;
use crate::describe::error_message;
use crate::incomplete::{InView, Incomplete};

/// Size of a response from which no further result is added, in bytes.
const RESPONSE_BYTES_MAX: usize = 2 * 1024 * 1024;

/// The name of a failed task's entry that contains the end of its output.
pub(crate) const TAIL: &str = "tail";

/// A task's result, with its size in bytes and its location if it is stored separately.
pub(super) struct Found {
    pub(super) result: TaskResult,
    pub(super) body: Option<BodyRef>,
    pub(super) bytes: usize,
}

impl Engine {
    /// Returns the results of those tasks that have finished, and the IDs that are unknown.
    pub fn results(
        &self,
        ids: impl IntoIterator<Item = TaskId>,
        access: &ResultAccess,
    ) -> Incomplete<WaitResponse, usize> {
        let (mut results, mut bytes) = (Incomplete::<WaitResponse, usize>::default(), 0);
        for id in ids {
            match self.db.state_of(id) {
                None => results.response.unknown.push(id),
                Some(state) if state.is_final() && bytes < RESPONSE_BYTES_MAX => {
                    let found = self.result_of(id, access);
                    bytes += found.bytes;
                    results.bodies.extend(found.body.map(|body| (results.response.tasks.len(), body)));
                    results.response.tasks.push(found.result);
                }
                Some(_) => {}
            }
        }
        results
    }

    /// Returns the state of a task, with its result or error if it has finished.
    pub(super) fn result_of(&self, id: TaskId, access: &ResultAccess) -> Found {
        // Only a dependency can be unknown here, and it has met its condition.
        let state = self.db.state_of(id).unwrap_or(TaskState::Succeeded);
        let mut result = TaskResult { id, state, result: None, error: None, unavailable: None };
        let mut body = None;
        match self.db.get(id) {
            None => result.unavailable = Some(Unavailable::Expired),
            Some(task) if !may_read(access, task) => result.unavailable = Some(Unavailable::Forbidden),
            Some(task) => match task.returned.as_deref() {
                _ if !state.is_final() => {}
                _ if state != TaskState::Succeeded => result.error = Some(self.root_error(task, access)),
                Some(Returned::Result(text)) => result.result = Some(task.text_for_sdk(text.to_string())),
                Some(Returned::Body(stored)) => body = Some(stored.clone()),
                Some(Returned::Entry) => result.result = self.step_result(id).ok().flatten(),
                Some(Returned::Discarded) => result.unavailable = Some(Unavailable::Expired),
                Some(Returned::Error(_) | Returned::Decision(_)) | None => {}
            },
        }
        let bytes = result_bytes(&result) + body.as_ref().map_or(0, |body| body.bytes() as usize);
        Found { result, body, bytes }
    }

    /// Returns the error of an unsuccessful task. If a failed dependency has cancelled the task, that is the dependency's error.
    fn root_error(&self, task: &Task, access: &ResultAccess) -> TaskError {
        let is_visible = |cause: &&Task| cause.spec.owner == task.spec.owner && may_read(access, cause);
        let cause = self.db.root_cause(task).filter(is_visible).filter(|cause| cause.state().is_failure());
        let Some(cause) = cause else { return error_of(task) };
        let mut error = error_of(cause);
        error.message = format!("dependency {} failed: {}", cause.id(), error.message);
        error
    }

    /// Returns the error of an unsuccessful task as its owner receives it.
    pub fn failure_of(&self, task: &Task) -> TaskError {
        self.root_error(task, &ResultAccess::All)
    }

    /// Returns the error of an unsuccessful step.
    pub fn error_of_step(&self, id: TaskId) -> Option<TaskError> {
        self.db.get(id).map(error_of)
    }

    /// Returns a task as `task show` displays it, including a large payload or result.
    ///
    /// # Errors
    /// No task or several tasks match `prefix`.
    pub fn show(&self, prefix: &str) -> Result<Incomplete<TaskView, InView>, ApiError> {
        self.db.find(prefix).map(|task| self.full_view(task))
    }

    /// Returns a task with its payload and result.
    pub fn full_view(&self, task: &Task) -> Incomplete<TaskView, InView> {
        let payload = task.body.clone().map(|body| (InView::Payload, body));
        let result = task.result_body().map(|body| (InView::Result, body.clone()));
        let mut response = task.view(true);
        if task.entry_payload_bytes > 0 {
            response.spec.payload = self.payload_of(task).0.into_bytes();
        }
        if task.returned.as_deref() == Some(&Returned::Entry) {
            response.result = self.step_result(task.id()).ok().flatten();
        }
        Incomplete { response, bodies: payload.into_iter().chain(result).collect() }
    }

    /// Returns the result of a successful step or run.
    ///
    /// # Errors
    /// The result was not stored.
    pub fn step_result(&self, id: TaskId) -> Result<Option<String>, UnusableResult> {
        match self.db.get(id).and_then(|task| task.returned.as_deref()) {
            Some(Returned::Result(text)) => Ok(Some(text.to_string())),
            Some(Returned::Entry) => Ok(self.db.entry(Owner::Task(id), Returned::RESULT_ENTRY)),
            Some(Returned::Discarded | Returned::Body(_)) => Err(UnusableResult::Discarded),
            Some(Returned::Error(_) | Returned::Decision(_)) | None => Ok(None),
        }
    }

    /// Stores a result in the task's record or in an entry. It is committed with the task's success. `None` is a result that is not available.
    pub(super) fn store_result(&mut self, id: TaskId, result: Option<String>) {
        let result = result.filter(|text| text.len() <= RESULT_BYTES_MAX);
        let returned = match result.filter(|text| self.log_space.admit_result_bytes(&self.db, id, text.len()))
        {
            None => Returned::Discarded,
            Some(text) if self.settings.is_inline(text.as_bytes()) => Returned::Result(text.into()),
            Some(text) => {
                self.db.put_entry(Owner::Task(id), Returned::RESULT_ENTRY, &text);
                Returned::Entry
            }
        };
        self.db.note_returned(id, Some(returned));
    }

    /// Returns the record of a decision, after storing a large one in an entry. A full log does not prevent this, because the
    /// workflow could not finish otherwise.
    pub(super) fn store_decision(&mut self, id: TaskId, decision: Decision) -> Returned {
        if Database::entry_bytes(&decision) <= self.settings.payload_inline_max as u64 {
            return Returned::Decision(Box::new(decision));
        }
        self.db.put_entry(Owner::Task(id), DECISION_ENTRY, &decision);
        Returned::Entry
    }

    /// Returns the result of a successful decision.
    pub fn decision_of<'a>(&self, task: &'a Task) -> Option<Cow<'a, Decision>> {
        match task.returned.as_deref()? {
            Returned::Decision(decision) => Some(Cow::Borrowed(decision)),
            _ => self.db.entry(Owner::Task(task.id()), DECISION_ENTRY).map(Cow::Owned),
        }
    }

    /// Handles the output tail of the attempt that has just finished a task.
    pub(super) fn store_tail(&mut self, id: TaskId, tail: &str) {
        let tail = &tail[tail.ceil_char_boundary(tail.len().saturating_sub(TAIL_BYTES_MAX))..];
        // A step is cancelled when its run times out, and its output then explains that.
        let is_step = self.db.get(id).is_some_and(|task| task.step_of().is_some() && task.state().is_final());
        let stores_tails = self.has_feature(Feature::OutputTails);
        match self.db.state_of(id) {
            Some(TaskState::Succeeded) => self.db.publish(TaskEvent::Output(id, tail.to_owned())),
            Some(state)
                if (state.is_failure() || is_step)
                    && stores_tails
                    && self.log_space.admit_result_bytes(&self.db, id, tail.len()) =>
            {
                self.db.put_entry(Owner::Task(id), TAIL, tail);
            }
            _ => {}
        }
    }

    /// Records that a task's failure needs no further attention. The first acknowledgment remains until the task is retried.
    ///
    /// # Errors
    /// The task does not exist or has not finished unsuccessfully, or the cluster's level is too low.
    pub fn acknowledge(
        &mut self,
        now: Now,
        prefix: &str,
        annotation: Annotation,
    ) -> Result<TaskView, ApiError> {
        self.require(Feature::Notifications)?;
        let (task, annotation) = (self.db.find(prefix)?, stamp(now, annotation)?);
        let id = task.id();
        if !task.can_be_retried() {
            let message = format!(
                "cannot acknowledge task {id} in state {}: it has not finished unsuccessfully",
                task.state()
            );
            return Err(ApiError::new(ApiErrorKind::Conflict, message));
        }
        if task.acknowledged.is_none() {
            self.set_acknowledged(id, annotation);
        }
        self.view(id)
    }

    /// Records the acknowledgment of a failure without further checks.
    pub fn set_acknowledged(&mut self, id: TaskId, annotation: Annotation) {
        self.db.change(id, |task| task.acknowledged = Some(Box::new(annotation)));
    }

    /// Protects a task from purging for `span`.
    pub fn hold(&mut self, id: TaskId, span: Duration) {
        self.db.hold(id, span);
    }

    /// Returns the stored end of a failed task's output.
    pub fn output_tail(&self, id: TaskId) -> Option<String> {
        self.db.entry(Owner::Task(id), TAIL)
    }

    /// Returns the schedule and the tick that created a task or its run.
    pub fn origin_of<'a>(&'a self, task: &'a Task) -> Option<&'a Origin> {
        self.db.run_of(task).unwrap_or(task).spec.origin.as_deref()
    }
}

/// Returns the size of a result in a response, in bytes.
pub(crate) fn result_bytes(result: &TaskResult) -> usize {
    let error =
        result.error.as_ref().map_or(0, |it| it.message.len() + it.traceback.as_ref().map_or(0, String::len));
    INPUT_BYTES + result.result.as_ref().map_or(0, String::len) + error
}

fn may_read(access: &ResultAccess, task: &Task) -> bool {
    match access {
        ResultAccess::All => true,
        ResultAccess::Owner(owner) => task.spec.owner.as_ref() == Some(owner),
        ResultAccess::None => false,
    }
}

/// Returns the handler's error if that caused the task to fail, and otherwise a description of the cause.
fn error_of(task: &Task) -> TaskError {
    let last = task.attempts.last().and_then(|attempt| attempt.end.as_ref());
    let is_raised = task.state().is_failure()
        && task.note.is_none()
        && matches!(last, Some(AttemptEnd::Failed { .. } | AttemptEnd::Refused { .. }));
    let is_timeout = task.state() == TaskState::TimedOut
        && task.note.is_none()
        && matches!(last, Some(AttemptEnd::TimedOut | AttemptEnd::NoProgress { .. }));
    let mut error = TaskError::default();
    match task.returned.as_deref() {
        Some(Returned::Error(stored)) if is_raised || task.run.is_some() => error.clone_from(stored),
        Some(Returned::Error(stored)) if is_timeout => {
            (error.message, error.traceback) = (error_message(task), stored.traceback.clone());
        }
        _ => error.message = error_message(task),
    }
    error.log = None;
    error
}
