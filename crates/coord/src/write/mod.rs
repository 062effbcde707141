//! Conditional writes, whose outcome is read back when the response is lost.

pub(crate) mod actor;
mod read_back;
mod versions;
pub use versions::next_version;

use std::future::Future;
use std::time::Duration;

use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot, watch};

use crate::{Ended, LinkState, Stat};

/// Upper bound on writes that wait to be sent. If the queue is full, callers wait.
const QUEUE_MAX: usize = 256;

/// Lifetime of a new ZooKeeper node, and whether the server appends a number to its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The node stays until it is deleted.
    Persistent,
    /// The node is deleted when its session ends.
    Ephemeral,
    /// The node is deleted when its session ends. The server appends a number of ten digits to its name, which grows
    /// with each child of the parent.
    EphemeralSequential,
    /// The node stays until it is deleted. The server appends a number of ten digits to its name, which grows with each
    /// child of the parent.
    PersistentSequential,
}

/// One step of a [`Write`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Creates a node that must not exist.
    Create {
        /// Path of the new node. For sequential modes, the server appends a number to it.
        path: String,
        /// Initial data.
        data: Vec<u8>,
        /// Lifetime of the node, and whether the server appends a number to its name.
        mode: Mode,
    },
    /// Replaces the data of a node that must exist.
    Set {
        /// Path of the node.
        path: String,
        /// The new data.
        data: Vec<u8>,
        /// Data version that the node must have; `None` accepts any.
        version: Option<i32>,
    },
    /// Deletes a node that must exist and have no children.
    Delete {
        /// Path of the node.
        path: String,
        /// Data version that the node must have; `None` accepts any.
        version: Option<i32>,
    },
    /// Fails the whole write unless a node exists with this version.
    Check {
        /// Path of the node.
        path: String,
        /// Data version that the node must have.
        version: i32,
    },
}

impl Op {
    /// Path of the node that the op creates, changes or checks. For sequential modes, without the number that the
    /// server appends.
    pub fn path(&self) -> &str {
        match self {
            Self::Create { path, .. }
            | Self::Set { path, .. }
            | Self::Delete { path, .. }
            | Self::Check { path, .. } => path,
        }
    }
}

/// A write to ZooKeeper: ops that are committed together or not at all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// The ops, in the order in which ZooKeeper applies them.
    pub ops: Vec<Op>,
    /// How to determine whether the write was applied if the connection breaks before the response arrives.
    pub read_back: ReadBack,
    /// The action to take if the write is applied after the caller has abandoned it.
    pub undo: Undo,
}

/// How to determine whether a write was applied if the connection broke before the response arrived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadBack {
    /// Expects an ephemeral node at `path` that belongs to this session.
    OwnEphemeral {
        /// Path of the node.
        path: String,
    },
    /// Expects an ephemeral child of `dir` that belongs to this session and whose name starts with `prefix`. No other
    /// write may use the same prefix.
    OwnSequential {
        /// Path of the parent.
        dir: String,
        /// Prefix of the child's name.
        prefix: String,
    },
    /// Expects the node to be absent, or to belong to another session.
    Gone {
        /// Path of the node.
        path: String,
    },
    /// Expects the node to have exactly this data. No other write may use the same data, for example because it
    /// contains a random id. Otherwise another client's write may be mistaken for this one.
    Data {
        /// Path of the node.
        path: String,
        /// The expected data.
        data: Vec<u8>,
    },
}

impl ReadBack {
    /// Path of the node to read.
    pub fn path(&self) -> &str {
        match self {
            Self::OwnEphemeral { path } | Self::Gone { path } | Self::Data { path, .. } => path,
            Self::OwnSequential { dir, .. } => dir,
        }
    }
}

/// The action to take if a write is applied after its caller has abandoned it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Undo {
    /// The write remains in effect.
    Keep,
    /// Ephemeral nodes that the write has created are deleted again. Its other changes remain in effect.
    DeleteOwn,
}

/// Result of one step of a [`Write`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpResult {
    /// The node was created.
    Created {
        /// Full path of the node, including the number that the server appends in sequential modes.
        path: String,
        /// Metadata of the new node; all zero if it is not known. This happens with ZooKeeper 3.8, if a persistent node is
        /// created together with other ops. It also happens if a response was lost and the node is gone when it is read again.
        stat: Stat,
    },
    /// The data was replaced.
    Set {
        /// The node's new data version.
        version: i32,
    },
    /// The node was deleted.
    Deleted,
    /// The node has the required version.
    Checked,
}

/// Reason why a write failed, or may have failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// ZooKeeper rejected the write, and none of its ops was applied.
    #[error("the write was rejected: operation {op} failed because {reason}")]
    Rejected {
        /// Index of the failed op, from 0.
        op: usize,
        /// Reason why the op failed.
        reason: Rejection,
    },
    /// The write timed out, and its outcome is unknown. It may still be applied later; [`Write::undo`] determines what happens
    /// then.
    #[error("the outcome of the write is unknown: ZooKeeper did not respond in time")]
    Unknown,
    /// The session terminated before the outcome was known. If the write was applied, its ephemeral nodes are deleted with the
    /// session.
    #[error("the outcome of the write is unknown: {0}")]
    Ended(Ended),
}

/// Reason why ZooKeeper rejected a write.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// The node to create exists already.
    #[error("the znode already exists")]
    NodeExists,
    /// The node, or the parent of the node to create, does not exist.
    #[error("the znode does not exist")]
    NoNode,
    /// The node does not have the required version.
    #[error("the znode version does not match")]
    BadVersion,
    /// The node to delete has children.
    #[error("the znode has children")]
    NotEmpty,
    /// The node's access control list does not permit the write.
    #[error("permission was denied (set coordination.auth_file to match the other nodes)")]
    NoAuth,
    /// The write is larger than ZooKeeper accepts in one request.
    #[error("the request exceeds ZooKeeper's size limit")]
    TooLarge,
    /// Any other error. If a ZooKeeper setting is the cause ([`Limit`](crate::Limit)), the text names it.
    #[error("{0}")]
    Other(String),
}

/// A write in the queue, with the channel for its result.
pub(crate) struct Request {
    pub(crate) write: Write,
    /// Channel for the result. Closed if the caller has abandoned the write.
    pub(crate) reply: Reply,
}

pub(crate) type Reply = oneshot::Sender<Result<Done, WriteError>>;

/// Results of a finished write in transit to the caller. If the caller abandons the write before receiving them, dropping this
/// value undoes the write.
#[derive(Debug)]
pub(crate) struct Done {
    results: Vec<OpResult>,
    /// Channel for unclaimed results, whose writes have to be undone. `None` if the write remains in effect regardless.
    unwanted: Option<mpsc::Sender<Vec<OpResult>>>,
}

impl Done {
    fn accept(mut self) -> Vec<OpResult> {
        self.unwanted = None;
        std::mem::take(&mut self.results)
    }
}

impl Drop for Done {
    fn drop(&mut self) {
        let Some(unwanted) = self.unwanted.take() else { return };
        // A closed queue means that the session has terminated, which deletes the ephemeral nodes.
        if let Err(TrySendError::Full(results)) = unwanted.try_send(std::mem::take(&mut self.results)) {
            tracing::error!(
                ?results,
                "too many writes to undo; their ephemeral znodes will remain until the session is closed"
            );
        }
    }
}

/// Queue of the writes to execute on a session.
#[derive(Clone, Debug)]
pub(crate) struct Submissions(mpsc::Sender<Request>);

impl Submissions {
    pub(crate) fn channel() -> (Self, mpsc::Receiver<Request>) {
        let (sender, receiver) = mpsc::channel(QUEUE_MAX);
        (Self(sender), receiver)
    }

    /// Enqueues the write immediately, before the future is polled, so that writes keep the order of the calls unless the queue
    /// is full.
    pub(crate) fn submit(
        &self,
        write: Write,
        within: Duration,
        state: watch::Receiver<LinkState>,
    ) -> impl Future<Output = Result<Vec<OpResult>, WriteError>> + Send + 'static {
        let (reply, receiver) = oneshot::channel();
        let queue = self.0.clone();
        let overflow = match queue.try_send(Request { write, reply }) {
            Ok(()) => None,
            Err(TrySendError::Full(request)) => Some(request),
            // Dropping the request drops its reply channel, so the caller notices.
            Err(TrySendError::Closed(_)) => None,
        };
        async move {
            let exchange = async {
                if let Some(request) = overflow {
                    queue.send(request).await.ok()?;
                }
                receiver.await.ok()
            };
            match tokio::time::timeout(within, exchange).await {
                Ok(Some(result)) => result.map(Done::accept),
                // The actor exits only when its session terminates.
                Ok(None) => Err(WriteError::Ended(state.borrow().ended().unwrap_or(Ended::Closed))),
                Err(_) => match state.borrow().ended() {
                    Some(ended) => Err(WriteError::Ended(ended)),
                    None => Err(WriteError::Unknown),
                },
            }
        }
    }
}
