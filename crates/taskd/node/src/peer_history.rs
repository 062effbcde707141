//! History for `cluster status`: how long the leader has been unresponsive, and which members rejoin repeatedly.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use clock::Instant;
use diagnosis::input::Flapping;
use lifecycle::Mutex;
use proto::NodeId;

/// The window in which a node's joins are counted.
const JOINS_WITHIN: Duration = Duration::from_secs(600);

/// The maximum number of joins that are retained for each node.
const JOINS_MAX: usize = 16;

/// The number of tracked nodes at which those without a recent join are purged.
const NODES_MAX: usize = 4_096;

/// Number of joins within [`JOINS_WITHIN`] at which a node is reported as unstable.
const FLAPS_FROM: usize = 4;

/// The times at which other nodes joined the cluster, and since when the leader has been unresponsive. Clones share the history.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerHistory(Arc<Mutex<History>>);

#[derive(Debug, Default)]
struct History {
    /// The address of an unresponsive leader, and the start of the first call without a response. `None` if the leader responded
    /// to the last call.
    silent: Option<(String, Instant)>,
    joins: BTreeMap<NodeId, Joins>,
}

#[derive(Debug, Default)]
struct Joins {
    at: VecDeque<Instant>,
    /// The highest member sequence number that the node has had. Each join assigns a higher one.
    last: Option<u64>,
}

impl PeerHistory {
    /// Records that the leader responded to a call.
    pub(crate) fn leader_responded(&self) {
        self.0.lock().silent = None;
    }

    /// Records that a call to the leader at `address`, started at `begun`, got no response.
    pub(crate) fn leader_silent(&self, address: &str, begun: Instant) {
        let mut history = self.0.lock();
        if history.silent.as_ref().is_none_or(|(known, _)| known != address) {
            history.silent = Some((address.to_owned(), begun));
        }
    }

    /// Returns how long the leader at `address` has been unresponsive. `None` if it responded to the last call.
    pub(crate) fn silent_for(&self, address: &str, now: Instant) -> Option<Duration> {
        let history = self.0.lock();
        let (_, since) = history.silent.as_ref().filter(|(known, _)| known == address)?;
        Some(now.since(*since))
    }

    /// Records the current members and their sequence numbers, to detect nodes that have rejoined.
    pub(crate) fn members<'a>(&self, members: impl Iterator<Item = (&'a NodeId, u64)>, now: Instant) {
        let mut history = self.0.lock();
        for (node, sequence) in members {
            if history.joins.len() >= NODES_MAX && !history.joins.contains_key(node) {
                history.joins.retain(|_, joins| joins.recent(now) > 0);
            }
            let joins = history.joins.entry(node.clone()).or_default();
            // Two members with the same ID alternate in the list, which does not count as flapping.
            if joins.last.is_none_or(|known| sequence > known) {
                joins.last = Some(sequence);
                joins.at.push_back(now);
                if joins.at.len() > JOINS_MAX {
                    joins.at.pop_front();
                }
            }
        }
    }

    pub(crate) fn flapping(&self, now: Instant) -> Vec<Flapping> {
        let history = self.0.lock();
        let flaps = history.joins.iter().filter_map(|(node, joins)| {
            let count = joins.recent(now);
            let first = joins.at.iter().rev().nth(count.checked_sub(1)?)?;
            (count >= FLAPS_FROM).then(|| Flapping {
                node: node.clone(),
                again: count - 1,
                span: now.since(*first),
            })
        });
        flaps.collect()
    }
}

impl Joins {
    fn recent(&self, now: Instant) -> usize {
        self.at.iter().rev().take_while(|at| now.since(**at) <= JOINS_WITHIN).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::default() + Duration::from_secs(seconds)
    }

    #[test]
    fn silence_counts_from_the_first_call_that_was_not_answered() {
        let memory = PeerHistory::default();
        memory.leader_silent("a:1", at(10));
        memory.leader_silent("a:1", at(12));
        assert_eq!(memory.silent_for("a:1", at(15)), Some(Duration::from_secs(5)));
        assert_eq!(memory.silent_for("b:1", at(15)), None, "another leader is another matter");
        memory.leader_responded();
        assert_eq!(memory.silent_for("a:1", at(15)), None);
    }

    #[test]
    fn whoever_joins_again_and_again_comes_and_goes() {
        let memory = PeerHistory::default();
        let (calm, busy): (NodeId, NodeId) = ("n1".parse().unwrap(), "n2".parse().unwrap());
        for turn in 0..5 {
            let members = [(&calm, 1), (&busy, 10 + turn)];
            memory.members(members.into_iter(), at(100 * turn));
            // Repeating the same list records no join.
            memory.members(members.into_iter(), at(100 * turn + 1));
        }
        let flapping = Flapping { node: busy, again: 4, span: Duration::from_secs(400) };
        assert_eq!(memory.flapping(at(400)), [flapping]);
        assert_eq!(memory.flapping(at(2_000)), [], "long ago");
    }
}
