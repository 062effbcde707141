//! The transactions with which the log writes, and the interface of a server that accepts them without a socket.

use std::fmt::Debug;

use bytes::Bytes;
use futures::future::BoxFuture;

use crate::{Limit, SessionId};

/// A server in this process. Sessions, leases and reads still use the ZooKeeper client.
pub trait DirectWriter: Debug + Send + Sync {
    /// Commits a transaction for a connected session. If `is_protected`, only the session's identities may access new nodes.
    ///
    /// A transaction is queued when its future is first polled. It must not be executed after the future has returned.
    fn commit(
        &self,
        session: SessionId,
        steps: Vec<Step>,
        is_protected: bool,
    ) -> BoxFuture<'_, Result<(), SubmitError>>;
}

/// An operation in a ZooKeeper transaction of the task log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants describe their fields")]
pub enum Step {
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
pub enum SubmitError {
    /// The transaction was rejected.
    Rejected {
        /// The index of the step that failed.
        step: usize,
        /// The reason.
        why: Why,
    },
    /// The connection was lost before a response arrived. The transaction may have been committed, or may still be.
    Lost,
    /// Like `Lost`, but the request's size is not the cause: for example, the client received no data and disconnected.
    Unanswered,
    /// The session terminated before a response arrived.
    Ended,
}

/// Reason why a step of a transaction failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Why {
    /// The node exists already.
    NodeExists,
    /// The node or its parent does not exist.
    NoNode,
    /// The node's data has another version.
    BadVersion,
    /// A ZooKeeper setting makes the step fail.
    Limit(Limit),
    /// Any other error.
    Other(String),
}
