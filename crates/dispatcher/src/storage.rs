//! The dispatcher's storage traits, which let tests and simulations supply their own implementations.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use proto::status::LogStatus;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub use coord::log::{BodyRef, Change, Live};

pub use crate::standby::StandbyDatabase;

/// Reason why the log rejected changes. Nothing was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejected {
    /// Too many changes wait to be written; try again later.
    #[error("too many pending writes to the task log")]
    Busy,
    /// A single change is too large for a segment of the log.
    #[error("record exceeds the task log segment size")]
    TooLarge,
    /// The log has stopped or failed.
    #[error("the task log has stopped")]
    Stopped,
}

/// Failure after which the log can no longer be used. Changes that had not committed may or may not have been written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// Another node has become leader and writes the log.
    #[error("another leader has taken over the task log")]
    Deposed,
    /// Any other failure, with its message.
    #[error("{0}")]
    Broken(String),
}

/// Reason why a large payload, which is stored separately, could not be written, read or deleted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BodyFailure {
    /// The log has reached its size limit.
    #[error("the task log budget is exhausted")]
    Full,
    /// The payload does not exist or is damaged, so trying again does not help.
    #[error("{}", task_store::EndCause::PayloadMissing.as_str())]
    Missing,
    /// ZooKeeper does not accept the payload, for this reason.
    #[error("{0}")]
    Rejected(String),
    /// Any other failure, with its message.
    #[error("{0}")]
    Broken(String),
}

/// Completes once the changes of this append and of all earlier ones are stored durably.
pub type Commit = BoxFuture<'static, Result<(), Failure>>;

/// The log in which the leader stores all changes of tasks, schedules and settings. No method blocks its thread.
pub trait Log: Debug + Send + Sync {
    /// Queues changes to be written after all earlier ones. Either all changes of one call are written, or none. Commits complete
    /// in the order of the calls. The size of the log is never a reason to reject changes.
    ///
    /// # Errors
    /// The changes were not queued.
    fn append(&self, changes: Vec<Change>) -> Result<Commit, Rejected>;

    /// Reports that all nodes can read a compressed log.
    fn enable_compression(&self) {}

    /// Returns the number of bytes that new tasks may still occupy.
    fn room(&self) -> u64;

    /// Returns the number of bytes beyond the budget within which the dispatcher has to keep accepted work.
    fn reserve(&self) -> u64 {
        0
    }

    /// Returns the keeper's disk if it limits the log.
    fn limiting_disk(&self) -> Option<coord::log::KeeperDisk> {
        None
    }

    /// Returns the size and the limits of the log.
    fn status(&self) -> LogStatus;

    /// Stores a large payload separately. No payload may have been stored under this key before.
    fn put_body(&self, key: u128, data: Bytes) -> BoxFuture<'static, Result<BodyRef, BodyFailure>>;

    /// Stores a large payload or result that may exceed the budget.
    fn put_urgent_body(&self, key: u128, data: Bytes) -> BoxFuture<'static, Result<BodyRef, BodyFailure>> {
        self.put_body(key, data)
    }

    /// Reads a payload that was stored separately.
    fn get_body(&self, body: BodyRef) -> BoxFuture<'static, Result<Bytes, BodyFailure>>;

    /// Deletes a payload that was stored separately.
    fn delete_body(&self, body: BodyRef) -> BoxFuture<'static, Result<(), BodyFailure>>;

    /// Deletes all payloads that earlier leaders stored separately, apart from those in `referenced`. Returns how many were
    /// deleted.
    fn collect_bodies(&self, referenced: Vec<BodyRef>) -> BoxFuture<'static, Result<usize, BodyFailure>>;

    /// Returns a channel that receives the failure after which the log can no longer be used.
    fn failure(&self) -> watch::Receiver<Option<Failure>>;
}

/// An opened log with everything that it contains. Earlier leaders can no longer write to it.
#[derive(Debug)]
pub struct Opened {
    /// The log, ready for changes.
    pub log: Arc<dyn Log>,
    /// All records of the log. Empty if `standby` is given.
    pub live: Vec<Live>,
    /// Database of the standby with all later changes. None if there is no standby, or if its copy of the log cannot be
    /// continued.
    pub standby: Option<StandbyDatabase>,
    /// Session timeout that was negotiated with ZooKeeper. For that long, an earlier leader may continue to acknowledge
    /// heartbeats without detecting that it has been replaced.
    pub session_timeout: Duration,
}

/// Reason why [`Storage::open`] failed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The caller canceled the operation.
    #[error("cancelled")]
    Cancelled,
    /// The log cannot be taken over or read.
    #[error(transparent)]
    Log(coord::log::OpenError),
    /// The log returned only the changes since a standby's copy, but there is no standby.
    #[error("the task log was replayed from a standby that does not exist")]
    NoStandby,
}

/// Error of [`Storage::close`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", .problems.join("; "))]
pub struct CloseError {
    /// The descriptions of the resources that were abandoned.
    pub problems: Vec<String>,
}

/// Opens and closes the log for one term of leadership.
pub trait Storage: Debug + Send {
    /// Opens and reads the log, and prevents earlier leaders from writing to it.
    ///
    /// # Errors
    /// The log cannot be opened or read. [`close`](Self::close) has to be called nevertheless.
    fn open(&mut self, cancel: CancellationToken) -> BoxFuture<'_, Result<Opened, OpenError>>;

    /// Writes queued changes and closes the log. Any work that has not finished after `within` is abandoned.
    ///
    /// # Errors
    /// A resource could not be closed and was abandoned.
    fn close(self: Box<Self>, within: Duration) -> BoxFuture<'static, Result<(), CloseError>>;
}

/// Reports whether this node is still the leader.
pub trait Authority: Debug + Send + Sync {
    /// Returns true if this node is certainly the leader at the moment of the call.
    fn holds(&self) -> bool;

    /// Returns true if this node is still the leader, so that it may send a message now. `kind` is the type of the message, which
    /// tests record: `start`, `answer` or `ack`.
    fn permits(&self, kind: &'static str) -> bool {
        let _ = kind;
        self.holds()
    }
}
