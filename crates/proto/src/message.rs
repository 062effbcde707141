//! Messages that one component prints and another parses, because the released types have no field for their meaning.
//!
//! Nodes and clients of different releases exchange most of these texts, so they must not change.

use std::fmt;

use crate::api::{ApiError, ApiErrorKind};

/// The text with which an overloaded runner rejects a read of output.
pub const TOO_MANY_READS: &str = "too many reads of output at a time: ask again";
/// The text that users see in place of [`TOO_MANY_READS`].
pub const TOO_MANY_READS_SHOWN: &str = "too many concurrent reads of task output: retry later";
/// The start of an error that reports a failure to open a session.
pub const NO_SESSION: &str = "no session with ZooKeeper";
/// The start of a node's problem while it cannot rejoin the cluster. The error follows.
pub const REJOINING: &str = "joining again: ";
/// The end of an error that reports data of a later release.
pub const UPGRADE_HINT: &str = ": upgrade this node";
/// The message of an attempt whose handler postponed its task. The released formats store such an attempt as failed.
pub const SNOOZED: &str = "snoozed; does not count toward the attempt limit";
pub(crate) const EXIT: &str = "exit ";
pub(crate) const SIGNAL: &str = "signal ";

/// The cause of an [`ApiError`], where its kind is too coarse.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorCause {
    /// The runner is overloaded with reads of output. The kind is `Internal`, because released clients retry only that kind.
    TooManyReads,
    /// The task does not exist or was purged.
    UnknownTask,
}

impl ErrorCause {
    /// Parses the message of an error.
    pub fn parse(message: &str) -> Option<Self> {
        let is_missing = message.contains(" not found") || message.contains(" was purged");
        if message.starts_with("task ") && is_missing {
            return Some(Self::UnknownTask);
        }
        message.contains(TOO_MANY_READS).then_some(Self::TooManyReads)
    }
}

/// Returns an error with the cause [`ErrorCause::UnknownTask`].
pub fn task_not_found(id: impl fmt::Display) -> ApiError {
    ApiError::new(ApiErrorKind::NotFound, format!("task {id} not found"))
}

/// Returns true if the attempt's handler postponed its task, which is not a failure.
pub fn is_snoozed(end: &crate::task::AttemptEnd) -> bool {
    matches!(end, crate::task::AttemptEnd::Failed { message } if message == SNOOZED)
}

/// Returns true if a printed [`AttemptEnd`](crate::task::AttemptEnd) is an exit code or a signal, and thus has no free text.
pub fn is_exit_status(outcome: &str) -> bool {
    outcome.starts_with(EXIT) || outcome.starts_with(SIGNAL)
}

/// Returns the error in the problem of a node that is rejoining, unless it only reports the missing session.
pub fn rejoin_error(problem: &str) -> Option<&str> {
    Some(problem.strip_prefix(REJOINING).unwrap_or(problem)).filter(|error| !error.starts_with(NO_SESSION))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_messages_are_recognized() {
        for (message, cause) in [
            ("node n1: too many reads of output at a time: ask again", Some(ErrorCause::TooManyReads)),
            ("task 1f was purged (see tasks.retention_*)", Some(ErrorCause::UnknownTask)),
            (&task_not_found("1f").message, Some(ErrorCause::UnknownTask)),
            ("schedule nightly not found", None),
        ] {
            assert_eq!(ErrorCause::parse(message), cause, "{message}");
        }
        assert_eq!(["exit 3", "signal 9", "failed: exit 3"].map(is_exit_status), [true, true, false]);
    }
}
