//! Errors of task handlers.

use std::fmt;

/// The error of a failed attempt: a human-readable message, and whether the task can be retried.
///
/// Any [`std::error::Error`] converts into a retryable `TaskError`, so `?` works. To make this conversion possible, `TaskError`
/// does not implement that trait itself.
#[derive(Clone, Debug, PartialEq, Eq, displaydoc::Display)]
#[displaydoc("{message}")]
pub struct TaskError {
    message: String,
    permanent: bool,
}

impl TaskError {
    /// Creates a retryable error, for a transient failure such as an unreachable host.
    pub fn retryable(what: impl fmt::Display) -> Self {
        Self { message: what.to_string(), permanent: false }
    }

    /// Creates a permanent error. The task fails immediately, even if it has retries left.
    pub fn permanent(what: impl fmt::Display) -> Self {
        Self { message: what.to_string(), permanent: true }
    }

    /// Returns `true` if the error is permanent.
    pub const fn is_permanent(&self) -> bool {
        self.permanent
    }
}

impl<E: std::error::Error> From<E> for TaskError {
    fn from(error: E) -> Self {
        Self { message: text::with_causes(&error), permanent: false }
    }
}

impl From<TaskError> for runner::WorkError {
    fn from(TaskError { message, permanent }: TaskError) -> Self {
        Self { message, permanent }
    }
}
