//! Read access to the state of the election, for the driver and for status reports.

use std::time::Duration;

use clock::Instant;
use proto::NodeId;

use super::{
    Candidacy, Election, Generation, HoldDowns, LeaderSeen, Ranked, Resignation, SLOW_LINK_DELAY, Session,
    Standing, State, Survey, order,
};

impl Election {
    /// Returns the generation of the current session, or of the session that is being opened.
    pub fn generation(&self) -> Generation {
        self.generation
    }

    /// Returns this node's role.
    pub fn standing(&self) -> Standing {
        match &self.state {
            State::Elected(tenure) => Standing::Elected(tenure.epoch),
            State::Suspended { tenure, .. } => Standing::Suspended(tenure.epoch),
            State::Resigning(resignation) if !resignation.ended => Standing::Resigning(resignation.epoch),
            State::Resigning(_) | State::Follower | State::Claiming { .. } | State::Left => {
                Standing::Follower
            }
        }
    }

    /// Returns the current leader, as far as this node knows.
    pub fn leader(&self) -> Option<&LeaderSeen> {
        self.leader.as_ref()
    }

    /// Returns whether the current leader is known to be serving.
    pub fn leader_serves(&self) -> bool {
        let Some(leader) = &self.leader else { return false };
        let ours = self
            .tenure()
            .is_some_and(|tenure| tenure.epoch == leader.record.epoch && tenure.serving.is_some());
        ours || self.survey.as_ref().is_some_and(|survey| survey.terms.serves(leader.record.epoch))
    }

    /// Returns the time since which there has been no leader, as far as this node knows.
    pub fn leaderless_since(&self) -> Option<Instant> {
        self.leaderless_since
    }

    /// Returns the state of the election as last read from ZooKeeper.
    pub fn survey(&self) -> Option<&Survey> {
        self.survey.as_ref()
    }

    /// Returns the sequence number of this node's member znode, if there is a session.
    pub fn sequence(&self) -> Option<u64> {
        match self.session {
            Session::Joined { sequence, .. } => Some(sequence),
            Session::Joining { .. } => None,
        }
    }

    /// Returns the times until which nodes may not claim leadership because their last term failed.
    pub fn holds(&self) -> &HoldDowns {
        &self.holds
    }

    /// Returns the candidates, as last read from ZooKeeper, in the order in which they may claim leadership.
    pub fn line(&self, now: Instant) -> Vec<Ranked> {
        self.survey.as_ref().map(|survey| order::line(survey, &self.holds, now)).unwrap_or_default()
    }

    /// Returns the time at which the candidate at index `rank` of [`line`](Self::line) may claim leadership; `None` while
    /// there is a leader.
    pub fn claim_at(&self, rank: usize, ranked: &Ranked) -> Option<Instant> {
        let delay = if ranked.mine { self.claim_delay() } else { Duration::ZERO };
        Some(order::claim_at(self.leaderless_since? + delay, self.settings.claim_grace, rank, ranked))
    }

    /// Returns the time by which this node delays its claim, because its term would probably fail.
    pub(crate) fn claim_delay(&self) -> Duration {
        if self.slow_link { self.settings.serve_deadline * SLOW_LINK_DELAY } else { Duration::ZERO }
    }

    /// Returns the deadline for starting to serve, if this node is elected but not serving yet.
    pub fn serve_by(&self) -> Option<Instant> {
        match &self.state {
            State::Elected(tenure) => tenure.serving.is_none().then_some(tenure.serve_by),
            _ => None,
        }
    }

    /// Returns the node to which this leader will soon hand over, because that node is preferred or less impaired.
    pub fn successor(&self) -> Option<&NodeId> {
        match &self.state {
            State::Elected(tenure) => tenure.better_since.as_ref().map(|(node, _)| node),
            _ => None,
        }
    }

    /// If this node's term is suspended, returns the start of the suspension and the time at which the node resigns.
    pub fn suspended(&self) -> Option<(Instant, Instant)> {
        match &self.state {
            State::Suspended { since, until, .. } => Some((*since, *until)),
            _ => None,
        }
    }

    /// Returns the resignation in progress, if any.
    pub fn resigning(&self) -> Option<&Resignation> {
        match &self.state {
            State::Resigning(resignation) => Some(resignation),
            _ => None,
        }
    }

    /// Returns whether this node may own the znode `leader`. If so, its session must not be closed before `leader` is
    /// deleted.
    pub fn may_own_leader(&self) -> bool {
        !matches!(self.state, State::Follower | State::Left)
    }

    /// Returns whether this node's candidate znode may exist. If not, any such znode is stale and must be deleted.
    pub fn may_be_candidate(&self) -> bool {
        !matches!(self.candidacy, Candidacy::Absent { .. })
    }

    /// Returns whether the work of one of this node's terms may still be running.
    pub fn effects_may_live(&self) -> bool {
        match &self.state {
            State::Elected(_) | State::Suspended { .. } => true,
            State::Resigning(resignation) => !resignation.ended,
            State::Follower | State::Claiming { .. } | State::Left => false,
        }
    }
}
