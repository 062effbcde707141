//! The parts of a run's record that differ between the nodes that it processes at the same time.
//!
//! The first node uses fields of [`RunRecord`] itself, as in release 0.4.

use proto::NodeId;
use serde::{Deserialize, Serialize};

use super::{RunRecord, compact};

/// The stored state of a run on one node. [`RunRecord`] describes the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeRecord {
    /// See [`RunRecord::node`].
    pub node: Option<NodeId>,
    /// See [`RunRecord::workspace`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workspace: Option<u64>,
    /// See [`RunRecord::valid_from`](field@RunRecord::valid_from).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub valid_from: Vec<u32>,
    /// See [`RunRecord::restart`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub restart: Vec<usize>,
    /// See [`RunRecord::rolls_back`].
    #[serde(skip_serializing_if = "compact::is_default")]
    pub rolls_back: bool,
    /// See [`RunRecord::is_waiting`].
    #[serde(skip_serializing_if = "compact::is_default")]
    pub is_waiting: bool,
}

impl RunRecord {
    /// Returns the state of each node. A run without a node has one entry too.
    pub fn nodes(&self) -> Vec<NodeRecord> {
        let first = NodeRecord {
            node: self.node.clone(),
            workspace: self.workspace,
            valid_from: self.valid_from.clone(),
            restart: self.restart.clone(),
            rolls_back: self.rolls_back,
            is_waiting: self.is_waiting,
        };
        [first].into_iter().chain(self.other_nodes.iter().cloned()).collect()
    }

    /// Returns the names of the [`nodes`](Self::nodes).
    pub fn node_ids(&self) -> impl Iterator<Item = &NodeId> {
        self.node.iter().chain(self.other_nodes.iter().filter_map(|it| it.node.as_ref()))
    }

    /// Returns the record with other [`nodes`](Self::nodes).
    #[must_use]
    pub fn with_nodes(&self, nodes: impl IntoIterator<Item = NodeRecord>) -> Self {
        let mut nodes = nodes.into_iter();
        let NodeRecord { node, workspace, valid_from, restart, rolls_back, is_waiting } =
            nodes.next().unwrap_or_default();
        Self {
            node,
            workspace,
            valid_from,
            restart,
            rolls_back,
            is_waiting,
            other_nodes: nodes.collect(),
            ..self.clone()
        }
    }

    /// Returns one record for each of the [`nodes`](Self::nodes), as if it were the only one.
    pub fn split(&self) -> Vec<Self> {
        let shared = self.with_nodes([]);
        self.nodes().into_iter().map(|node| shared.with_nodes([node])).collect()
    }

    /// Reverses [`split`](Self::split). The other fields are those of the first part.
    pub fn join(parts: &[Self]) -> Self {
        parts.first().map(|first| first.with_nodes(parts.iter().flat_map(Self::nodes))).unwrap_or_default()
    }
}
