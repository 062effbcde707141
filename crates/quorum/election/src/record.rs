//! The election's records in ZooKeeper. They are JSON with named fields, so that they are readable in a shell and older nodes can
//! ignore fields that newer ones add.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use clock::Backoff;
use proto::{Epoch, Incarnation, NodeId};
use serde::{Deserialize, Serialize};

/// Number of terms that are kept in [`Terms::recent`].
const RECENT_MAX: usize = 16;

/// Content of the znode `<root>/leader`. It is written only once, when the node claims leadership, so the version of the
/// znode stays 0. The lease checks this version.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LeaderRecord {
    /// ID of the elected node.
    pub node: NodeId,
    /// Address of the leader's RPC server.
    pub address: String,
    /// Random ID that the leader's daemon generated when it started.
    pub incarnation: Incarnation,
    /// Sequence number of the leader's member znode.
    pub sequence: u64,
    /// Epoch of the term.
    pub epoch: Epoch,
    /// ID of the leader's membership in the cluster. A restarted node uses it to recognize the record of its previous
    /// incarnation.
    pub uuid: MemberUuid,
}

/// Content of the znode `<root>/terms`: recent terms, and failed terms with their hold-downs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Terms {
    /// Most recent terms that started to serve, oldest first.
    #[serde(default)]
    pub recent: Vec<TermRecord>,
    /// Nodes whose last term failed.
    #[serde(default)]
    pub failed: BTreeMap<NodeId, FailedTerm>,
}

/// A term that started to serve.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TermRecord {
    /// Epoch of the term.
    pub epoch: Epoch,
    /// Node that led.
    pub node: NodeId,
}

/// Last failed term of a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FailedTerm {
    /// Epoch of the term.
    pub epoch: Epoch,
    /// The incarnation in which the term failed. After a restart, the node can be preferred as leader again, because the restart
    /// may have fixed the cause.
    pub incarnation: Incarnation,
    /// Number of consecutive failures, including this one.
    pub count: u32,
    /// Time in milliseconds for which the node may not claim leadership. Each node counts it from when it learns of the
    /// failure.
    pub hold_ms: u64,
    /// Reason for the failure, for messages.
    pub reason: String,
}

/// Time for which a node may not claim leadership after a failed term. It doubles with each consecutive failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct HoldDown {
    /// Time after the first failure.
    pub first: Duration,
    /// Upper bound on the time, however many terms have failed.
    pub max: Duration,
}

impl HoldDown {
    /// Returns the time for which a node may not claim leadership after `count` consecutive failures.
    pub fn after(&self, count: u32) -> Duration {
        Backoff::new(self.first, self.max).delay_after(count)
    }
}

impl Terms {
    /// Records that a term of `node` started to serve.
    pub fn served(&mut self, node: &NodeId, epoch: Epoch) {
        if self.recent.last().is_none_or(|last| last.epoch < epoch) {
            self.recent.push(TermRecord { epoch, node: node.clone() });
            let surplus = self.recent.len().saturating_sub(RECENT_MAX);
            self.recent.drain(..surplus);
        }
    }

    /// Records that a term of `node` failed. Has no effect if this failure or a later one is recorded already.
    pub fn fail(
        &mut self,
        node: &NodeId,
        incarnation: Incarnation,
        epoch: Epoch,
        reason: &str,
        hold: HoldDown,
    ) {
        let before = match self.failed.get(node) {
            Some(last) if last.epoch >= epoch => return,
            Some(last) => last.count,
            None => 0,
        };
        let count = before.saturating_add(1);
        let hold_ms = proto::millis(hold.after(count));
        let reason = text::shorten_chars(reason, 200);
        self.failed.insert(node.clone(), FailedTerm { epoch, incarnation, count, hold_ms, reason });
    }

    /// Returns whether `epoch` is the last term that started to serve.
    pub fn serves(&self, epoch: Epoch) -> bool {
        self.recent.last().is_some_and(|last| last.epoch == epoch)
    }
}

/// Random ID of a node's membership in the cluster. Each session gets a new ID, which is part of the names of its ephemeral
/// znodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct MemberUuid(pub u128);

impl fmt::Display for MemberUuid {
    /// Formats the ID as 32 lowercase hexadecimal digits.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for MemberUuid {
    type Err = InvalidUuid;

    fn from_str(text: &str) -> Result<Self, InvalidUuid> {
        if text.len() != 32 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(InvalidUuid);
        }
        u128::from_str_radix(text, 16).map(Self).map_err(|_| InvalidUuid)
    }
}

impl TryFrom<String> for MemberUuid {
    type Error = InvalidUuid;

    fn try_from(text: String) -> Result<Self, InvalidUuid> {
        text.parse()
    }
}

impl From<MemberUuid> for String {
    fn from(uuid: MemberUuid) -> String {
        uuid.to_string()
    }
}

/// The error returned when a string is not a membership ID (32 hexadecimal digits).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a member UUID must be 32 hexadecimal digits")]
pub struct InvalidUuid;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_failures_lengthen_the_hold_down() {
        let hold = HoldDown { first: Duration::from_secs(5), max: Duration::from_secs(60) };
        let node: NodeId = "n1".parse().unwrap();
        let mut terms = Terms::default();
        let mut seen = Vec::new();
        for epoch in [1, 2, 2, 5, 7, 8, 9] {
            terms.fail(&node, Incarnation::from_u128(1), Epoch(epoch), "why", hold);
            seen.push((terms.failed[&node].count, terms.failed[&node].hold_ms / 1000));
        }
        assert_eq!(seen, [(1, 5), (2, 10), (2, 10), (3, 20), (4, 40), (5, 60), (6, 60)]);
        assert_eq!(hold.after(u32::MAX), hold.max);
    }

    #[test]
    fn recent_terms_are_limited_and_in_order() {
        let node: NodeId = "n1".parse().unwrap();
        let mut terms = Terms::default();
        for epoch in (1..=40).chain([40, 3]) {
            terms.served(&node, Epoch(epoch));
        }
        assert_eq!(terms.recent.len(), RECENT_MAX);
        assert!(terms.serves(Epoch(40)) && !terms.serves(Epoch(39)));
    }
}
