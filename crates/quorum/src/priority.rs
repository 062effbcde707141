//! Election priorities, and the nodes in maintenance.
//!
//! Maintenance is stored as a priority below every one that an operator can set. Nodes of all releases therefore rank such a node
//! last, and retain the value when they change the priority of another node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coord::{CallError, Op, ReadBack, Rejection, Undo, WriteError};
use proto::NodeId;
use serde::{Deserialize, Serialize};

use crate::calls::{CONTENDED_MAX, Calls};
use crate::error::PriorityError;
use crate::record::{decode_or_default, encode};

/// The amount by which maintenance lowers a priority. Operators set priorities from -100 to 100.
const MAINTENANCE_PENALTY: i32 = 1_000;

/// Content of `<root>/priority`: the election priorities that were set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PriorityRecord {
    #[serde(default)]
    pub(crate) nodes: BTreeMap<NodeId, i32>,
}

/// A change of one node's entry.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PriorityChange {
    Priority(i32),
    Maintenance(bool),
}

const fn is_maintenance(stored: i32) -> bool {
    stored < -MAINTENANCE_PENALTY / 2
}

/// Returns the priority that an operator has set, regardless of maintenance.
pub(crate) const fn configured(stored: i32) -> i32 {
    if is_maintenance(stored) { stored + MAINTENANCE_PENALTY } else { stored }
}

impl PriorityRecord {
    /// Returns the nodes in maintenance.
    pub(crate) fn maintenance(&self) -> BTreeSet<NodeId> {
        self.nodes
            .iter()
            .filter(|(_, stored)| is_maintenance(**stored))
            .map(|(node, _)| node.clone())
            .collect()
    }

    fn apply(&mut self, node: &NodeId, change: PriorityChange) {
        let stored = self.nodes.remove(node).unwrap_or(0);
        let (priority, in_maintenance) = match change {
            PriorityChange::Priority(priority) => (priority, is_maintenance(stored)),
            PriorityChange::Maintenance(in_maintenance) => (configured(stored), in_maintenance),
        };
        let stored = if in_maintenance { priority.saturating_sub(MAINTENANCE_PENALTY) } else { priority };
        // 0 is the default, so it needs no entry. This keeps removed nodes from accumulating in the record.
        if stored != 0 {
            self.nodes.insert(node.clone(), stored);
        }
    }
}

impl Calls {
    pub(crate) async fn change_priority(
        &self,
        node: NodeId,
        change: PriorityChange,
    ) -> Result<(), PriorityError> {
        let failed = |error: CallError| PriorityError::Failed(error.to_string());
        let members = self.members(Arc::default()).await.map_err(failed)?;
        let path = self.layout.priority();
        for _ in 0..CONTENDED_MAX {
            let found = self.link.get(&path).await.map_err(failed)?;
            let version = found.as_ref().map_or(0, |node| node.stat.version);
            let mut record: PriorityRecord =
                found.map(|node| decode_or_default(&path, &node.data)).unwrap_or_default();
            let is_known =
                members.values().any(|member| member.node == node) || record.nodes.contains_key(&node);
            if !is_known && matches!(change, PriorityChange::Priority(_)) {
                let mut names: Vec<&str> = members.values().map(|member| member.node.as_str()).collect();
                names.sort_unstable();
                return Err(PriorityError::NoSuchNode { node, members: names.join(", ") });
            }
            record.apply(&node, change);
            let data = encode(&record);
            let op = Op::Set { path: path.clone(), data: data.clone(), version: Some(version) };
            match self.write(vec![op], ReadBack::Data { path: path.clone(), data }, Undo::Keep).await {
                Ok(_) => return Ok(()),
                Err(WriteError::Rejected { reason: Rejection::BadVersion, .. }) => {}
                Err(WriteError::Rejected { reason, .. }) => {
                    return Err(PriorityError::Failed(reason.to_string()));
                }
                Err(unknown) => return Err(PriorityError::Unknown(unknown.to_string())),
            }
        }
        Err(PriorityError::Contended)
    }
}

#[cfg(test)]
mod tests {
    use super::PriorityChange::{Maintenance, Priority};
    use super::*;

    #[test]
    fn maintenance_and_the_priority_change_independently() {
        let (node, mut record) = ("n1".parse().unwrap(), PriorityRecord::default());
        for (change, stored, in_maintenance) in [
            (Priority(100), Some(100), false),
            (Maintenance(true), Some(-900), true),
            (Maintenance(true), Some(-900), true),
            (Priority(-100), Some(-1_100), true),
            (Maintenance(false), Some(-100), false),
            (Priority(0), None, false),
            (Maintenance(true), Some(-1_000), true),
            (Maintenance(false), None, false),
        ] {
            record.apply(&node, change);
            assert_eq!(record.nodes.get(&node).copied(), stored, "{change:?}");
            assert_eq!(record.maintenance().contains(&node), in_maintenance, "{change:?}");
        }
    }
}
