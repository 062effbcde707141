//! Replies of the owner loop, and the errors for rejected requests.

use std::sync::Arc;

use proto::NodeId;
use proto::api::{ApiError, ApiErrorKind};
use proto::bulk::BulkDone;
use proto::permit::Permit;
use proto::status::LogLimit;
use proto::worker::{SyncResponse, WaitResponse};
use task_engine::{InStart, Incomplete, RestoreOptions};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

pub(crate) type Reply<T> = oneshot::Sender<T>;
pub(crate) type SyncReply = Reply<Result<Incomplete<SyncResponse, InStart>, ApiError>>;
pub(crate) type WaitReply = Reply<Result<Incomplete<WaitResponse, usize>, ApiError>>;

/// A request to retry archived tasks.
#[derive(Debug)]
pub(crate) struct Restore {
    pub(crate) tasks: Vec<task_store::Task>,
    pub(crate) options: RestoreOptions,
    pub(crate) permit: Option<Arc<Permit>>,
    /// The result so far.
    pub(crate) done: BulkDone,
    /// Excludes other such requests until this one has been applied, even if its caller disconnects.
    pub(crate) _lock: OwnedSemaphorePermit,
}

/// Returns the error for a request to a node that is not the leader.
pub(crate) fn not_leading(node: &NodeId) -> ApiError {
    ApiError::new(ApiErrorKind::NoLeader, format!("node {node} is not currently dispatching tasks"))
}

/// Returns the error for a requested change while ZooKeeper is rejecting writes.
pub(crate) fn rejected(limit: LogLimit) -> ApiError {
    ApiError::new(
        ApiErrorKind::Full,
        format!("{limit}; nothing was changed. Follow the hint in taskd cluster status, then try again"),
    )
}
