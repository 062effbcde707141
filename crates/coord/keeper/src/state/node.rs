//! Znodes as they are stored.

use std::sync::Arc;

use bytes::Bytes;

use super::AclList;
use super::children::Children;
use super::data::Data;
use crate::wire::Stat;

/// Owner of a znode: a session (ephemeral), its children (container), or none (persistent).
///
/// Stored as a single number, because there can be millions of znodes: the session's id, 0, or ZooKeeper's own mark for
/// containers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Owner(i64);

impl Owner {
    /// Owner of a persistent znode.
    pub(super) const NONE: Self = Self(0);
    /// Owner of a container. No session has this id, because session ids are positive.
    pub(super) const CHILDREN: Self = Self(i64::MIN);

    /// Returns the owner for a stored session id; 0 means no owner.
    pub(super) const fn session(id: i64) -> Self {
        Self(id)
    }

    /// Returns the session that owns an ephemeral znode; otherwise `None`.
    pub(super) fn as_session(self) -> Option<i64> {
        (!matches!(self, Self::NONE | Self::CHILDREN)).then_some(self.0)
    }

    pub(super) fn is_container(self) -> bool {
        self == Self::CHILDREN
    }
}

/// A znode without its name, which is stored in its parent.
#[derive(Clone, Debug)]
pub(super) struct Node {
    /// Data of the znode. `None` means null, which is not the same as empty data.
    pub(super) data: Option<Data>,
    pub(super) acl: AclList,
    /// Children of the znode; `None` instead of an empty map, which would take memory in every leaf.
    pub(super) children: Option<Arc<Children>>,
    pub(super) czxid: i64,
    pub(super) mzxid: i64,
    pub(super) pzxid: i64,
    pub(super) ctime: i64,
    pub(super) mtime: i64,
    pub(super) owner: Owner,
    pub(super) version: i32,
    /// Number of children ever created. The `cversion` that clients see also counts deletions; [`stat`](Self::stat) computes
    /// it.
    pub(super) cversion: i32,
    pub(super) aversion: i32,
}

impl Node {
    /// Returns a new znode.
    pub(super) fn new(data: Option<Data>, acl: AclList, owner: Owner, zxid: i64, time_ms: i64) -> Self {
        Self {
            data,
            acl,
            children: None,
            czxid: zxid,
            mzxid: zxid,
            pzxid: zxid,
            ctime: time_ms,
            mtime: time_ms,
            owner,
            version: 0,
            cversion: 0,
            aversion: 0,
        }
    }

    pub(super) fn child_count(&self) -> usize {
        self.children.as_ref().map_or(0, |children| children.len())
    }

    pub(super) fn children(&self) -> impl Iterator<Item = (&str, super::slab::Slot)> {
        self.children.iter().flat_map(|children| children.iter())
    }

    /// Returns the metadata that clients see.
    pub(super) fn stat(&self) -> Stat {
        let num_children = i32::try_from(self.child_count()).unwrap_or(i32::MAX);
        Stat {
            czxid: self.czxid,
            mzxid: self.mzxid,
            ctime: self.ctime,
            mtime: self.mtime,
            version: self.version,
            // The number of creations and deletions. All children ever created were deleted, except the current ones.
            cversion: self.cversion.wrapping_mul(2).wrapping_sub(num_children),
            aversion: self.aversion,
            // Containers appear as persistent znodes to clients.
            ephemeral_owner: self.owner.as_session().unwrap_or(0),
            data_length: i32::try_from(self.data_len()).unwrap_or(i32::MAX),
            num_children,
            pzxid: self.pzxid,
        }
    }

    /// Returns the length of the data; 0 for null.
    pub(super) fn data_len(&self) -> usize {
        self.data.as_ref().map_or(0, Data::len)
    }

    /// Returns the data for a reply.
    pub(super) fn bytes(&self) -> Option<Bytes> {
        self.data.as_ref().map(Data::to_bytes)
    }
}
