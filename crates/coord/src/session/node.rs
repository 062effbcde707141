//! Values that ZooKeeper reports about sessions and nodes.

use std::fmt;

use serde::{Deserialize, Serialize};
use zookeeper_client as zk;

/// A session's id, chosen by the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SessionId(pub i64);

impl fmt::Display for SessionId {
    /// Formats the id in hexadecimal with `0x`, as ZooKeeper's own logs do.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#x}", self.0)
    }
}

/// Sequence number of a session among those that this process has opened. Indicates whether an event concerns the current session
/// or an earlier one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Generation(pub u64);

impl fmt::Display for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// A ZooKeeper node's metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stat {
    /// Id of the transaction that created the node.
    pub czxid: i64,
    /// Id of the transaction that last wrote the node's data.
    pub mzxid: i64,
    /// Id of the transaction that last created or deleted a child of the node.
    pub pzxid: i64,
    /// Creation time in milliseconds since the Unix epoch, by the server's clock.
    pub ctime_ms: i64,
    /// Time of the last write to the data, in milliseconds since the Unix epoch, by the server's clock.
    pub mtime_ms: i64,
    /// Number of writes to the node's data.
    pub version: i32,
    /// Number of times that a child was created or deleted.
    pub cversion: i32,
    /// The session that the node belongs to, if it is ephemeral.
    pub ephemeral_owner: Option<SessionId>,
    /// Length of the data in bytes.
    pub data_length: i32,
    /// Number of children.
    pub num_children: i32,
}

impl From<zk::Stat> for Stat {
    fn from(stat: zk::Stat) -> Self {
        Self {
            czxid: stat.czxid,
            mzxid: stat.mzxid,
            pzxid: stat.pzxid,
            ctime_ms: stat.ctime,
            mtime_ms: stat.mtime,
            version: stat.version,
            cversion: stat.cversion,
            ephemeral_owner: (stat.ephemeral_owner != 0).then_some(SessionId(stat.ephemeral_owner)),
            data_length: stat.data_length,
            num_children: stat.num_children,
        }
    }
}

/// A ZooKeeper node's data and metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// The data.
    pub data: Vec<u8>,
    /// The metadata at the time of the read.
    pub stat: Stat,
}
