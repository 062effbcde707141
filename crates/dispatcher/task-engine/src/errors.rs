//! Common API errors.

use coord::log::KeeperDisk;
use proto::api::{ApiError, ApiErrorKind};

/// Reasons why a submitted task was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum Rejection {
    /// The task failed validation.
    Invalid,
    /// The limit on unfinished tasks has been reached.
    Queue,
    /// The quota of the task's kind is used up.
    Quota,
    /// The task log's budget is used up, or the keeper's disk is nearly full.
    Log,
    /// ZooKeeper is not accepting writes, or too many large payloads are being written.
    Busy,
}

impl instruments::Value for Rejection {
    const LABEL: &'static str = "reason";
}

/// Reason why no node can run tasks of a kind.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnsupportedKind {
    /// The kind contains an invalid character.
    #[error("invalid kind {0:?}: use only letters, digits, '.', '_' and '-'")]
    Malformed(String),
    /// No node has enabled the kind.
    #[error(
        "no node runs tasks of kind {kind:?} (available kinds: {available}). Use an available kind, \
         add --worker if a worker runs it, or enable this kind in a node configuration file and restart that node"
    )]
    Unavailable {
        /// The requested kind.
        kind: String,
        /// The kinds that nodes run, separated by commas, or `none`.
        available: String,
    },
}

/// Returns the error for an invalid request.
pub fn invalid(error: impl ToString) -> ApiError {
    ApiError::new(ApiErrorKind::Invalid, error.to_string())
}

/// Returns the error for a submission when the task log has no room left.
pub(crate) fn log_full() -> ApiError {
    ApiError::new(
        ApiErrorKind::Full,
        "the task log budget is exhausted; nothing was queued. Wait for tasks to finish, cancel some, \
         or raise tasks.log_bytes_budget, then try again",
    )
}

/// Returns the error for a submission when the keeper's disk has no room left.
pub(crate) fn disk_full(disk: &KeeperDisk) -> ApiError {
    let or_wait = if disk.is_full { "" } else { ", or cancel or purge tasks" };
    let message = format!(
        "the keeper's disk has no room for more tasks; nothing was queued. Free up disk space on the volume of {}{or_wait}, \
         then try again",
        disk.dir
    );
    ApiError::new(ApiErrorKind::Full, message)
}

/// Returns the error for a request that a later one of the same session has replaced.
pub fn superseded() -> ApiError {
    ApiError::new(ApiErrorKind::Conflict, "the request was superseded by a later request of the same session")
}
