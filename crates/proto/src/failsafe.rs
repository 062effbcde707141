//! Failsafe mode: the promises that nodes exchange while ZooKeeper is unavailable, and its status.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::vip::ServiceName;
use crate::{AttemptId, ClusterId, NodeId};

/// The nodes of a roster.
pub type Peers = BTreeMap<NodeId, Peer>;

/// A node on the roster.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Peer {
    /// The address of the node's RPC server.
    pub address: String,
    /// A random number that distinguishes the node from an earlier one with the same name and another data directory.
    pub identity: u32,
}

/// The attempts or the service that a holder requests to keep while ZooKeeper is unavailable.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Subject {
    /// The running attempts of a node or a worker.
    Attempts(NodeId),
    /// The addresses of a virtual IP service.
    Service {
        /// The name of the service.
        name: ServiceName,
        /// The version of the service's `term` after the holder took the service.
        term: i32,
        /// The revision of the cluster configuration that the holder uses.
        revision: u64,
    },
}

/// A request for promises.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PromiseRequest {
    /// The cluster of the sender.
    pub cluster: ClusterId,
    /// The identities of all nodes that receive this request, including the sender. Empty if `digest` is set.
    pub asked: BTreeMap<NodeId, u32>,
    /// The digest of the nodes that receive this request, in place of a long list. A node whose roster has another digest promises
    /// nothing, and neither does a release before 0.5.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<u128>,
    /// False for a trial, which only determines whether the node would promise.
    pub is_binding: bool,
    /// The attempts and services for which the sender requests promises.
    pub subjects: Vec<Subject>,
    /// The attempts that a promise for [`Subject::Attempts`] would extend. Release 0.3 does not list them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempts: Option<Vec<AttemptId>>,
}

/// The response to a [`PromiseRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PromiseResponse {
    /// The responding node.
    pub node: NodeId,
    /// True if the node is the leader and responds to heartbeats.
    pub is_serving: bool,
    /// The nodes on the responder's roster that did not receive the request. If there are any, nothing is promised.
    pub unasked: Peers,
    /// True if the request had a digest, and it is that of the responder's roster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_same_roster: bool,
    /// For each subject, the duration of the promise in milliseconds.
    pub answers: Vec<Result<u64, Denial>>,
}

/// The reason why a node has not promised.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
#[error("{reason}")]
pub struct Denial {
    /// A clause that names the node, such as "n2 has detected a rollback".
    pub reason: String,
    /// True if another node has since taken the service, so that the holder must release it.
    pub is_superseded: bool,
}

/// The state of failsafe mode on the responding node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct FailsafeStatus {
    /// True if `coordination.failsafe` is set on the node and the cluster has reached feature level 3.
    pub enabled: bool,
    /// True while the node makes or uses promises.
    pub active: bool,
    /// The nodes that must all respond for virtual IPs and running tasks to survive an outage of ZooKeeper.
    pub roster: Vec<NodeId>,
    /// The nodes that may not yet take over virtual IPs or tasks from other nodes.
    pub pending: Vec<NodeId>,
    /// The absent nodes that must return or be released before a pending node can be admitted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub awaited: Vec<NodeId>,
    /// The reason why failsafe mode cannot protect virtual IPs and running tasks, if one is known.
    pub problem: Option<String>,
}
