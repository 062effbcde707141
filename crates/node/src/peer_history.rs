//! History for `cluster status`: the leader's silence, and members that join again and again.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use clock::Instant;
use diagnosis::input::Flapping;
use lifecycle::Mutex;
use proto::NodeId;

/// Time for which the joins of a node are remembered.
const JOINS_WITHIN: Duration = Duration::from_secs(600);

/// Number of joins that are remembered for each node.
const JOINS_MAX: usize = 16;

/// Number of nodes whose joins are remembered.
const NODES_MAX: usize = 4_096;

/// Number of joins within [`JOINS_WITHIN`] at which a node is reported as unstable.
const FLAPS_FROM: usize = 4;

/// What a node remembers about the other nodes: when they joined the cluster, and since when the leader has not answered. Clones
/// share the memory.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerHistory(Arc<Mutex<Remembered>>);

#[derive(Debug, Default)]
struct Remembered {
    /// Address of a leader that does not answer, and the time of the first call that it did not answer. `None` if the leader
    /// answered the last call.
    silent: Option<(String, Instant)>,
    joins: BTreeMap<NodeId, Joins>,
}

#[derive(Debug, Default)]
struct Joins {
    at: VecDeque<Instant>,
    /// Highest sequence number that the node has had as a member. It gets a higher number each time that it joins.
    last: Option<u64>,
}

impl PeerHistory {
    /// Records that the leader answered a call.
    pub(crate) fn leader_answered(&self) {
        self.0.lock().silent = None;
    }

    /// Records that a call to the leader at `address`, started at `begun`, was not answered.
    pub(crate) fn leader_silent(&self, address: &str, begun: Instant) {
        let mut remembered = self.0.lock();
        if remembered.silent.as_ref().is_none_or(|(known, _)| known != address) {
            remembered.silent = Some((address.to_owned(), begun));
        }
    }

    /// Returns the time for which the leader at `address` has not answered; `None` if it answered the last call.
    pub(crate) fn silent_for(&self, address: &str, now: Instant) -> Option<Duration> {
        let remembered = self.0.lock();
        let (_, since) = remembered.silent.as_ref().filter(|(known, _)| known == address)?;
        Some(now.since(*since))
    }

    /// Records the present members, each with its sequence number, to notice nodes that have joined again.
    pub(crate) fn members<'a>(&self, members: impl Iterator<Item = (&'a NodeId, u64)>, now: Instant) {
        let mut remembered = self.0.lock();
        for (node, sequence) in members {
            if remembered.joins.len() >= NODES_MAX && !remembered.joins.contains_key(node) {
                remembered.joins.retain(|_, joins| joins.recent(now) > 0);
            }
            let joins = remembered.joins.entry(node.clone()).or_default();
            // Two members with the same id alternate in the list, which is no flapping.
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
        let remembered = self.0.lock();
        let flaps = remembered.joins.iter().filter_map(|(node, joins)| {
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
        memory.leader_answered();
        assert_eq!(memory.silent_for("a:1", at(15)), None);
    }

    #[test]
    fn whoever_joins_again_and_again_comes_and_goes() {
        let memory = PeerHistory::default();
        let (calm, busy): (NodeId, NodeId) = ("n1".parse().unwrap(), "n2".parse().unwrap());
        for turn in 0..5 {
            let members = [(&calm, 1), (&busy, 10 + turn)];
            memory.members(members.into_iter(), at(100 * turn));
            // The same list again is no news.
            memory.members(members.into_iter(), at(100 * turn + 1));
        }
        let flapping = Flapping { node: busy, again: 4, span: Duration::from_secs(400) };
        assert_eq!(memory.flapping(at(400)), [flapping]);
        assert_eq!(memory.flapping(at(2_000)), [], "long ago");
    }
}
