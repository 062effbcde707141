//! The caller and the result of a write.

use super::{AclList, Txn};
use crate::wire::{Code, Id, Reply};

/// Sender and time of a write.
#[derive(Clone, Copy, Debug)]
pub struct Caller<'a> {
    /// The session. If it is not open, the write fails with [`Code::SessionExpired`].
    pub session: i64,
    /// Identities of the connection: its address, and one for each user that it has authenticated as.
    pub ids: &'a [Id],
    /// Xid of the request.
    pub cxid: i32,
    /// Wall-clock time in milliseconds since 1970.
    pub time_ms: i64,
}

/// Result of a write. Every write uses a zxid, even if it is rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// Transaction to log.
    pub txn: Txn,
    /// Body of the reply, or the error for its header. A failed multi gives `Ok`, because its reply has a body with an error
    /// for each operation.
    pub result: Result<Reply, Code>,
    /// Changes for which watches can fire, in the order in which ZooKeeper fires them.
    pub changes: Vec<Change>,
}

impl Written {
    /// Returns the zxid of the write, which the header of the reply carries.
    #[must_use]
    pub const fn zxid(&self) -> i64 {
        self.txn.zxid
    }
}

/// Change for which watches can fire.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// Path of the changed znode.
    pub path: String,
    /// Kind of the change.
    pub kind: ChangeKind,
    /// Zxid of the transaction.
    pub zxid: i64,
    /// ACL of the znode, or its last ACL if the znode was deleted. Only clients that this ACL permits to read may get
    /// events, see [`permitted`](super::permitted) and CVE-2024-23944.
    pub acl: AclList,
}

/// Kind of a change to a znode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ChangeKind {
    /// The znode was created. Fires its data watches.
    Created,
    /// The znode was deleted. Fires its data and child watches; a client that has both gets one event.
    Deleted,
    /// The data was replaced. Fires the znode's data watches.
    DataChanged,
    /// A child was created or deleted. Fires the znode's child watches.
    ChildrenChanged,
}
