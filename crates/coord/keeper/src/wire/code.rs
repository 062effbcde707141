//! Op codes and error codes of the protocol.

/// Declares an enum with explicit `i32` values, and the conversions between these values and the enum.
macro_rules! numbered {
    ($(#[$meta:meta])* $name:ident, $what:literal { $($(#[$doc:meta])* $variant:ident = $value:literal,)+ }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(i32)]
        pub enum $name {
            $($(#[$doc])* $variant = $value,)+
        }

        impl $name {
            /// All values, in the order of declaration.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)+];

            /// Returns the number on the wire.
            #[must_use]
            pub const fn number(self) -> i32 {
                self as i32
            }
        }

        impl TryFrom<i32> for $name {
            type Error = $crate::wire::DecodeError;

            fn try_from(number: i32) -> Result<Self, $crate::wire::DecodeError> {
                match number {
                    $($value => Ok(Self::$variant),)+
                    _ => Err($crate::wire::DecodeError::UnknownNumber { what: $what, number }),
                }
            }
        }
    };
}
pub(super) use numbered;

numbered! {
    /// Kind of a request, from its header.
    OpCode, "op code" {
        /// Marks watch events; clients never send it.
        Notification = 0,
        /// Creates a znode. The reply has its path.
        Create = 1,
        /// Deletes a znode.
        Delete = 2,
        /// Checks whether a znode exists. The reply has its stat.
        Exists = 3,
        /// Reads a znode's data and stat.
        GetData = 4,
        /// Replaces a znode's data.
        SetData = 5,
        /// Reads a znode's ACL and stat.
        GetAcl = 6,
        /// Replaces a znode's ACL.
        SetAcl = 7,
        /// Lists the names of a znode's children.
        GetChildren = 8,
        /// Waits until the server has applied all writes committed so far.
        Sync = 9,
        /// Keeps the session alive.
        Ping = 11,
        /// Lists the names of a znode's children, with its stat.
        GetChildren2 = 12,
        /// Checks the version of a znode. Useful only within a multi.
        Check = 13,
        /// Performs several writes, all or none.
        Multi = 14,
        /// Creates a znode. The reply has its path and stat.
        Create2 = 15,
        /// Changes the members of the ensemble.
        Reconfig = 16,
        /// Checks whether a path is watched.
        CheckWatches = 17,
        /// Removes watches from a path.
        RemoveWatches = 18,
        /// Creates a container znode.
        CreateContainer = 19,
        /// Deletes an empty container. Used inside ZooKeeper; clients never send it.
        DeleteContainer = 20,
        /// Creates a znode with a time to live.
        CreateTtl = 21,
        /// Performs several reads in one request.
        MultiRead = 22,
        /// Adds an identity to the connection.
        Auth = 100,
        /// Sets one-time watches again after a reconnect.
        SetWatches = 101,
        /// Sends one step of a SASL exchange.
        Sasl = 102,
        /// Lists the ephemeral znodes of the session.
        GetEphemerals = 103,
        /// Counts all descendants of a znode.
        GetAllChildrenNumber = 104,
        /// Sets one-time and persistent watches again after a reconnect.
        SetWatches2 = 105,
        /// Adds a persistent watch.
        AddWatch = 106,
        /// Lists the identities of the connection.
        WhoAmI = 107,
        /// Opens a session. Used inside the server; clients send a connect request instead.
        CreateSession = -10,
        /// Closes the session.
        CloseSession = -11,
        /// Marks a failed operation in the results of a multi.
        Error = -1,
    }
}

numbered! {
    /// Result code in the header of a reply (`KeeperException.Code` in ZooKeeper).
    Code, "error code" {
        /// The request succeeded.
        Ok = 0,
        /// Unspecified system error. Codes between this and `ApiError` are system errors.
        SystemError = -1,
        /// In the results of a multi: the operation was not tried, because an earlier operation failed.
        RuntimeInconsistency = -2,
        /// The server found inconsistent data.
        DataInconsistency = -3,
        /// The connection was lost. Reported by client libraries, never sent.
        ConnectionLoss = -4,
        /// The body of the request is malformed.
        MarshallingError = -5,
        /// The server does not implement the request.
        Unimplemented = -6,
        /// The request timed out. Reported by client libraries, never sent.
        OperationTimeout = -7,
        /// An argument is invalid.
        BadArguments = -8,
        /// The session is unknown. Used between servers only.
        UnknownSession = -12,
        /// The ensemble after a reconfiguration would have no quorum.
        NewConfigNoQuorum = -13,
        /// Another reconfiguration is in progress.
        ReconfigInProgress = -14,
        /// Unspecified error of a valid request. Lower codes specify why such a request failed.
        ApiError = -100,
        /// The znode or its parent does not exist.
        NoNode = -101,
        /// The ACL does not permit the operation.
        NoAuth = -102,
        /// The version of the znode is not the expected version.
        BadVersion = -103,
        /// The parent is an ephemeral znode, which cannot have children.
        NoChildrenForEphemerals = -108,
        /// A znode with this path exists.
        NodeExists = -110,
        /// The znode has children.
        NotEmpty = -111,
        /// The session has expired or was closed.
        SessionExpired = -112,
        /// A callback is invalid. Reported by client libraries, never sent.
        InvalidCallback = -113,
        /// The ACL is empty or has an invalid entry.
        InvalidAcl = -114,
        /// The credentials were rejected.
        AuthFailed = -115,
        /// The session has moved to another server.
        SessionMoved = -118,
        /// A write was sent to a read-only server.
        NotReadOnly = -119,
        /// An ephemeral znode was requested by a local session, which cannot have any.
        EphemeralOnLocalSession = -120,
        /// The path has no watch of the requested kind.
        NoWatcher = -121,
        /// The server took too long to handle the request.
        RequestTimeout = -122,
        /// Reconfiguration is disabled.
        ReconfigDisabled = -123,
        /// The server requires SASL authentication first.
        SessionClosedRequireSaslAuth = -124,
        /// The write would exceed a quota.
        QuotaExceeded = -125,
        /// The server rejects the request because it is overloaded.
        ThrottledOp = -127,
    }
}
