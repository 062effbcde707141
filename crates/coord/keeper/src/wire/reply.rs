//! Bodies of replies.

use bytes::Bytes;

use super::{Acl, ClientInfo, Stat};

/// Body of a reply. Empty if the reply's header has an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// No body.
    Empty,
    /// Reply to `Create` and `Sync`: a path.
    Path(String),
    /// Reply to `Create2`, `CreateContainer` and `CreateTtl`.
    PathStat {
        /// Path of the new znode. For a sequential znode it includes the counter.
        path: String,
        /// Metadata of the znode.
        stat: Stat,
    },
    /// Reply to `Exists`, `SetData` and `SetAcl`.
    Stat(Stat),
    /// Reply to `GetData` and `Reconfig`.
    Data {
        /// Data of the znode. `None` means null, which is not the same as empty data.
        data: Option<Bytes>,
        /// Metadata of the znode.
        stat: Stat,
    },
    /// Reply to `GetAcl`.
    Acl {
        /// ACL of the znode.
        acl: Vec<Acl>,
        /// Metadata of the znode.
        stat: Stat,
    },
    /// Reply to `GetChildren`: names, not paths.
    Children(Vec<String>),
    /// Reply to `GetChildren2`.
    Children2 {
        /// Names of the children, not paths.
        children: Vec<String>,
        /// Metadata of the znode.
        stat: Stat,
    },
    /// Reply to `Multi` and `MultiRead`: one result per operation.
    Multi(Vec<MultiResult>),
    /// Reply to `GetEphemerals`: paths.
    Ephemerals(Vec<String>),
    /// Reply to `GetAllChildrenNumber`.
    Count(i32),
    /// Reply to `WhoAmI`.
    WhoAmI(Vec<ClientInfo>),
    /// Reply to `Sasl`: the server's step of the exchange. Null from a ZooKeeper without SASL.
    Sasl(Option<Bytes>),
    /// Reply to `AddWatch`: an error code that is always 0.
    Error(i32),
}

/// Result of one operation of a multi or multi-read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MultiResult {
    /// Result of [`MultiOp::Create`](super::MultiOp::Create).
    Create {
        /// Path of the new znode. For a sequential znode it includes the counter.
        path: String,
    },
    /// Result of creating a container or a znode with a time to live. The operation `Create2` has the result
    /// [`Create`](Self::Create) instead, see [`MultiOp`](super::MultiOp).
    Create2 {
        /// Path of the new znode. For a sequential znode it includes the counter.
        path: String,
        /// Metadata of the znode.
        stat: Stat,
    },
    /// Result of [`MultiOp::Delete`](super::MultiOp::Delete).
    Delete,
    /// Result of [`MultiOp::SetData`](super::MultiOp::SetData).
    SetData(Stat),
    /// Result of [`MultiOp::Check`](super::MultiOp::Check).
    Check,
    /// Result of [`MultiReadOp::GetData`](super::MultiReadOp::GetData).
    GetData {
        /// Data of the znode. `None` means null, which is not the same as empty data.
        data: Option<Bytes>,
        /// Metadata of the znode.
        stat: Stat,
    },
    /// Result of [`MultiReadOp::GetChildren`](super::MultiReadOp::GetChildren): names, not paths.
    GetChildren(Vec<String>),
    /// A [`Code`](super::Code).
    ///
    /// If one operation of a multi fails, all results are errors: [`Code::Ok`](super::Code::Ok) before the failed
    /// operation, its error, and [`Code::RuntimeInconsistency`](super::Code::RuntimeInconsistency) after it. The header of
    /// the reply has no error. In a multi-read, each operation succeeds or fails alone.
    Error(i32),
}
