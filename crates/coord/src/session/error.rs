//! Errors of sessions and of calls on them.

use std::io;
use std::time::Duration;

use proto::message::NO_SESSION;

use crate::{Ended, InvalidOptions, SessionId};

/// Reason why a session could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The options are invalid.
    #[error("invalid coordination settings")]
    Options(#[from] InvalidOptions),
    /// No thread could be started for the ZooKeeper client.
    #[error("failed to start a thread for the ZooKeeper client")]
    Thread(#[source] io::Error),
    /// No server responded in time.
    #[error("{NO_SESSION} at {hosts} within {within:?}: {}", unreachable_hint(*closes))]
    Unreachable {
        /// The ensemble's connect string.
        hosts: String,
        /// Time spent trying.
        within: Duration,
        /// True if there is a single server, and it closes connections without a response. A private keeper does so for all users
        /// except root and the user that it runs as.
        closes: bool,
    },
    /// No server name could be resolved to an address.
    #[error(
        "cannot resolve ZooKeeper at {hosts} within {within:?} ({reason}): check coordination.hosts, \
         and test name resolution with getent hosts NAME"
    )]
    Names {
        /// The ensemble's connect string.
        hosts: String,
        /// Time spent trying.
        within: Duration,
        /// The error of the last name lookup.
        reason: String,
    },
    /// The ensemble rejected the credentials.
    #[error(
        "ZooKeeper at {hosts} rejected the credentials: check that coordination.auth_file contains \
         valid credentials, such as digest:USER:PASSWORD"
    )]
    AuthFailed {
        /// The ensemble's connect string.
        hosts: String,
    },
    /// The servers grant only a short session timeout, which does not exceed the lease margin. No lease could ever be
    /// valid.
    #[error(
        "ZooKeeper at {hosts} granted a session timeout of {granted:?}, which does not exceed the \
         lease margin of {margin:?}: raise maxSessionTimeout on the servers, or set the coordination \
         tick and margin to match them"
    )]
    TimeoutTooShort {
        /// The ensemble's connect string.
        hosts: String,
        /// The session timeout that the servers grant.
        granted: Duration,
        /// The configured lease margin: the time by which a lease expires before the session could expire.
        margin: Duration,
    },
    /// Any other failure that the ZooKeeper client reports.
    #[error("{NO_SESSION} at {hosts}: {reason}")]
    Other {
        /// The ensemble's connect string.
        hosts: String,
        /// The client's message.
        reason: String,
    },
}

/// Returns the hint for an unresponsive ensemble, or one whose only server closes connections immediately.
fn unreachable_hint(closes: bool) -> &'static str {
    if closes {
        "the server closes connections immediately; check its log for the reason. A private keeper requires that \
         you run taskd as root or as the keeper's user, on a kernel that identifies local users (SOCK_DIAG)"
    } else {
        "check that a quorum of servers is running and reachable from this machine"
    }
}

impl ConnectError {
    /// Returns whether a retry can succeed without a change to the configuration or the ensemble.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Unreachable { .. } | Self::Names { .. } | Self::Thread(_))
    }
}

/// The server did not confirm in time that the session is closed. The session then expires after its timeout.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("ZooKeeper did not confirm closing session {session} within {within:?}: the session will expire")]
pub struct CloseError {
    /// The session that was to be closed.
    pub session: SessionId,
    /// Time spent waiting for the confirmation.
    pub within: Duration,
}

/// A failed call to ZooKeeper, with its operation and path.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("failed to {operation} {path}: {failure}")]
pub struct CallError {
    /// The operation, as a verb: "read", "create".
    pub operation: &'static str,
    /// The path of the call.
    pub path: String,
    /// The cause.
    pub failure: CallFailure,
}

/// Cause of a failed call.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallFailure {
    /// ZooKeeper did not respond within this time.
    #[error("no response from ZooKeeper within {0:?}")]
    Deadline(Duration),
    /// The session has terminated.
    #[error("{0}")]
    Ended(Ended),
    /// The node does not exist.
    #[error("the znode does not exist")]
    NoNode,
    /// The node's ACL does not permit the operation.
    #[error("permission denied: set coordination.auth_file to match the other nodes")]
    NoAuth,
    /// Any other error. If a ZooKeeper setting is the cause ([`Limit`](crate::Limit)), the text names it.
    #[error("{0}")]
    Other(String),
}
