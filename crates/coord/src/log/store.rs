//! The log's view of a coordination session, so that it also runs against an in-memory service.

use std::fmt::Debug;

use bytes::Bytes;
use futures::future::BoxFuture;

use crate::Limit;

/// One step of a ZooKeeper transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Fails the transaction unless the node's data has this version.
    Check { path: String, version: i32 },
    /// Creates a persistent node that must not exist.
    Create { path: String, data: Bytes },
    /// Replaces the data of a node if it has this version.
    Set { path: String, data: Bytes, version: i32 },
    /// Deletes a node that must exist.
    Delete { path: String },
}

/// Reason why a transaction failed, or may have failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SubmitError {
    /// The transaction was rejected because this step failed.
    Rejected { step: usize, why: Why },
    /// The connection was lost before a response arrived. The transaction may have been committed, or may still be.
    Lost,
    /// Like `Lost`, but the client dropped the connection because it received no data.
    Unanswered,
    /// The session terminated before a response arrived.
    Ended,
}

/// Reason why a step of a transaction failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Why {
    NodeExists,
    NoNode,
    BadVersion,
    /// A ZooKeeper setting makes the step fail.
    Limit(Limit),
    Other(String),
}

/// Reason why a read failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReadError {
    /// The connection was lost before a response arrived. A retry may succeed.
    Lost,
    /// The session terminated.
    Ended,
    /// The service rejected the read, and a retry would not help.
    Rejected(String),
}

/// A node's data and data version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stored {
    pub(crate) data: Vec<u8>,
    pub(crate) version: i32,
}

/// Connection state of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Connection {
    Up,
    Down,
    Ended,
}

/// A session with the coordination service, as the log uses it.
pub(crate) trait Store: Debug + Send + Sync + 'static {
    /// Id of the session. Stored in each segment that the session writes.
    fn writer(&self) -> u64;

    /// Sends a transaction. Transactions reach the service in the order in which their futures are first polled.
    /// Dropping a future does not withdraw its transaction.
    fn submit(&self, steps: Vec<Step>) -> BoxFuture<'static, Result<(), SubmitError>>;

    /// Ensures that later reads return everything that was committed before this call.
    fn sync(&self, path: &str) -> BoxFuture<'_, Result<(), ReadError>>;

    /// Lists the names of a node's children, in any order. Empty if the node does not exist.
    fn children(&self, path: &str) -> BoxFuture<'_, Result<Vec<String>, ReadError>>;

    /// Reads a node. Returns `None` if it does not exist.
    fn get(&self, path: &str) -> BoxFuture<'_, Result<Option<Stored>, ReadError>>;

    /// Current connection state.
    fn connection(&self) -> Connection;

    /// Waits until the session is connected and returns `true`, or returns `false` once the session has terminated. Cancel safe.
    fn up(&self) -> BoxFuture<'static, bool>;

    /// Waits until the session is disconnected or has terminated. Cancel safe.
    fn down(&self) -> BoxFuture<'static, ()>;
}
