//! The cluster's record of known nodes, from which missing nodes are reported.
//!
//! The record is stored in `<root>/nodes`. The leader adds members and records when they disappear. A node that shuts down
//! gracefully records its own departure, because its member znode disappears in the same way as that of a crashed node.

use std::collections::BTreeMap;

use coord::{CallError, Op, ReadBack, Rejection, Undo, WriteError};
use proto::level::Feature;
use proto::status::AbsentNode;
use proto::{Epoch, Incarnation, NodeId};
use serde::{Deserialize, Serialize};

use crate::calls::{CONTENDED_MAX, Calls};
use crate::error::RemoveNodeError;
use crate::record::{decode_or_default, encode};
use crate::view::Member;

/// Time after which a node that has left the cluster is purged from the record, in milliseconds (one week).
const RETAINED_MS: u64 = 7 * 24 * 3_600_000;

/// Upper bound on the number of recorded absent nodes; the oldest are purged first. Needed where machines are frequently replaced
/// under new names.
const GONE_MAX: usize = 200;

/// Content of `<root>/nodes`: the members of the cluster, and the nodes that have left it recently.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KnownNodes {
    #[serde(default)]
    nodes: BTreeMap<NodeId, Known>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Known {
    address: String,
    incarnation: Incarnation,
    /// The time and cause of the node's departure; `None` while it is a member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    gone: Option<Gone>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Gone {
    /// Time at which the node left, in Unix milliseconds.
    since_ms: u64,
    /// True if the node was stopped, false if it disappeared, for example in a crash.
    stopped: bool,
}

impl KnownNodes {
    /// Adds new members to the record, and marks nodes that are missing in `members` as gone.
    fn see<'a>(&mut self, members: impl Iterator<Item = &'a Member>, now_ms: u64) {
        let mut here = BTreeMap::new();
        for member in members.filter(|member| Feature::NodeDepartures.is_available_at(member.level)) {
            here.insert(&member.node, member);
        }
        for (node, known) in &mut self.nodes {
            if !here.contains_key(node) && known.gone.is_none() {
                known.gone = Some(Gone { since_ms: now_ms, stopped: false });
            }
        }
        for (node, member) in here {
            let leaving = |known: &Known| {
                known.incarnation == member.incarnation && known.gone.is_some_and(|gone| gone.stopped)
            };
            if !self.nodes.get(node).is_some_and(leaving) {
                let known =
                    Known { address: member.address.clone(), incarnation: member.incarnation, gone: None };
                self.nodes.insert(node.clone(), known);
            }
        }
        self.purge_old(now_ms);
    }

    fn purge_old(&mut self, now_ms: u64) {
        let mut gone: Vec<_> = self.nodes.values().filter_map(|known| Some(known.gone?.since_ms)).collect();
        gone.sort_unstable_by(|a, b| b.cmp(a));
        let oldest = gone.get(GONE_MAX).map_or(0, |since| since + 1);
        let oldest = oldest.max(now_ms.saturating_sub(RETAINED_MS));
        self.nodes.retain(|_, known| known.gone.is_none_or(|gone| gone.since_ms >= oldest));
    }

    /// Returns the recorded nodes that have left the cluster.
    pub(crate) fn absent(&self) -> Vec<AbsentNode> {
        let absent = self.nodes.iter().filter_map(|(node, known)| {
            let Gone { since_ms, stopped } = known.gone?;
            Some(AbsentNode { node: node.clone(), address: known.address.clone(), since_ms, stopped })
        });
        absent.collect()
    }
}

impl Calls {
    /// Updates the record of known nodes from the current `members`. Returns the nodes that have left, or `None` if the update
    /// failed, for example because a term after `epoch` has begun.
    pub(crate) async fn keep_nodes(
        &self,
        members: &BTreeMap<String, Member>,
        epoch: Epoch,
    ) -> Option<Vec<AbsentNode>> {
        let fence = Op::Check { path: self.layout.epoch(), version: i32::try_from(epoch.0).ok()? };
        let now_ms = self.options.clock.wall().0;
        let kept = self.change_nodes(vec![fence], |known| {
            known.see(members.values(), now_ms);
            Ok(())
        });
        match kept.await {
            Ok(known) => Some(known.absent()),
            Err(error) => {
                tracing::debug!(%error, "cannot update the list of known nodes");
                None
            }
        }
    }

    /// Reads which nodes have left the cluster. `None` if that failed.
    pub(crate) async fn absent(&self) -> Option<Vec<AbsentNode>> {
        let path = self.layout.nodes();
        let known: KnownNodes =
            self.link.get(&path).await.ok()?.map(|node| decode_or_default(&path, &node.data))?;
        Some(known.absent())
    }

    /// Records this node's graceful shutdown, so that it is not reported as crashed.
    pub(crate) async fn record_departure(&self) -> Result<(), RemoveNodeError> {
        let (me, now_ms) = (self.me(), self.options.clock.wall().0);
        let left = self.change_nodes(Vec::new(), |known| {
            let gone = Some(Gone { since_ms: now_ms, stopped: true });
            let known_as = Known { address: me.address.clone(), incarnation: me.incarnation, gone };
            known.nodes.insert(me.node.clone(), known_as);
            Ok(())
        });
        left.await.map(drop)
    }

    /// Removes a node that has left the cluster from the record.
    pub(crate) async fn remove_node(&self, node: &NodeId) -> Result<(), RemoveNodeError> {
        let removed = self.change_nodes(Vec::new(), |known| match known.nodes.get(node) {
            Some(Known { gone: None, .. }) => Err(RemoveNodeError::Present(node.clone())),
            Some(_) => {
                known.nodes.remove(node);
                Ok(())
            }
            None => {
                let absent = known.absent();
                let absent = proto::level::names(absent.iter().map(|absent| &absent.node));
                Err(RemoveNodeError::NotKnown { node: node.clone(), absent })
            }
        });
        removed.await.map(drop)
    }

    /// Changes the record of known nodes, and retries after a concurrent modification. The write fails if one of the checks in
    /// `fence` does. Nothing is written if `change` has no effect.
    async fn change_nodes(
        &self,
        fence: Vec<Op>,
        change: impl Fn(&mut KnownNodes) -> Result<(), RemoveNodeError>,
    ) -> Result<KnownNodes, RemoveNodeError> {
        let failed = |error: CallError| RemoveNodeError::Failed(error.to_string());
        let path = self.layout.nodes();
        for _ in 0..CONTENDED_MAX {
            let node = self.link.get(&path).await.map_err(failed)?;
            let version = node.as_ref().map_or(0, |node| node.stat.version);
            let before: KnownNodes =
                node.map(|node| decode_or_default(&path, &node.data)).unwrap_or_default();
            let mut known = before.clone();
            change(&mut known)?;
            if known == before {
                return Ok(known);
            }
            let data = encode(&known);
            let mut ops = fence.clone();
            ops.push(Op::Set { path: path.clone(), data: data.clone(), version: Some(version) });
            match self.write(ops, ReadBack::Data { path: path.clone(), data }, Undo::Keep).await {
                Ok(_) => return Ok(known),
                Err(WriteError::Rejected { op, reason: Rejection::BadVersion }) if op == fence.len() => {}
                Err(WriteError::Rejected { reason, .. }) => {
                    return Err(RemoveNodeError::Failed(reason.to_string()));
                }
                Err(unknown) => return Err(RemoveNodeError::Unknown(unknown.to_string())),
            }
        }
        Err(RemoveNodeError::Contended)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    fn member(node: &str, incarnation: u128, level: u32) -> Member {
        Member {
            sequence: 1,
            path: String::new(),
            node: node.parse().unwrap(),
            incarnation: Incarnation::from_u128(incarnation),
            address: format!("{node}:1"),
            labels: BTreeMap::new(),
            version: String::new(),
            level,
            credentials: None,
            tls: None,
        }
    }

    fn absent(known: &KnownNodes) -> Vec<(String, u64, bool)> {
        known.absent().into_iter().map(|gone| (gone.node.to_string(), gone.since_ms, gone.stopped)).collect()
    }

    #[test]
    fn a_node_is_missed_until_it_is_back_or_a_week_has_passed() {
        let mut known = KnownNodes::default();
        let (n1, n2, old) = (member("n1", 1, 2), member("n2", 2, 2), member("n3", 3, 1));
        known.see([&n1, &n2, &old].into_iter(), HOUR);
        assert_eq!(absent(&known), []);
        known.see([&n1].into_iter(), 2 * HOUR);
        let missing = [("n2".to_owned(), 2 * HOUR, false)];
        assert_eq!(absent(&known), missing, "nobody can tell whether n3 was stopped");
        known.see([&n1].into_iter(), 3 * HOUR);
        assert_eq!(absent(&known), missing, "since when does not change");
        let mut back = known.clone();
        back.see([&n1, &member("n2", 4, 2)].into_iter(), 4 * HOUR);
        assert_eq!(absent(&back), []);
        known.see([&n1].into_iter(), 2 * HOUR + RETAINED_MS);
        assert_eq!(absent(&known), missing);
        known.see([&n1].into_iter(), 2 * HOUR + RETAINED_MS + 1);
        assert_eq!(absent(&known), []);
    }

    /// A node remains a member for a short time after it has recorded its departure.
    #[test]
    fn who_says_goodbye_is_stopped_until_another_life_begins() {
        let mut known = KnownNodes::default();
        let (n1, n2) = (member("n1", 1, 2), member("n2", 2, 2));
        known.see([&n1, &n2].into_iter(), HOUR);
        known.nodes.get_mut(&n2.node).unwrap().gone = Some(Gone { since_ms: HOUR, stopped: true });
        known.see([&n1, &n2].into_iter(), 2 * HOUR);
        known.see([&n1].into_iter(), 3 * HOUR);
        assert_eq!(absent(&known), [("n2".to_owned(), HOUR, true)]);
        known.see([&n1, &member("n2", 5, 2)].into_iter(), 4 * HOUR);
        assert_eq!(absent(&known), []);
    }

    #[test]
    fn names_that_come_and_go_do_not_fill_the_record() {
        let mut known = KnownNodes::default();
        for n in 0..1_000 {
            known.see([&member(&format!("n{n}"), 1, 2)].into_iter(), HOUR + n);
        }
        let absent = absent(&known);
        assert_eq!(absent.len(), GONE_MAX);
        assert!(absent.iter().all(|(_, since, _)| *since > HOUR + 1_000 - 1 - GONE_MAX as u64), "the newest");
    }
}
