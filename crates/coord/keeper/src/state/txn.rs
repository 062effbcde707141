//! Transactions: writes in the form in which they are logged.

use bytes::Bytes;

use super::AclList;
use crate::wire::Code;

/// A transaction, the unit of the log and of replay.
///
/// Sequential names, versions and ACLs are already computed, so replay depends on the previous state only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Txn {
    /// Number of the transaction, always one more than that of the previous transaction.
    pub zxid: i64,
    /// Time of the write, in milliseconds since 1970.
    pub time_ms: i64,
    /// Session that made the write, or that was opened or closed.
    pub session: i64,
    /// Xid of the request that made the write; 0 if there was no request.
    pub cxid: i32,
    /// Changes made by the transaction.
    pub body: TxnBody,
}

/// Changes made by a [`Txn`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnBody {
    /// Opens the session [`Txn::session`].
    CreateSession {
        /// Time without a message from the client after which the session expires, in milliseconds.
        timeout_ms: i32,
        /// Password for resuming the session.
        password: [u8; 16],
    },
    /// Closes the session [`Txn::session`] and deletes its ephemeral znodes.
    CloseSession {
        /// Paths of the ephemeral znodes, sorted.
        paths: Vec<String>,
    },
    /// Changes nothing: the write was rejected, but has used a zxid.
    Error {
        /// The error with which the write was rejected.
        code: Code,
    },
    /// Edits to apply in this order: one for a plain write, any number for a multi. Version checks have no edit.
    Edits(Vec<Edit>),
}

/// Type of a znode, which determines how long it exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeKind {
    /// Exists until a client deletes it.
    Persistent,
    /// Deleted when its owner [`Txn::session`] is closed or expires.
    Ephemeral,
    /// Deleted by the server some time after its last child is deleted.
    Container,
}

/// Change to one znode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    /// Creates a znode.
    Create {
        /// Path of the znode. For a sequential znode it includes the counter.
        path: String,
        /// Data of the znode. `None` means null, which is not the same as empty data.
        data: Option<Bytes>,
        /// ACL of the znode. Entries of the scheme `auth` were replaced by the identities of the client.
        acl: AclList,
        /// Type of the znode.
        kind: NodeKind,
        /// Number of children ever created under the parent, including this one.
        parent_cversion: i32,
    },
    /// Deletes a znode without children.
    Delete {
        /// Path of the znode.
        path: String,
    },
    /// Replaces a znode's data.
    SetData {
        /// Path of the znode.
        path: String,
        /// The new data. `None` means null, which is not the same as empty data.
        data: Option<Bytes>,
        /// The new version of the data.
        version: i32,
    },
    /// Replaces a znode's ACL.
    SetAcl {
        /// Path of the znode.
        path: String,
        /// The new ACL. Entries of the scheme `auth` were replaced by the identities of the client.
        acl: AclList,
        /// The new version of the ACL.
        version: i32,
    },
}

impl Edit {
    /// Returns the path of the changed znode.
    #[must_use]
    pub fn path(&self) -> &str {
        match self {
            Self::Create { path, .. }
            | Self::Delete { path }
            | Self::SetData { path, .. }
            | Self::SetAcl { path, .. } => path,
        }
    }
}
