//! The errors of clients and workers.

use std::fmt::Display;

use client::{CallError, SubmitError};
use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind};
use proto::task::TaskState;
use proto::worker::{TaskError, TaskResult};

/// The error returned by a client or a worker.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    kind: ErrorKind,
    message: String,
    failed_task: Option<Box<FailedTask>>,
}

/// The category of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// A setting or a request is invalid, or a value cannot be converted to or from JSON.
    Invalid,
    /// The access rules do not permit the request.
    Forbidden,
    /// The task does not exist, or its result is no longer stored.
    NotFound,
    /// The state of the task or the cluster does not allow the request.
    Conflict,
    /// The request was not executed, because the cluster is unreachable, has no leader or is full.
    Unavailable,
    /// No response arrived, so the request may have been executed. An
    /// [idempotency key](client::Task::idempotency_key) makes it safe to repeat a submission.
    Unconfirmed,
    /// The task finished unsuccessfully. See [`Error::failed_task`].
    TaskFailed,
    /// The worker stopped without reporting all attempts. Their tasks continue after its lease has expired.
    Abandoned,
}

/// A task that has finished unsuccessfully.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailedTask {
    /// The ID of the task.
    pub id: TaskId,
    /// The final state, such as `Failed`, `Dead` or `Cancelled`.
    pub state: TaskState,
    /// The type of the handler's error. Empty if it is unknown.
    pub error_type: String,
    /// The error message, up to 512 bytes.
    pub message: String,
    /// The stack trace, or the `Debug` form of a Rust error, up to 4 KiB.
    pub traceback: Option<String>,
}

impl FailedTask {
    pub(crate) fn new(task: TaskResult) -> Self {
        let TaskError { type_name, message, traceback, .. } = task.error.unwrap_or_default();
        Self { id: task.id, state: task.state, error_type: type_name, message, traceback }
    }
}

impl Error {
    /// Returns the category of the error.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns the state and the error of the task, if the kind is [`ErrorKind::TaskFailed`].
    pub fn failed_task(&self) -> Option<&FailedTask> {
        self.failed_task.as_deref()
    }

    pub(crate) fn new(kind: ErrorKind, message: impl Display) -> Self {
        Self { kind, message: message.to_string(), failed_task: None }
    }

    pub(crate) fn invalid(message: impl Display) -> Self {
        Self::new(ErrorKind::Invalid, message)
    }

    pub(crate) fn is_transient(&self) -> bool {
        matches!(self.kind, ErrorKind::Unavailable | ErrorKind::Unconfirmed)
    }

    pub(crate) fn of_task(task: FailedTask) -> Self {
        let summary = format!("task {} finished in state {}", task.id, task.state);
        let mut parts = vec![summary.as_str(), &task.error_type, &task.message];
        parts.retain(|part| !part.is_empty());
        Self { kind: ErrorKind::TaskFailed, message: parts.join(": "), failed_task: Some(Box::new(task)) }
    }

    pub(crate) fn of_call(error: CallError) -> Self {
        match error {
            CallError::Api(error) => Self::of_response(error),
            CallError::NoAnswer { .. } => Self::new(ErrorKind::Unconfirmed, error),
            CallError::Unreachable(_) => Self::new(ErrorKind::Unavailable, cause_of(&error)),
        }
    }

    /// Returns the error for a large result of `task` that cannot be downloaded.
    pub(crate) fn of_download(task: TaskId, error: CallError) -> Self {
        let message =
            format!("task {task} succeeded, but its result cannot be downloaded: {}", cause_of(&error));
        let kind = if client::values::is_temporary(&error) {
            ErrorKind::Unavailable
        } else {
            Self::of_call(error).kind
        };
        Self::new(kind, message)
    }

    pub(crate) fn of_submission(error: SubmitError) -> Self {
        match error {
            SubmitError::Refused(error) | SubmitError::Unknown(error) => Self::of_response(error),
            SubmitError::Call(error) => Self::of_call(error),
        }
    }

    pub(crate) fn of_response(error: ApiError) -> Self {
        let kind = match error.kind {
            _ if error.is_forbidden() => ErrorKind::Forbidden,
            ApiErrorKind::Invalid | ApiErrorKind::Ambiguous => ErrorKind::Invalid,
            ApiErrorKind::NotFound => ErrorKind::NotFound,
            ApiErrorKind::Conflict => ErrorKind::Conflict,
            ApiErrorKind::Full | ApiErrorKind::NoLeader => ErrorKind::Unavailable,
            ApiErrorKind::Unknown | ApiErrorKind::Internal => ErrorKind::Unconfirmed,
        };
        Self::new(kind, error.message)
    }
}

/// Returns the message of a failed call.
pub(crate) fn cause_of(error: &CallError) -> String {
    match error {
        // Its own message refers to a flag of the CLI.
        CallError::Unreachable(error) => {
            let causes: Vec<_> = error.failures.iter().map(|failure| text::with_causes(failure)).collect();
            format!("no taskd node is available: {}", causes.join("; "))
        }
        CallError::Api(_) | CallError::NoAnswer { .. } => error.to_string(),
    }
}
