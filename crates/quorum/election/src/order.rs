//! Ranking of the candidates: nodes without a hold-down first, then by connectivity, correct clock, handover target, priority
//! (descending) and member sequence (ascending).

use std::collections::BTreeMap;
use std::time::Duration;

use clock::Instant;
use proto::{Epoch, Incarnation, NodeId};

use super::event::Survey;
use crate::progress::Reach;
use crate::record::Terms;

/// Upper bound on a hold-down, the time for which a node may not claim leadership after a failed term. Without this limit, a
/// damaged record could leave the cluster without a leader.
const HOLD_MAX: Duration = Duration::from_secs(600);

/// A candidate, with the properties that determine how soon it may claim leadership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ranked {
    /// ID of the node.
    pub node: NodeId,
    /// Random ID that the node's daemon generated when it started.
    pub incarnation: Incarnation,
    /// Sequence number of the node's member znode.
    pub sequence: u64,
    /// Priority of the node. Nodes with a higher priority are preferred as leader.
    pub priority: i32,
    /// Set if this is the local node.
    pub mine: bool,
    /// Set if the node's wall clock is skewed. It then leads only if no other node can.
    pub clock_off: bool,
    /// The node's report about its connections, if it has published one.
    pub reach: Option<Reach>,
    /// Time until which the node may not claim leadership, because its last term failed.
    pub held_until: Option<Instant>,
}

impl Ranked {
    /// Returns a comparison key: the node with the greater key should lead. Nodes with a skewed clock come last. If all clocks
    /// appear skewed, then ZooKeeper's clock is the wrong one, and only the priorities decide.
    pub(crate) const fn preference(&self) -> (bool, i32) {
        (!self.clock_off, self.priority)
    }
}

/// Hold-downs: times until which nodes may not claim leadership after a failed term.
///
/// Each node counts a hold-down from when it learns of the failure, by its own monotonic clock, so that differences between
/// wall clocks do not matter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct HoldDowns(BTreeMap<NodeId, (Epoch, Instant)>);

impl HoldDowns {
    /// Adds hold-downs for failures that are new in `terms`, and removes those of nodes whose failures were cleared.
    pub(crate) fn learn(&mut self, terms: &Terms, now: Instant) {
        self.0.retain(|node, _| terms.failed.contains_key(node));
        for (node, failed) in &terms.failed {
            let known = self.0.get(node).is_some_and(|(epoch, _)| *epoch == failed.epoch);
            if !known {
                let until = now + Duration::from_millis(failed.hold_ms).min(HOLD_MAX);
                self.0.insert(node.clone(), (failed.epoch, until));
            }
        }
    }

    /// Returns the time until which a node may not claim leadership; `None` if that time has passed.
    pub(crate) fn until(&self, node: &NodeId, now: Instant) -> Option<Instant> {
        self.0.get(node).map(|(_, until)| *until).filter(|until| *until > now)
    }

    /// Returns whether the hold-down of a node is active, or expired less than `span` ago.
    pub(crate) fn is_recent(&self, node: &NodeId, span: Duration, now: Instant) -> bool {
        self.0.get(node).is_some_and(|(_, until)| now < *until + span)
    }

    #[cfg(feature = "canonical")]
    pub(super) fn instants(&mut self) -> impl Iterator<Item = &mut Instant> {
        self.0.values_mut().map(|(_, until)| until)
    }

    /// Returns the nodes that may not claim leadership at the moment, each with the end of its hold-down.
    pub fn active(&self, now: Instant) -> impl Iterator<Item = (&NodeId, Instant)> {
        self.0.iter().map(|(node, (_, until))| (node, *until)).filter(move |(_, until)| *until > now)
    }
}

/// Returns the candidates in the order in which they may claim leadership.
pub(crate) fn line(survey: &Survey, holds: &HoldDowns, now: Instant) -> Vec<Ranked> {
    let mut line: Vec<Ranked> = survey
        .candidates
        .iter()
        .map(|candidate| Ranked {
            node: candidate.node.clone(),
            incarnation: candidate.incarnation,
            sequence: candidate.sequence,
            priority: survey.priorities.get(&candidate.node).copied().unwrap_or_default(),
            mine: candidate.mine,
            clock_off: candidate.clock_off,
            reach: candidate.reach,
            held_until: holds.until(&candidate.node, now),
        })
        .collect();
    line.sort_by_key(|ranked| {
        let targeted = survey.target.as_ref() == Some(&ranked.node);
        let priority = -i64::from(ranked.priority);
        let impairment = ranked.reach.filter(|_| !targeted).unwrap_or_default().impairment();
        (ranked.held_until.is_some(), impairment, ranked.clock_off, !targeted, priority, ranked.sequence)
    });
    line
}

/// Returns the time at which a candidate may claim leadership. Each of the `rank` candidates before it first gets a period of
/// `grace`, and its own hold-down must have expired.
pub(crate) fn claim_at(leaderless_since: Instant, grace: Duration, rank: usize, ranked: &Ranked) -> Instant {
    let turns = u32::try_from(rank).unwrap_or(u32::MAX);
    let turn = leaderless_since + grace.saturating_mul(turns);
    ranked.held_until.map_or(turn, |until| until.max(turn))
}

#[cfg(test)]
mod tests {
    use super::super::event::Candidate;
    use super::*;
    use crate::record::HoldDown;

    const INCARNATION: Incarnation = Incarnation::from_u128(1);

    fn node(name: &str) -> NodeId {
        name.parse().unwrap()
    }

    fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    fn survey(candidates: &[(&str, u64)], priorities: &[(&str, i32)], target: Option<&str>) -> Survey {
        Survey {
            target: target.map(node),
            candidates: candidates
                .iter()
                .map(|(name, sequence)| Candidate {
                    node: node(name),
                    incarnation: INCARNATION,
                    sequence: *sequence,
                    mine: false,
                    clock_off: false,
                    reach: None,
                })
                .collect(),
            priorities: priorities.iter().map(|(name, priority)| (node(name), *priority)).collect(),
            ..Survey::default()
        }
    }

    #[test]
    fn candidates_with_a_wrong_clock_come_last() {
        let mut survey = survey(&[("a", 1), ("b", 2), ("c", 3)], &[("a", 5)], Some("a"));
        survey.candidates[0].clock_off = true;
        let order = |survey: &Survey| {
            let line = line(survey, &HoldDowns::default(), at(0));
            line.iter().map(|ranked| ranked.node.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(order(&survey), ["b", "c", "a"]);
        survey.candidates.iter_mut().for_each(|candidate| candidate.clock_off = true);
        assert_eq!(order(&survey), ["a", "b", "c"]);
    }

    #[test]
    fn preference() {
        let all = [("a", 7), ("b", 3), ("c", 5)];
        type Row<'r> = (&'r [(&'r str, i32)], Option<&'r str>, &'r [&'r str], &'r str);
        let rows: [Row<'_>; 6] = [
            (&[], None, &[], "b c a"),
            (&[("a", 1)], None, &[], "a b c"),
            (&[("b", -1)], None, &[], "c a b"),
            (&[("c", 9), ("a", i32::MAX), ("b", i32::MIN)], None, &[], "a c b"),
            (&[("a", 1)], Some("c"), &[], "c a b"),
            (&[("a", 1)], Some("c"), &["c", "b"], "a c b"),
        ];
        for (priorities, target, failed, expect) in rows {
            let mut terms = Terms::default();
            for name in failed {
                let hold = HoldDown { first: Duration::from_secs(5), max: Duration::from_secs(5) };
                terms.fail(&node(name), INCARNATION, Epoch(1), "test", hold);
            }
            let mut holds = HoldDowns::default();
            holds.learn(&terms, at(0));
            let names = |now| -> String {
                let line = line(&survey(&all, priorities, target), &holds, now);
                line.iter().map(|ranked| ranked.node.as_str()).collect::<Vec<_>>().join(" ")
            };
            assert_eq!(names(at(4_999)), expect, "{priorities:?} {target:?} {failed:?}");
        }
    }

    #[test]
    fn a_failed_term_causes_one_hold_down_that_ends() {
        let hold = HoldDown { first: Duration::from_secs(5), max: Duration::from_secs(60) };
        let mut terms = Terms::default();
        let mut holds = HoldDowns::default();
        terms.fail(&node("a"), INCARNATION, Epoch(1), "test", hold);
        holds.learn(&terms, at(0));
        holds.learn(&terms, at(4_000));
        assert_eq!(holds.until(&node("a"), at(4_000)), Some(at(5_000)), "the same term does not prolong it");
        assert_eq!(holds.until(&node("a"), at(5_000)), None);
        terms.fail(&node("a"), INCARNATION, Epoch(3), "test", hold);
        holds.learn(&terms, at(6_000));
        assert_eq!(holds.active(at(6_000)).collect::<Vec<_>>(), [(&node("a"), at(16_000))]);
        holds.learn(&Terms::default(), at(6_001));
        assert_eq!(holds.active(at(6_001)).count(), 0, "forgiven");
        terms.fail(&node("a"), INCARNATION, Epoch(4), "test", hold);
        terms.failed.get_mut(&node("a")).unwrap().hold_ms = u64::MAX;
        holds.learn(&terms, at(7_000));
        assert_eq!(holds.until(&node("a"), at(7_000) + HOLD_MAX), None, "no record holds down for ever");
    }

    #[test]
    fn each_candidate_waits_one_grace_period_per_rank() {
        let grace = Duration::from_millis(500);
        let ranked = |held_until| Ranked {
            reach: None,
            node: node("a"),
            incarnation: INCARNATION,
            sequence: 1,
            priority: 0,
            mine: true,
            clock_off: false,
            held_until,
        };
        for (rank, held, expect) in
            [(0, None, 100), (1, None, 600), (3, None, 1_600), (0, Some(900), 900), (2, Some(900), 1_100)]
        {
            assert_eq!(claim_at(at(100), grace, rank, &ranked(held.map(at))), at(expect), "rank {rank}");
        }
    }
}
