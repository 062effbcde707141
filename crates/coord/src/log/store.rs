//! The log's view of a coordination session, so that it also runs against an in-memory service.

use std::fmt::Debug;

use futures::future::BoxFuture;

pub(crate) use super::transaction::{Step, SubmitError, Why};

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
