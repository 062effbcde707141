//! Bodies of requests.

use bytes::Bytes;

use super::{Acl, CreateMode, OpCode};

/// Body of the requests that create a znode without a time to live.
///
/// `flags` is kept as a number, because unknown flags get an error reply rather than a decoding error.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Create {
    /// Path of the new znode. For a sequential mode, the server appends a counter.
    pub path: String,
    /// Data of the new znode. `None` means null, which is not the same as empty data.
    pub data: Option<Bytes>,
    /// ACL of the new znode. Null is decoded as an empty ACL, because ZooKeeper rejects both with the same error.
    pub acl: Vec<Acl>,
    /// Number of a [`CreateMode`]; unknown numbers are possible.
    pub flags: i32,
}

impl Create {
    /// Returns the mode that the flags encode; `None` if they are unknown.
    #[must_use]
    pub fn mode(&self) -> Option<CreateMode> {
        CreateMode::from_flags(self.flags)
    }
}

/// Body of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Creates a znode; the reply has its path ([`OpCode::Create`]).
    Create(Create),
    /// Creates a znode; the reply has its path and stat ([`OpCode::Create2`]).
    Create2(Create),
    /// Creates a container ([`OpCode::CreateContainer`]).
    CreateContainer(Create),
    /// Creates a znode with a time to live ([`OpCode::CreateTtl`]).
    CreateTtl {
        /// Path, data, ACL and flags.
        create: Create,
        /// Time to live in milliseconds.
        ttl: i64,
    },
    /// Deletes a znode without children ([`OpCode::Delete`]).
    Delete {
        /// Path of the znode.
        path: String,
        /// Expected version of the data; -1 accepts any.
        version: i32,
    },
    /// Checks whether a znode exists ([`OpCode::Exists`]).
    Exists {
        /// Path of the znode.
        path: String,
        /// Set if the request also sets a one-time watch, which is possible even if the znode does not exist.
        watch: bool,
    },
    /// Reads a znode's data and stat ([`OpCode::GetData`]).
    GetData {
        /// Path of the znode.
        path: String,
        /// Set if the request also sets a one-time watch on the data.
        watch: bool,
    },
    /// Replaces a znode's data ([`OpCode::SetData`]).
    SetData {
        /// Path of the znode.
        path: String,
        /// The new data. `None` means null, which is not the same as empty data.
        data: Option<Bytes>,
        /// Expected version of the data; -1 accepts any.
        version: i32,
    },
    /// Reads a znode's ACL and stat ([`OpCode::GetAcl`]).
    GetAcl {
        /// Path of the znode.
        path: String,
    },
    /// Replaces a znode's ACL ([`OpCode::SetAcl`]).
    SetAcl {
        /// Path of the znode.
        path: String,
        /// The new ACL. Null is decoded as an empty ACL.
        acl: Vec<Acl>,
        /// Expected version of the ACL; -1 accepts any.
        version: i32,
    },
    /// Lists a znode's children ([`OpCode::GetChildren`]).
    GetChildren {
        /// Path of the znode.
        path: String,
        /// Set if the request also sets a one-time watch on the list of children.
        watch: bool,
    },
    /// Lists a znode's children, with its stat ([`OpCode::GetChildren2`]).
    GetChildren2 {
        /// Path of the znode.
        path: String,
        /// Set if the request also sets a one-time watch on the list of children.
        watch: bool,
    },
    /// Waits until the server has applied all writes committed so far ([`OpCode::Sync`]).
    Sync {
        /// Any path; the reply repeats it.
        path: String,
    },
    /// Keeps the session alive ([`OpCode::Ping`]).
    Ping,
    /// Checks the version of a znode ([`OpCode::Check`]).
    Check {
        /// Path of the znode.
        path: String,
        /// Expected version of the data; -1 accepts any.
        version: i32,
    },
    /// Performs several writes, all or none ([`OpCode::Multi`]).
    Multi(Vec<MultiOp>),
    /// Performs several reads ([`OpCode::MultiRead`]).
    MultiRead(Vec<MultiReadOp>),
    /// Sets one-time watches again after a reconnect ([`OpCode::SetWatches`]).
    SetWatches {
        /// Last zxid that the client has seen. If a watched znode has changed since then, its event is sent immediately.
        relative_zxid: i64,
        /// One-time watches to set again.
        watches: Watches,
    },
    /// Sets one-time and persistent watches again after a reconnect ([`OpCode::SetWatches2`]).
    SetWatches2 {
        /// Last zxid that the client has seen. If a watched znode has changed since then, its event is sent immediately.
        relative_zxid: i64,
        /// One-time watches to set again.
        watches: Watches,
        /// Paths of the persistent watches to set again.
        persistent: Vec<String>,
        /// Paths of the persistent recursive watches to set again.
        persistent_recursive: Vec<String>,
    },
    /// Adds a persistent watch ([`OpCode::AddWatch`]).
    AddWatch {
        /// Path of the znode.
        path: String,
        /// Number of an [`AddWatchMode`](super::AddWatchMode); unknown numbers are possible.
        mode: i32,
    },
    /// Checks whether a path is watched ([`OpCode::CheckWatches`]).
    CheckWatches {
        /// Path of the znode.
        path: String,
        /// Number of a [`WatcherKind`](super::WatcherKind); unknown numbers are possible.
        kind: i32,
    },
    /// Removes the connection's watches of a path ([`OpCode::RemoveWatches`]).
    RemoveWatches {
        /// Path of the znode.
        path: String,
        /// Number of a [`WatcherKind`](super::WatcherKind); unknown numbers are possible.
        kind: i32,
    },
    /// Adds an identity to the connection ([`OpCode::Auth`]).
    Auth {
        /// Unused field of the protocol.
        kind: i32,
        /// The authentication scheme. Null is decoded as an empty string, which is not the name of any scheme.
        scheme: String,
        /// The credentials, in the scheme's format. Null is rejected by schemes that need them.
        auth: Option<Bytes>,
    },
    /// Sends one step of a SASL exchange ([`OpCode::Sasl`]).
    Sasl {
        /// Token from the client's SASL library.
        token: Option<Bytes>,
    },
    /// Changes the members of the ensemble ([`OpCode::Reconfig`]).
    Reconfig {
        /// Servers to add, separated by commas.
        joining: Option<String>,
        /// Servers to remove, separated by commas.
        leaving: Option<String>,
        /// The complete new list of servers, instead of `joining` and `leaving`.
        members: Option<String>,
        /// Expected version of the configuration; -1 accepts any.
        config_id: i64,
    },
    /// Lists the session's ephemeral znodes ([`OpCode::GetEphemerals`]).
    GetEphemerals {
        /// Prefix of the paths to list. An empty prefix lists all paths, and null is decoded as an empty prefix.
        prefix: String,
    },
    /// Counts all descendants of a znode ([`OpCode::GetAllChildrenNumber`]).
    GetAllChildrenNumber {
        /// Path of the znode.
        path: String,
    },
    /// Lists the identities of the connection ([`OpCode::WhoAmI`]).
    WhoAmI,
    /// Closes the session ([`OpCode::CloseSession`]).
    CloseSession,
}

/// Paths of one-time watches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Watches {
    /// Paths of data watches on existing znodes.
    pub data: Vec<String>,
    /// Paths of znodes that did not exist, and whose creation the client waits for.
    pub exist: Vec<String>,
    /// Paths of child watches.
    pub child: Vec<String>,
}

/// Operation of a [`Request::Multi`].
///
/// There is no `Create2`, because ZooKeeper determines the znode's type from the flags of a create, not from its op code.
/// Container flags create a container. Ordinary flags create an ordinary znode, and the result has no stat even if the op code is
/// [`OpCode::Create2`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MultiOp {
    /// Creates an ordinary znode. The flags may be unknown, but are not those of a container or of a time to live.
    Create(Create),
    /// Creates a container, because the flags are those of a container.
    CreateContainer(Create),
    /// Creates a znode with a time to live, which both the op code and the flags specify.
    CreateTtl {
        /// Path, data, ACL and flags.
        create: Create,
        /// Time to live in milliseconds.
        ttl: i64,
    },
    /// Deletes a znode without children.
    Delete {
        /// Path of the znode.
        path: String,
        /// Expected version of the data; -1 accepts any.
        version: i32,
    },
    /// Replaces a znode's data.
    SetData {
        /// Path of the znode.
        path: String,
        /// The new data. `None` means null, which is not the same as empty data.
        data: Option<Bytes>,
        /// Expected version of the data; -1 accepts any.
        version: i32,
    },
    /// Checks the version of a znode.
    Check {
        /// Path of the znode.
        path: String,
        /// Expected version of the data; -1 accepts any.
        version: i32,
    },
}

/// Operation of a [`Request::MultiRead`]. In the protocol each operation also has a watch flag, which ZooKeeper ignores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MultiReadOp {
    /// Reads a znode's data and stat.
    GetData {
        /// Path of the znode.
        path: String,
    },
    /// Lists a znode's children.
    GetChildren {
        /// Path of the znode.
        path: String,
    },
}

impl Request {
    /// Returns the op code for the header of this request.
    #[must_use]
    pub const fn op(&self) -> OpCode {
        match self {
            Self::Create(_) => OpCode::Create,
            Self::Create2(_) => OpCode::Create2,
            Self::CreateContainer(_) => OpCode::CreateContainer,
            Self::CreateTtl { .. } => OpCode::CreateTtl,
            Self::Delete { .. } => OpCode::Delete,
            Self::Exists { .. } => OpCode::Exists,
            Self::GetData { .. } => OpCode::GetData,
            Self::SetData { .. } => OpCode::SetData,
            Self::GetAcl { .. } => OpCode::GetAcl,
            Self::SetAcl { .. } => OpCode::SetAcl,
            Self::GetChildren { .. } => OpCode::GetChildren,
            Self::GetChildren2 { .. } => OpCode::GetChildren2,
            Self::Sync { .. } => OpCode::Sync,
            Self::Ping => OpCode::Ping,
            Self::Check { .. } => OpCode::Check,
            Self::Multi(_) => OpCode::Multi,
            Self::MultiRead(_) => OpCode::MultiRead,
            Self::SetWatches { .. } => OpCode::SetWatches,
            Self::SetWatches2 { .. } => OpCode::SetWatches2,
            Self::AddWatch { .. } => OpCode::AddWatch,
            Self::CheckWatches { .. } => OpCode::CheckWatches,
            Self::RemoveWatches { .. } => OpCode::RemoveWatches,
            Self::Auth { .. } => OpCode::Auth,
            Self::Sasl { .. } => OpCode::Sasl,
            Self::Reconfig { .. } => OpCode::Reconfig,
            Self::GetEphemerals { .. } => OpCode::GetEphemerals,
            Self::GetAllChildrenNumber { .. } => OpCode::GetAllChildrenNumber,
            Self::WhoAmI => OpCode::WhoAmI,
            Self::CloseSession => OpCode::CloseSession,
        }
    }
}

impl MultiOp {
    /// Returns the op code for the header of this operation.
    #[must_use]
    pub const fn op(&self) -> OpCode {
        match self {
            Self::Create(_) => OpCode::Create,
            Self::CreateContainer(_) => OpCode::CreateContainer,
            Self::CreateTtl { .. } => OpCode::CreateTtl,
            Self::Delete { .. } => OpCode::Delete,
            Self::SetData { .. } => OpCode::SetData,
            Self::Check { .. } => OpCode::Check,
        }
    }
}
