//! Errors of the task log, one type per operation.

use std::time::Duration;

use crate::Limit;

/// Failure to open the log.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The options are invalid.
    #[error("invalid log options: {0}")]
    Options(&'static str),
    /// Another leader has been elected, so this node must not write.
    #[error("a newer term has started since this leader was elected")]
    Deposed,
    /// The leadership lease was lost before the log was open.
    #[error("the term was abandoned before the task log was opened")]
    LeaseOver,
    /// The ZooKeeper session of the log has terminated.
    #[error("the data session was lost while opening the task log")]
    SessionEnded,
    /// The stored log is corrupt. The message describes the damage and how to recover.
    #[error(
        "the task log at {path} is corrupt: {why}; nothing was changed. Save the readable records with \
         `taskd db dump`, and keep a copy of the coordination service's data. Then restore a backup, or, to \
         continue without any tasks, stop every node and delete {path}"
    )]
    Corrupt {
        /// Path of the log.
        path: String,
        /// The damage that was found.
        why: String,
    },
    /// The coordination service rejected a request, and a retry would not help.
    #[error("the coordination service rejected the request to open the task log at {path}: {why}")]
    Rejected {
        /// Path of the log.
        path: String,
        /// The service's reason.
        why: String,
    },
    /// The log could not be opened in time.
    #[error(
        "timed out after {within:?} opening the task log at {path}: check that the ensemble is reachable \
         and not overloaded"
    )]
    Timeout {
        /// Path of the log.
        path: String,
        /// Time spent trying.
        within: Duration,
    },
}

/// Reason why changes were not accepted. None of them was or will be written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// The log has exhausted its byte budget.
    #[error(
        "the task log is full: {used_bytes} of {budget_bytes} bytes; finish or cancel tasks, or raise the budget"
    )]
    Full {
        /// Bytes currently used by the log, large payloads and queued changes.
        used_bytes: u64,
        /// The budget in bytes.
        budget_bytes: u64,
    },
    /// Too many bytes are waiting to be written. A later attempt may succeed.
    #[error("{queued_bytes} bytes are already queued for the task log; try again shortly")]
    QueueFull {
        /// Bytes in the queue.
        queued_bytes: usize,
    },
    /// The changes have to be written together, but are too long for one segment of the log.
    #[error("{bytes} bytes of changes exceed the segment size limit of {bytes_max} bytes")]
    TooLarge {
        /// Encoded length of the changes, in bytes.
        bytes: usize,
        /// Maximum length in bytes.
        bytes_max: usize,
    },
    /// The log is stopping or has failed; [`LogHandle::failure`](super::LogHandle::failure) reports which.
    #[error("the task log no longer accepts changes")]
    Stopped,
}

/// Reason why changes that had been accepted were not written, or may not have been.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommitError {
    /// The changes were not written and never will be, because another leader has been elected.
    #[error("the change was not written because a newer term has started")]
    Deposed,
    /// The changes were not written and never will be, because the log stopped or failed first.
    #[error("the change was not written because the task log was stopped")]
    Stopped,
    /// The changes may have been written, or may still be. The outcome is unknown until the log is reopened.
    #[error("the outcome of the write is unknown")]
    Unknown,
}

/// Reason why the log terminated without being stopped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogFailure {
    /// Another leader has been elected.
    #[error("a newer term has started")]
    Deposed,
    /// The leadership lease was lost while changes were waiting to be written.
    #[error("the term was abandoned")]
    LeaseOver,
    /// The ZooKeeper session of the log has terminated.
    #[error("the data session was lost")]
    SessionEnded,
    /// The stored log is damaged, or differs from what this process has written.
    #[error("the task log differs from the data written in this term: {0}")]
    Corrupt(String),
}

/// Reason why the log could not be stopped gracefully.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StopError {
    /// ZooKeeper did not confirm all changes in time. Their [`Commit`](super::Commit)s fail as well.
    #[error("timed out after {within:?} with {segments} segments unconfirmed and {appends} appends unsent")]
    Unflushed {
        /// Number of segments that were sent but not confirmed.
        segments: usize,
        /// Number of [`append`](super::LogHandle::append) calls whose changes were still in the queue.
        appends: usize,
        /// Time given for the stop.
        within: Duration,
    },
    /// The log had already failed.
    #[error("the task log failed: {0}")]
    Failed(LogFailure),
}

/// Reason why a large payload could not be stored, read or deleted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    /// The log has exhausted its byte budget.
    #[error(
        "no space for a payload of {bytes} bytes: the task log uses {used_bytes} of {budget_bytes} bytes"
    )]
    Full {
        /// Size of the payload in bytes.
        bytes: u64,
        /// Bytes currently used by the log, large payloads and queued changes.
        used_bytes: u64,
        /// The budget in bytes.
        budget_bytes: u64,
    },
    /// The payload is longer than allowed.
    #[error("a payload of {bytes} bytes exceeds the limit of {bytes_max} bytes")]
    TooLarge {
        /// Size of the payload in bytes.
        bytes: u64,
        /// Maximum size in bytes.
        bytes_max: u64,
    },
    /// A part of the payload does not exist.
    #[error("payload {0} not found")]
    Missing(String),
    /// The stored payload differs from what was written.
    #[error("payload {0} is corrupt")]
    Corrupt(String),
    /// Another leader has been elected.
    #[error("a newer term has started")]
    Deposed,
    /// The ZooKeeper session of the log has terminated.
    #[error("the data session was lost")]
    SessionEnded,
    /// The operation did not finish in time. Parts that it has written are deleted later.
    #[error("timed out after {0:?}")]
    Timeout(Duration),
    /// A ZooKeeper setting makes the write fail.
    #[error(transparent)]
    Limit(Limit),
    /// ZooKeeper rejected the request, and a retry would not help.
    #[error("rejected by the coordination service: {0}")]
    Rejected(String),
}
