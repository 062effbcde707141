//! Errors of reading and writing documents in ZooKeeper, and the rule for retrying a write.
//!
//! `vip::store` uses the same types for its own documents, because the public API has one set of errors for both stores.

use coord::{CallError, Rejection, WriteError};

/// Document that exists but cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot read {path}: {reason}")]
pub struct Garbage {
    /// Path of the document in the coordination service.
    pub path: String,
    /// The reason why the document cannot be decoded, with a hint.
    pub reason: String,
}

/// Error of reading a document from the coordination service.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The coordination service did not respond, or the session is over.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The document exists but cannot be decoded.
    #[error(transparent)]
    Garbage(#[from] Garbage),
}

/// Error of writing a document. Unless stated otherwise, the write may have succeeded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// A document that the write depends on could not be read. Nothing was written.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The write was rejected, or its outcome is unknown.
    #[error("failed to {what}: {source}")]
    Write {
        /// The attempted write and its path.
        what: String,
        /// Reason why the write failed.
        source: WriteError,
    },
    /// Other clients changed the document during every attempt. Nothing was written.
    #[error("failed to write {path}: too many concurrent updates; try again")]
    Contended {
        /// Path of the document that other clients kept changing.
        path: String,
    },
    /// The document would be too large. Nothing was written.
    #[error("{path} would be {bytes} bytes; the limit is {max}")]
    TooLarge {
        /// Path of the document that would be too large.
        path: String,
        /// Size that the document would have, in bytes.
        bytes: usize,
        /// Largest allowed size of the document, in bytes.
        max: usize,
    },
    /// The document would have too many entries. Nothing was written.
    #[error(
        "{path} already lists the maximum of {max} drained nodes: undrain some first (taskd vip list, \
         then taskd vip undrain NODE)"
    )]
    TooMany {
        /// Path of the document that would have too many entries.
        path: String,
        /// Largest allowed number of entries in the document.
        max: usize,
    },
    /// Another session owns the document. Nothing was written.
    #[error(
        "{path} is owned by session {owner}: either a previous session of this node, which will \
         expire, or another node with the same name"
    )]
    NotOurs {
        /// Path of the document that belongs to another session.
        path: String,
        /// ID of the session that owns the document.
        owner: String,
    },
}

impl From<CallError> for StoreError {
    fn from(error: CallError) -> Self {
        Self::Read(error.into())
    }
}

impl From<Garbage> for StoreError {
    fn from(garbage: Garbage) -> Self {
        Self::Read(garbage.into())
    }
}

/// Number of attempts to change a document, if other clients keep changing it at the same time.
pub const CONTENDED_MAX: usize = 8;

/// Returns whether a write was rejected because a document changed after it was read, so that reading it again and retrying can
/// help.
pub fn stale(error: &WriteError) -> bool {
    use Rejection::{BadVersion, NoNode, NodeExists, NotEmpty};
    matches!(error, WriteError::Rejected { reason: NodeExists | NoNode | BadVersion | NotEmpty, .. })
}
