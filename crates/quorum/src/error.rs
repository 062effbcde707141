//! Errors from starting a quorum and from requests to it.

use std::io;
use std::time::Duration;

use coord::{CallError, CallFailure, ConnectError, Server, WriteError};
use proto::finding::Advice;
use proto::message::UPGRADE_HINT;
use proto::{ClusterId, NodeId};

use crate::record::{FEATURE_LEVEL, FORMAT};

/// Reason why no ZooKeeper session could be opened at the start.
#[derive(Debug, thiserror::Error)]
pub enum ConnectFailure {
    /// No attempt succeeded in time, or the last failure is permanent.
    #[error("failed to connect to ZooKeeper within {within:?}")]
    Failed {
        /// Time allowed for connecting.
        within: Duration,
        /// Failure of the last attempt.
        #[source]
        source: ConnectError,
    },
    /// The start was cancelled.
    #[error("the connection attempt was canceled")]
    Cancelled,
}

/// Reason why the node could not join the cluster. Nothing is left of the attempt in ZooKeeper, because the session was
/// closed.
#[derive(Debug, thiserror::Error)]
pub enum JoinFailure {
    /// No attempt succeeded in time, or the last failure is permanent.
    #[error("failed to join the cluster within {within:?}")]
    Failed {
        /// Time allowed for joining.
        within: Duration,
        /// Failure of the last attempt.
        #[source]
        source: JoinError,
    },
    /// The start was cancelled.
    #[error("the join was canceled")]
    Cancelled,
}

impl JoinFailure {
    /// Returns whether the failure is permanent and requires an operator's intervention. The usual reason is that the ZooKeeper
    /// servers contain a different cluster from the one that this node belongs to.
    pub fn is_foreign_cluster(&self) -> bool {
        matches!(self, Self::Failed { source, .. } if !source.is_transient())
    }

    /// Returns the problem that an operator must resolve before this node can join, with a hint.
    pub fn barrier(&self) -> Option<Advice> {
        match self {
            Self::Failed { source, .. } => source.barrier(),
            Self::Cancelled => None,
        }
    }
}

/// Reason why one attempt to join the cluster failed.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The session could not be opened.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// A ZooKeeper call failed.
    #[error(transparent)]
    Call(CallError),
    /// The ACLs of the cluster's data deny access to this node.
    #[error("{}", self.advice())]
    AccessDenied {
        /// Path of the znode that this node may not access.
        path: String,
    },
    /// There is no cluster yet, and servers that should form an ensemble are running standalone. A cluster that was created on
    /// one of them would be invisible to the nodes that connect to another.
    #[error("{}", alone(lone, named))]
    Alone {
        /// The standalone servers.
        lone: Vec<Server>,
        /// All servers of the connect string.
        named: Vec<Server>,
    },
    /// A write to ZooKeeper failed.
    #[error("failed to {what}")]
    Write {
        /// The failed operation, as a verb phrase: "remove PATH".
        what: String,
        /// Cause of the failure.
        #[source]
        source: WriteError,
    },
    /// The node's identity could not be read or stored durably.
    #[error("failed to store this node's identity in its data directory")]
    Identity(#[source] io::Error),
    /// The ZooKeeper servers contain a different cluster from the one that the node belongs to.
    #[error("{}", self.advice())]
    Foreign {
        /// The cluster that the node belongs to.
        expected: ClusterId,
        /// The cluster that was found.
        found: ClusterId,
        /// Path of the record that names the cluster.
        path: String,
    },
    /// The node belongs to a cluster, but the ZooKeeper servers contain none.
    #[error("{}", self.advice())]
    Wiped {
        /// The cluster that the node belongs to.
        expected: ClusterId,
        /// Path of the missing record.
        path: String,
    },
    /// This release does not support the format of the cluster's data.
    #[error("{}", self.advice())]
    Format {
        /// Format of the cluster's data.
        found: u32,
        /// Path of the cluster's record.
        path: String,
    },
    /// The cluster uses features that this release does not support.
    #[error("{}", self.advice())]
    Level {
        /// The cluster's [feature level](proto::level).
        found: u32,
        /// Path of the cluster's record.
        path: String,
    },
    /// The record that names the cluster is missing or cannot be decoded.
    #[error("{}", self.advice())]
    Garbage {
        /// Path of the record.
        path: String,
        /// A description of the defect.
        reason: String,
    },
    /// The ZooKeeper servers grant only a short session timeout, which does not exceed the lease margin. No lease could
    /// ever be valid.
    #[error("{}", self.advice())]
    TimeoutTooShort {
        /// The session timeout that the servers grant.
        negotiated: Duration,
        /// The configured lease margin: how much earlier than the session a lease expires.
        margin: Duration,
    },
    /// The attempt took longer than this time.
    #[error("timed out after {0:?}")]
    Deadline(Duration),
    /// The attempt was cancelled.
    #[error("canceled")]
    Cancelled,
}

impl JoinError {
    /// Returns the message as a problem and a hint.
    pub(crate) fn advice(&self) -> Advice {
        const VERSION: &str = env!("CARGO_PKG_VERSION");
        match self {
            Self::AccessDenied { path } => Advice::new(
                &format!("ZooKeeper rejected this node's credentials for {path}"),
                "set coordination.auth_file to match the other nodes, and restart taskd",
            ),
            Self::Foreign { expected, found, path } => Advice::new(
                &format!("this node belongs to cluster {expected}, but {path} belongs to cluster {found}"),
                "check the coordination hosts and root; to join that cluster, stop the node and \
                 move its data directory aside; if the ensemble was replaced by mistake, restore it",
            ),
            Self::Wiped { expected, path } => Advice::new(
                &format!(
                    "this node belongs to cluster {expected}, which was not found on these ZooKeeper \
                     servers ({path} does not exist)"
                ),
                "restore the servers' data, or correct coordination.hosts or coordination.root; \
                 to create an empty cluster, stop every node, move its data directory aside and \
                 restart it",
            ),
            Self::Format { found, path } => Advice::new(
                &format!("{path} has format {found}, but this release of taskd supports format {FORMAT}"),
                "run the same release as the other nodes",
            ),
            Self::Level { found, path } => Advice::new(
                &format!(
                    "{path} is at feature level {found}, but this release of taskd ({VERSION}) \
                     supports only up to level {FEATURE_LEVEL}"
                ),
                UPGRADE_HINT.trim_start_matches(": "),
            ),
            Self::Garbage { path, reason } => Advice::new(
                &format!("{path} does not contain valid taskd data"),
                format!("{reason}; check whether another application uses the same root"),
            ),
            Self::TimeoutTooShort { negotiated, margin } => Advice::new(
                &format!(
                    "ZooKeeper granted a session timeout of {negotiated:?}, which does not exceed \
                     the lease margin of {margin:?}"
                ),
                "raise maxSessionTimeout on the servers, or lower their tickTime and the \
                 configured margin",
            ),
            Self::Alone { lone, named } => alone(lone, named),
            Self::Connect(_)
            | Self::Call(_)
            | Self::Write { .. }
            | Self::Identity(_)
            | Self::Deadline(_)
            | Self::Cancelled => Advice::new(&self.to_string(), "check this node's log"),
        }
    }

    /// Returns true if a different cluster has replaced the node's own.
    pub const fn is_replaced(&self) -> bool {
        matches!(self, Self::Foreign { .. })
    }

    /// Returns whether a retry can succeed without a change to the configuration or the ensemble.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Connect(error) => error.is_transient(),
            Self::Call(_)
            | Self::AccessDenied { .. }
            | Self::Alone { .. }
            | Self::Write { .. }
            | Self::Deadline(_)
            | Self::Cancelled => true,
            // A task can fill the disk, and the space is freed when it finishes.
            Self::Identity(error) => {
                matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
            }
            Self::Foreign { .. }
            | Self::Wiped { .. }
            | Self::Format { .. }
            | Self::Level { .. }
            | Self::Garbage { .. }
            | Self::TimeoutTooShort { .. } => false,
        }
    }

    /// Returns the problem that an operator must resolve before this node can join, with a hint.
    pub fn barrier(&self) -> Option<Advice> {
        match self {
            Self::AccessDenied { .. }
            | Self::Alone { .. }
            | Self::Foreign { .. }
            | Self::Wiped { .. }
            | Self::Format { .. }
            | Self::Level { .. }
            | Self::TimeoutTooShort { .. } => Some(self.advice()),
            Self::Connect(_)
            | Self::Call(_)
            | Self::Write { .. }
            | Self::Identity(_)
            | Self::Garbage { .. }
            | Self::Deadline(_)
            | Self::Cancelled => None,
        }
    }
}

impl From<CallError> for JoinError {
    fn from(error: CallError) -> Self {
        match error.failure {
            CallFailure::NoAuth => Self::AccessDenied { path: error.path },
            _ => Self::Call(error),
        }
    }
}

/// Names the standalone servers, and the command that makes them members of the ensemble of all `named` servers.
fn alone(lone: &[Server], named: &[Server]) -> Advice {
    // The setup command rejects other sizes, and assumes the default port.
    if !(3..=7).contains(&named.len()) || named.iter().any(|server| server.port != 2181) {
        let lone: Vec<_> = lone.iter().map(ToString::to_string).collect();
        return Advice::new(
            &format!(
                "coordination.hosts lists {} servers, but includes standalone ones ({})",
                named.len(),
                lone.join(", ")
            ),
            "configure an ensemble of three or five servers; see taskd coordination setup --help",
        );
    }
    let hosts = |servers: &[Server]| servers.iter().map(|server| server.host.clone()).collect::<Vec<_>>();
    let are = if lone.len() == 1 { "is" } else { "are" };
    let (count, members, lone) = (named.len(), hosts(named).join(","), text::and(&hosts(lone)));
    Advice::new(
        &format!("{lone} {are} running standalone, but coordination.hosts lists {count} servers"),
        format!("on {lone}, run taskd coordination setup --members {members}"),
    )
}

/// Reason why a node's election priority could not be set.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PriorityError {
    /// There is no member of this name, and no priority to change.
    #[error("{node} is not a member of this cluster; members are {members}")]
    NoSuchNode {
        /// The unknown node.
        node: NodeId,
        /// Names of the current members, separated by commas.
        members: String,
    },
    /// Other nodes repeatedly modified the priorities concurrently.
    #[error("the priorities were modified concurrently: check them and try again")]
    Contended,
    /// The priority may or may not have been set. Repeating the request is safe.
    #[error("the priority may or may not have been set: {0}")]
    Unknown(String),
    /// The priority was not set.
    #[error("the priority was not set: {0}")]
    Failed(String),
    /// This node no longer takes part in the cluster.
    #[error("this node is stopping")]
    Stopped,
}

/// Reason why a node could not be removed from the list of known nodes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RemoveNodeError {
    /// The node is still a member of the cluster.
    #[error("{0} is a member of the cluster: stop it first")]
    Present(NodeId),
    /// The list does not contain the node.
    #[error("node {node} is not listed as missing{}", if absent.is_empty() { String::new() } else { format!("; missing nodes: {absent}") })]
    NotKnown {
        /// The unknown node.
        node: NodeId,
        /// Names of the nodes that have left and can be removed, separated by commas.
        absent: String,
    },
    /// Other nodes repeatedly modified the list concurrently.
    #[error("the node list was modified concurrently: try again")]
    Contended,
    /// The node may or may not have been removed.
    #[error("the node may or may not have been removed: {0}; it is safe to retry the command")]
    Unknown(String),
    /// The list was not changed.
    #[error("nothing was changed: {0}")]
    Failed(String),
    /// This node no longer takes part in the cluster.
    #[error("this node is stopping")]
    Stopped,
}

/// Reason why the cluster's feature level could not be raised.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UpgradeError {
    /// A node still runs a release that does not support the new level. The message names the node and suggests a fix.
    #[error("nothing was changed: {0}")]
    Behind(String),
    /// Other nodes repeatedly modified the cluster's record concurrently.
    #[error("the cluster record was modified concurrently: check its state and try again")]
    Contended,
    /// The level may or may not have been raised. Repeating the request is safe.
    #[error("the feature level may or may not have been raised: {0}; it is safe to retry the command")]
    Unknown(String),
    /// The level was not raised.
    #[error("nothing was changed: {0}")]
    Failed(String),
    /// This node no longer takes part in the cluster.
    #[error("this node is stopping")]
    Stopped,
}
