//! Records used by requests and replies.

use bytes::Bytes;

use super::code::numbered;

/// Xid of watch events.
pub const XID_NOTIFICATION: i32 = -1;
/// Xid of pings and their replies.
pub const XID_PING: i32 = -2;

/// Metadata of a znode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Stat {
    /// Zxid of the znode's creation.
    pub czxid: i64,
    /// Zxid of the last change to the data.
    pub mzxid: i64,
    /// Time of the creation, in milliseconds since 1970.
    pub ctime: i64,
    /// Time of the last change to the data, in milliseconds since 1970.
    pub mtime: i64,
    /// Number of changes to the data.
    pub version: i32,
    /// Number of creations and deletions of children.
    pub cversion: i32,
    /// Number of changes to the ACL.
    pub aversion: i32,
    /// Id of the session that owns an ephemeral znode; otherwise 0.
    pub ephemeral_owner: i64,
    /// Length of the data in bytes; 0 for null.
    pub data_length: i32,
    /// Number of children.
    pub num_children: i32,
    /// Zxid of the last creation or deletion of a child.
    pub pzxid: i64,
}

/// Set of permissions, as a bit mask.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Perms(pub i32);

impl Perms {
    /// Permission to read data and list children.
    pub const READ: Self = Self(1);
    /// Permission to set data.
    pub const WRITE: Self = Self(1 << 1);
    /// Permission to create children.
    pub const CREATE: Self = Self(1 << 2);
    /// Permission to delete children.
    pub const DELETE: Self = Self(1 << 3);
    /// Permission to set the ACL.
    pub const ADMIN: Self = Self(1 << 4);
    /// Every permission.
    pub const ALL: Self = Self(31);

    /// Returns whether the sets have a permission in common.
    #[must_use]
    pub const fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    /// Returns the permissions of both sets.
    #[must_use]
    pub const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// Identity of a client, within an authentication scheme.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id {
    /// The scheme: `world`, `auth`, `digest`, `ip` …
    pub scheme: String,
    /// The identity in the scheme's format: `anyone`, `user:hash`, an address.
    pub id: String,
}

/// Entry of an access control list.
///
/// A null scheme is decoded as an empty scheme, because ZooKeeper rejects both with [`InvalidAcl`](super::Code::InvalidAcl).
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Acl {
    /// Permissions that the entry grants.
    pub perms: Perms,
    /// Authentication scheme of the identity that has these permissions, for example `digest`.
    pub scheme: String,
    /// Identity that has these permissions, for example `user:hash`. `None` means null, which ZooKeeper rejects with a different
    /// error than an empty identity, and only once it checks this entry.
    pub id: Option<String>,
}

impl Acl {
    /// Returns the bytes of scheme and id.
    #[must_use]
    pub fn text_bytes(&self) -> usize {
        self.scheme.len() + self.id.as_ref().map_or(0, String::len)
    }

    /// Returns the ACL that permits everything to every client: `world:anyone` with all permissions.
    #[must_use]
    pub fn open() -> Vec<Self> {
        vec![Self { perms: Perms::ALL, scheme: "world".to_owned(), id: Some("anyone".to_owned()) }]
    }
}

/// Identity of a connection in the reply to `WhoAmI`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ClientInfo {
    /// The authentication scheme.
    pub scheme: String,
    /// The user or address, without the hash of a password.
    pub user: String,
}

/// First frame from a client: opens or resumes a session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnectRequest {
    /// Version of the protocol, always 0.
    pub protocol_version: i32,
    /// Highest zxid that the client has seen. A server that has not reached this zxid closes the connection.
    pub last_zxid_seen: i64,
    /// Requested session timeout in milliseconds.
    pub timeout_ms: i32,
    /// Id of the session to resume; 0 opens a new session.
    pub session_id: i64,
    /// Password of the session to resume. Null is decoded as empty.
    pub password: Bytes,
    /// Set if the client accepts a read-only server. Clients before 3.4 do not send this field.
    pub read_only: Option<bool>,
}

/// First frame from a server: the response to a [`ConnectRequest`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConnectResponse {
    /// Version of the protocol, always 0.
    pub protocol_version: i32,
    /// Negotiated session timeout in milliseconds; 0 if the session was rejected.
    pub timeout_ms: i32,
    /// Id of the session; 0 if the session was rejected.
    pub session_id: i64,
    /// Password for resuming the session; zeros if the session was rejected.
    pub password: [u8; 16],
    /// Set if the server is read-only. Sent only to clients that sent their own `read_only`.
    pub read_only: Option<bool>,
}

/// Header of every request after the first frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestHeader {
    /// Number chosen by the client, repeated in the reply.
    pub xid: i32,
    /// Op code as received; it may be unknown.
    pub op: i32,
}

/// Header of every reply and watch event after the first frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyHeader {
    /// Xid of the request; [`XID_NOTIFICATION`] for a watch event.
    pub xid: i32,
    /// Zxid of the last transaction applied by the server.
    pub zxid: i64,
    /// A [`Code`](super::Code). Stored as a number, because a client may receive codes that it does not know.
    pub err: i32,
}

numbered! {
    /// Kind of a watch event.
    EventKind, "event kind" {
        /// The state of the session changed. Reported by client libraries, never sent.
        None = -1,
        /// The znode was created.
        NodeCreated = 1,
        /// The znode was deleted.
        NodeDeleted = 2,
        /// The data of the znode changed.
        NodeDataChanged = 3,
        /// A child of the znode was created or deleted.
        NodeChildrenChanged = 4,
        /// A data watch was removed. Reported by client libraries, never sent.
        DataWatchRemoved = 5,
        /// A child watch was removed. Reported by client libraries, never sent.
        ChildWatchRemoved = 6,
        /// A persistent watch was removed. Reported by client libraries, never sent.
        PersistentWatchRemoved = 7,
    }
}

/// Session state in every watch event from a server (`SyncConnected`).
pub const STATE_SYNC_CONNECTED: i32 = 3;

/// Event sent to a client whose watch fired.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct WatchedEvent {
    /// Kind of the event.
    pub kind: EventKind,
    /// State of the session; [`STATE_SYNC_CONNECTED`] in events from a server.
    pub state: i32,
    /// Path of the znode.
    pub path: String,
}

impl WatchedEvent {
    /// Creates an event as a server sends it.
    #[must_use]
    pub fn new(kind: EventKind, path: impl Into<String>) -> Self {
        Self { kind, state: STATE_SYNC_CONNECTED, path: path.into() }
    }
}

numbered! {
    /// Type of a znode to create, from the flags of the request. Servers reject unknown flags with
    /// [`BadArguments`](super::Code::BadArguments).
    CreateMode, "create flags" {
        /// Persistent: exists until it is deleted.
        Persistent = 0,
        /// Ephemeral: deleted when its session is closed or expires.
        Ephemeral = 1,
        /// Persistent, with a counter appended to the name.
        PersistentSequential = 2,
        /// Ephemeral, with a counter appended to the name.
        EphemeralSequential = 3,
        /// Container: deleted by the server some time after its last child is deleted.
        Container = 4,
        /// Persistent with a time to live: deleted after that time without a change, if it has no children.
        Ttl = 5,
        /// Persistent with a time to live, and a counter appended to the name.
        TtlSequential = 6,
    }
}

impl CreateMode {
    /// Returns the mode for a request's flags; `None` if they are unknown.
    #[must_use]
    pub fn from_flags(flags: i32) -> Option<Self> {
        Self::try_from(flags).ok()
    }

    /// Returns whether the znode is ephemeral.
    #[must_use]
    pub const fn is_ephemeral(self) -> bool {
        matches!(self, Self::Ephemeral | Self::EphemeralSequential)
    }

    /// Returns whether a counter is appended to the name.
    #[must_use]
    pub const fn is_sequential(self) -> bool {
        matches!(self, Self::PersistentSequential | Self::EphemeralSequential | Self::TtlSequential)
    }

    /// Returns whether the znode is a container.
    #[must_use]
    pub const fn is_container(self) -> bool {
        matches!(self, Self::Container)
    }

    /// Returns whether the znode has a time to live.
    #[must_use]
    pub const fn is_ttl(self) -> bool {
        matches!(self, Self::Ttl | Self::TtlSequential)
    }
}

numbered! {
    /// Kind of the watches in `CheckWatches` and `RemoveWatches` requests.
    WatcherKind, "watcher kind" {
        /// Child watches, set by listing children.
        Children = 1,
        /// Data watches, set by reading data or testing existence.
        Data = 2,
        /// Child watches and data watches.
        Any = 3,
    }
}

numbered! {
    /// Kind of the watch in an `AddWatch` request.
    AddWatchMode, "watch mode" {
        /// Persistent watch on one znode.
        Persistent = 0,
        /// Persistent watch on a znode and all its descendants.
        PersistentRecursive = 1,
    }
}
