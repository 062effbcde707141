//! Replacement of an impaired leader: the candidates' connectivity reports, and the choice of a better successor.

use clock::Instant;
use failpoints::Bug;
use serde::{Deserialize, Serialize};

use super::{Election, Ranked, ResignReason};

/// A candidate's measurement of its own connections. A leader publishes one while it is impaired, and the other candidates then
/// publish theirs for comparison. A candidate reports only on itself, so no report is a vote against another node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Reach {
    /// Number of other members with which the node exchanges large messages over connections that either side opens.
    pub reached: u32,
    /// Number of other members with which that exchange fails.
    pub unreachable: u32,
    /// Set if the node cannot exchange large messages with ZooKeeper.
    pub coordination_fails: bool,
    /// Set if the node leads and its task log does not commit.
    pub stalled: bool,
    /// Identifies the set of members that the leader of a large cluster cannot reach. A candidate echoes the number once it has
    /// discarded its earlier results, which can be minutes old in such a cluster.
    pub round: u64,
}

impl Reach {
    /// Returns whether the node could not do all the work of a leader.
    pub fn is_impaired(&self) -> bool {
        self.stalled || self.impairment() > (false, 0)
    }

    /// Returns a comparison key: the node with the lower key should lead.
    pub(crate) const fn impairment(&self) -> (bool, u32) {
        (self.coordination_fails, self.unreachable)
    }
}

impl Election {
    /// Returns the candidates that could replace this leader, best first, each with the reason. This leader's impairments take
    /// precedence over priorities and clocks.
    pub(super) fn replacements(&self, now: Instant) -> Vec<(proto::NodeId, ResignReason)> {
        let line = self.line(now);
        let own = line.iter().find(|ranked| ranked.mine).and_then(|own| own.reach).filter(Reach::is_impaired);
        let others =
            line.iter().filter(|other| other.node != self.settings.node && other.held_until.is_none());
        let each = |reason: &dyn Fn(&Ranked) -> Option<ResignReason>| {
            others.clone().filter_map(|other| Some((other.node.clone(), reason(other)?))).collect::<Vec<_>>()
        };
        let mut found = own.map(|own| each(&|other| self.outdone(own, other, now))).unwrap_or_default();
        found.extend(each(&|other| self.preferred(own, other)));
        found
    }

    /// Returns why `other` would make more progress than this leader, whose report is `own`.
    fn outdone(&self, own: Reach, other: &Ranked, now: Instant) -> Option<ResignReason> {
        let theirs = other.reach.filter(|theirs| theirs.round == own.round)?;
        let Self { settings, holds, .. } = self;
        // A candidate that repeatedly fails to serve would otherwise interrupt the cluster after each of its hold-downs.
        if self.failures(other) > 1 && holds.is_recent(&other.node, settings.forgive_after, now) {
            return None;
        }
        let heeds = |bug| !settings.failpoints.injects(bug);
        let outdone = |why: String| Some(ResignReason::Outdone { to: other.node.clone(), why });
        if theirs.coordination_fails && !own.coordination_fails {
            None
        } else if own.coordination_fails && !theirs.coordination_fails && heeds(Bug::IgnoreStall) {
            outdone("its large requests to ZooKeeper are failing".to_owned())
        } else if theirs.unreachable < own.unreachable
            // A candidate that is not yet aware of a new member counts it as neither reached nor unreachable.
            && theirs.reached > own.reached
            && heeds(Bug::IgnoreUnreachable)
        {
            outdone(format!(
                "it can reach only {} of {} other members",
                own.reached,
                own.reached + own.unreachable
            ))
        } else {
            // No measurement shows that another node would commit, so ZooKeeper itself may be slow. One resignation tests that.
            // Each node tracks the attempt in memory, because a slow ZooKeeper may not record a failed term.
            let untried = self.stall_seen.is_none_or(|at| at + settings.forgive_after <= now);
            let able = !theirs.coordination_fails && theirs.unreachable <= own.unreachable;
            (own.stalled && able && untried && heeds(Bug::IgnoreStall)).then_some(ResignReason::Stalled)
        }
    }

    /// Returns a handover to `other` if its clock or its priority is better than this leader's, and its connections are no worse.
    fn preferred(&self, own: Option<Reach>, other: &Ranked) -> Option<ResignReason> {
        let priority = self.survey.as_ref()?.priorities.get(&self.settings.node).copied().unwrap_or_default();
        let no_worse = match own {
            Some(own) => other.reach?.impairment() <= own.impairment(),
            None => other.reach.is_none_or(|theirs| !theirs.is_impaired()),
        };
        // A node whose last term failed would probably fail again, leaving the cluster without a leader. It can lead again after
        // a restart, a handover request, or the end of this term.
        let better =
            no_worse && other.preference() > (!self.clock_off, priority) && self.failures(other) == 0;
        better.then(|| ResignReason::Handover { to: other.node.clone() })
    }

    /// Returns the number of consecutive failed terms of a candidate, if the last one was in its current incarnation.
    fn failures(&self, other: &Ranked) -> u32 {
        let failed = self.survey.as_ref().and_then(|survey| survey.terms.failed.get(&other.node));
        failed.filter(|failed| failed.incarnation == other.incarnation).map_or(0, |failed| failed.count)
    }

    /// Resigns in favor of a better candidate, once that candidate has been better and this node has served for at least
    /// `hysteresis`. Called right after a survey.
    pub(super) fn yield_to_better(&mut self, now: Instant, out: &mut Vec<super::Effect>) {
        let super::Settings { hysteresis, retry, .. } = *self.settings;
        let candidates = self.survey.iter().flat_map(|survey| &survey.candidates);
        if candidates.filter(|own| own.mine).any(|own| own.reach.is_some()) {
            // No watch covers the contents of the other candidates' reports.
            self.survey_due = self.survey_due.min(now + retry);
        }
        let found = self.replacements(now);
        let Some(tenure) = self.tenure_mut() else { return };
        let known = tenure.better_since.take();
        let still = known.and_then(|(node, since)| Some((found.iter().find(|it| it.0 == node)?, since)));
        let Some(((to, why), since)) = still.or(found.first().map(|best| (best, now))) else { return };
        tenure.better_since = Some((to.clone(), since));
        let (epoch, serving) = (tenure.epoch, tenure.serving);
        let due = since.max(serving.unwrap_or(now)) + hysteresis;
        if serving.is_some() && due <= now {
            if *why == ResignReason::Stalled {
                self.stall_seen = Some(now);
            }
            self.resign(epoch, why.clone(), now, out);
        } else {
            // The first survey after this time triggers the handover.
            self.survey_due = self.survey_due.min(due.max(now + retry));
        }
    }
}
