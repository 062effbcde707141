//! The results of finished tasks, for waiting clients and for dependents.

use coord::log::BodyRef;
use proto::TaskId;
use proto::api::ApiError;
use proto::task::{AttemptEnd, TaskState, TaskView};
use proto::worker::{ResultAccess, TaskError, TaskResult, Unavailable, WaitResponse};
use task_store::{Returned, Task};

use crate::bodies::{InView, Incomplete};
use crate::core::Core;
use crate::outcome::why_ended;

/// Size of a response from which no further result is added, in bytes.
const RESPONSE_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Size of a [`TaskResult`] without its result or error, in bytes.
const RESULT_BYTES: usize = 100;

/// A task's result, with its size in bytes and its location if it is stored separately.
pub(super) struct Found {
    pub(super) result: TaskResult,
    pub(super) body: Option<BodyRef>,
    pub(super) bytes: usize,
}

impl Core {
    /// Returns the results of those tasks that have finished, and the IDs that are unknown.
    pub(crate) fn results(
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
                Some(Returned::Result(text)) => result.result = Some(text.to_string()),
                Some(Returned::Body(stored)) => body = Some(stored.clone()),
                Some(Returned::Entry) => result.result = self.step_result(id).ok().flatten(),
                Some(Returned::Discarded) => result.unavailable = Some(Unavailable::Expired),
                Some(Returned::Error(_)) | None => {}
            },
        }
        let bytes = result_bytes(&result) + body.as_ref().map_or(0, |body| body.bytes() as usize);
        Found { result, body, bytes }
    }

    /// Returns the error of an unsuccessful task. If a failed dependency has cancelled the task, that is the dependency's error.
    fn root_error(&self, task: &Task, access: &ResultAccess) -> TaskError {
        let is_visible = |cause: &&Task| cause.spec.owner == task.spec.owner && may_read(access, cause);
        let cause = self.failed_first(task).filter(is_visible).filter(|cause| cause.state.is_failure());
        let Some(cause) = cause else { return error_of(task) };
        let mut error = error_of(cause);
        error.message = format!("dependency {} failed: {}", cause.id(), error.message);
        error
    }

    /// Returns the error of an unsuccessful task as its owner receives it.
    pub(in crate::core) fn failure_of(&self, task: &Task) -> TaskError {
        self.root_error(task, &ResultAccess::All)
    }

    /// Returns the error of an unsuccessful step.
    pub(in crate::core) fn error_of_step(&self, id: TaskId) -> Option<TaskError> {
        self.db.get(id).map(error_of)
    }

    /// Returns a task as `task show` displays it, including a large payload or result.
    ///
    /// # Errors
    /// No task or several tasks match `prefix`.
    pub(crate) fn show(&self, prefix: &str) -> Result<Incomplete<TaskView, InView>, ApiError> {
        self.db.find(prefix).map(|task| self.full_view(task))
    }

    /// Returns a task with its payload and result.
    pub(in crate::core) fn full_view(&self, task: &Task) -> Incomplete<TaskView, InView> {
        let payload = task.body.clone().map(|body| (InView::Payload, body));
        let result = task.result_body().map(|body| (InView::Result, body.clone()));
        let mut response = task.view(true);
        if task.returned.as_deref() == Some(&Returned::Entry) {
            response.result = self.step_result(task.id()).ok().flatten();
        }
        Incomplete { response, bodies: payload.into_iter().chain(result).collect() }
    }
}

/// Returns the size of a result in a response, in bytes.
pub(super) fn result_bytes(result: &TaskResult) -> usize {
    let error =
        result.error.as_ref().map_or(0, |it| it.message.len() + it.traceback.as_ref().map_or(0, String::len));
    RESULT_BYTES + result.result.as_ref().map_or(0, String::len) + error
}

fn may_read(access: &ResultAccess, task: &Task) -> bool {
    match access {
        ResultAccess::All => true,
        ResultAccess::Owner(owner) => task.spec.owner.as_ref() == Some(owner),
        ResultAccess::None => false,
    }
}

/// Returns the handler's error if that ended the task, and otherwise a description of the cause.
fn error_of(task: &Task) -> TaskError {
    let last = task.attempts.last().and_then(|attempt| attempt.end.as_ref());
    let is_raised = task.state.is_failure()
        && task.note.is_none()
        && matches!(last, Some(AttemptEnd::Failed { .. } | AttemptEnd::Refused { .. }));
    let is_timeout = task.state == TaskState::TimedOut
        && task.note.is_none()
        && matches!(last, Some(AttemptEnd::TimedOut | AttemptEnd::NoProgress { .. }));
    let mut error = TaskError::default();
    match task.returned.as_deref() {
        Some(Returned::Error(stored)) if is_raised => error.clone_from(stored),
        Some(Returned::Error(stored)) if is_timeout => {
            (error.message, error.traceback) = (why_ended(task).0, stored.traceback.clone());
        }
        _ => error.message = why_ended(task).0,
    }
    error.log = None;
    error
}
