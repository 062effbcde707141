//! Members of the cluster, as the dispatcher's caller reports them.

use std::collections::BTreeMap;

use proto::{Incarnation, NodeId};

/// A node that is a member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberInfo {
    /// Name of the node.
    pub node: NodeId,
    /// Address at which the other nodes call this node.
    pub address: String,
    /// Identity of the node's running daemon, which changes with every restart.
    pub incarnation: Incarnation,
    /// Labels of the node, by which tasks can choose it.
    pub labels: BTreeMap<String, String>,
}
