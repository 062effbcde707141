//! The errors of handlers, and their form in the protocol.

use std::any::{Any, type_name};
use std::error::Error;
use std::fmt::Display;
use std::time::Duration;

use proto::worker::TaskError;

/// The size to which the leader truncates a message, less the ellipsis.
const MESSAGE_BYTES_MAX: usize = 508;

/// The size to which the leader truncates a traceback, less the ellipsis.
const TRACEBACK_BYTES_MAX: usize = 4_092;

pub(crate) type BoxError = Box<dyn Error + Send + Sync>;

/// An error with which a handler decides whether and when its task runs again. It also takes effect as the
/// source of another error. Any other error is retried if the task has retries left.
///
/// # Examples
/// ```
/// # use worker as taskd_worker;
/// use std::time::Duration;
///
/// use taskd_worker::Failure;
///
/// fn check_response(status: u16) -> anyhow::Result<()> {
///     match status {
///         200 => Ok(()),
///         404 => Err(Failure::permanent("the account does not exist").into()),
///         429 => Err(Failure::snooze(Duration::from_secs(60)).into()),
///         _ => anyhow::bail!("status {status}"),
///     }
/// }
///
/// assert!(check_response(404).unwrap_err().is::<Failure>());
/// ```
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    message: String,
    // A transparent wrapper hides this error from the chain of sources, but not its source.
    #[source]
    retry: Retry,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Retry {
    #[error("the task may be retried")]
    WithBackoff,
    #[error("the task is not retried")]
    Never,
    #[error("the task may be retried after {0:?}")]
    After(Duration),
    #[error("the task runs again after {0:?}")]
    Snooze(Duration),
}

impl Failure {
    /// Fails the task, even if it has retries left.
    pub fn permanent(message: impl Display) -> Self {
        Self { message: format!("{message:#}"), retry: Retry::Never }
    }

    /// Fails the attempt. If the task has retries left, `delay` replaces its backoff.
    pub fn retry_after(delay: Duration, message: impl Display) -> Self {
        Self { message: format!("{message:#}"), retry: Retry::After(delay) }
    }

    /// Runs the task again after `delay`, without using up a retry. Its locks are released in between.
    pub fn snooze(delay: Duration) -> Self {
        Self { message: "snoozed".to_owned(), retry: Retry::Snooze(delay) }
    }

    pub(crate) fn retryable(message: impl Display) -> Self {
        Self { message: message.to_string(), retry: Retry::WithBackoff }
    }
}

/// A handler's error, as it is reported.
#[derive(Debug)]
pub(crate) struct Raised {
    pub(crate) error: TaskError,
    pub(crate) retry: Retry,
}

impl Raised {
    pub(crate) fn new(retry: Retry, message: &str) -> Self {
        Self { error: task_error(message), retry }
    }

    pub(crate) fn of<E: Into<BoxError> + 'static>(error: E) -> Self {
        // Only anyhow itself can find a value that was attached as context.
        let attached = (&error as &dyn Any).downcast_ref::<anyhow::Error>();
        let attached = attached.and_then(anyhow::Error::downcast_ref::<Failure>).map(|failure| failure.retry);
        Self::of_boxed(&error.into(), type_name::<E>(), attached)
    }

    fn of_boxed(error: &BoxError, type_name: &str, mut retry: Option<Retry>) -> Self {
        let mut message = error.to_string();
        for cause in std::iter::successors(error.source(), |&cause| cause.source()) {
            if let Some(found) = cause.downcast_ref::<Retry>() {
                retry.get_or_insert(*found);
            } else if !message.ends_with(&cause.to_string()) {
                message = format!("{message}: {cause}");
            }
        }
        let mut raised = Self::new(retry.unwrap_or(Retry::WithBackoff), &message);
        let general = ["anyhow::", "eyre::", "alloc::", "&", std::any::type_name::<Failure>()];
        if !general.iter().any(|prefix| type_name.starts_with(prefix)) {
            raised.error.type_name = type_name.to_owned();
        }
        if !error.is::<Failure>() && !matches!(raised.retry, Retry::Snooze(_)) {
            // A long message must not displace the causes and the frames.
            let debug = format!("{error:?}");
            let lines: Vec<_> = debug.lines().map(|line| text::excerpt(line, MESSAGE_BYTES_MAX)).collect();
            raised.error.traceback = Some(text::excerpt(&lines.join("\n"), TRACEBACK_BYTES_MAX));
        }
        raised
    }
}

/// Returns an error that has only a message.
pub(crate) fn task_error(message: &str) -> TaskError {
    let mut error = TaskError::default();
    error.message = text::excerpt(message, MESSAGE_BYTES_MAX);
    error
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error(transparent)]
    struct Wrapper(Failure);

    #[test]
    fn a_failure_takes_effect_however_it_is_wrapped() {
        let failure = || Failure::permanent("gone");
        for (raised, message) in [
            (Raised::of(failure()), "gone"),
            (Raised::of(Wrapper(failure())), "gone"),
            (Raised::of(BoxError::from(anyhow!(failure()))), "gone"),
            (Raised::of(anyhow!(failure()).context("cannot copy")), "cannot copy: gone"),
            (Raised::of(anyhow!("status 404").context(failure())), "gone: status 404"),
        ] {
            assert_eq!((raised.retry, raised.error.message.as_str()), (Retry::Never, message));
        }
    }

    #[test]
    fn other_errors_are_retried_and_name_a_specific_type() {
        for (raised, type_name) in [
            (Raised::of("no"), ""),
            (Raised::of(anyhow!("no")), ""),
            (Raised::of(std::fmt::Error), "core::fmt::Error"),
        ] {
            assert_eq!((raised.retry, raised.error.type_name.as_str()), (Retry::WithBackoff, type_name));
        }
    }
}
