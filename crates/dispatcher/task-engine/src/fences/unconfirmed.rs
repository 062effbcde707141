//! Revocation of unconfirmed starts through heartbeats, for a quarantined node, which the leader cannot
//! query.
//!
//! ```text
//! runner ── heartbeat: grant 7, does not list attempt A ──▶ leader
//!        ◀───────────── response: grant 8 ─────────────────     the runner now rejects starts under grant 7
//!        ── heartbeat: grant 8, does not list attempt A ──▶     A never started, and never will
//! ```
//!
//! A start is sent once, and names the grant of that time. A runner accepts only starts that name its current
//! grant and incarnation, and never returns to an earlier grant. A heartbeat that confirms the new grant was
//! therefore built after the last moment at which the runner could accept the start, in whichever order
//! heartbeats arrive. Replacing a grant does not affect running attempts.
//!
//! | the runner | its heartbeat lists | an attempt that is not listed |
//! |---|---|---|
//! | level 3 | running attempts, and finished ones until their outcome is acknowledged | never started |
//! | earlier releases | running attempts | does not run, but may have finished |
//! | restarted | the same, including the attempts of its predecessors | ended with its daemon |
//!
//! An attempt that may have finished is lost without using up a retry, after a wait for its outcome.

use std::collections::BTreeSet;
use std::time::Duration;

use attempts::{Attempts, Open, Sent};
use placement::{Fleet, Now, Runner};
use proto::leader::Heartbeat;
use proto::level::{Feature, Levels};
use proto::{AttemptId, Incarnation};

use super::Fences;

/// Time for which the leader waits for outcomes from a runner that does not list finished attempts. Longer
/// than the timeout of a report, so that a lost one is repeated.
const OUTCOME_WAIT: Duration = Duration::from_secs(6);

impl Fences {
    /// Returns true if a runner has not confirmed a new grant for a whole fence, so that it cannot use the
    /// responses to its heartbeats. The leader must stop responding then, because only the fence can free the
    /// unconfirmed starts.
    pub(crate) fn ignores_responses(
        &self,
        now: Now,
        beat: &Heartbeat,
        attempts: &Attempts,
        fleet: &Fleet,
    ) -> bool {
        let runner = fleet.get(&beat.node).filter(|runner| beat.grant != Some(runner.grant));
        let Some(revocation) = runner.and_then(|runner| runner.revocation.as_ref()) else { return false };
        let is_open = |attempt: &AttemptId| {
            // A start that the runner lists needs no fence, and waiting out its tolerance would exclude the
            // node for as long.
            let is_unresolved = |open: &Open| open.tolerance.is_zero() || !beat.running.contains(attempt);
            attempts
                .get(*attempt)
                .is_some_and(|open| open.incarnation == beat.incarnation && is_unresolved(open))
        };
        revocation.overdue(self.fence_after, now.at).any(is_open)
    }
}

/// The meaning of an attempt's absence from the heartbeats of one incarnation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Listing {
    incarnation: Incarnation,
    /// True if the heartbeats also list finished attempts.
    has_finished: bool,
}

impl Listing {
    /// Determines the meaning from the release that the heartbeat's sender runs.
    pub(crate) fn of(beat: &Heartbeat, runner: &Runner, levels: &Levels) -> Self {
        let of_node = levels.members.iter().filter(|member| member.node == beat.node);
        let lowest = of_node.map(|member| member.level).min();
        let has_finished = runner.member == Some(beat.incarnation)
            && lowest.is_some_and(|level| Feature::FinishedInHeartbeats.is_available_at(level));
        Self { incarnation: beat.incarnation, has_finished }
    }

    /// Returns the time for which outcomes may still arrive after the runner has confirmed the new grant.
    pub(crate) const fn outcome_wait(self) -> Duration {
        if self.has_finished { Duration::ZERO } else { OUTCOME_WAIT }
    }

    /// Returns true if it is unknown whether an unlisted attempt never started or has finished.
    pub(crate) fn is_ambiguous(self, open: &Open) -> bool {
        !self.has_finished && open.sent != Sent::Accepted && open.incarnation == self.incarnation
    }
}

/// Returns the attempts that may have been sent to the heartbeat's sender or its predecessors, and that it
/// does not list.
pub(crate) fn unlisted(beat: &Heartbeat, attempts: &Attempts) -> BTreeSet<AttemptId> {
    let reported = beat.reports.iter().map(|report| &report.attempt);
    let listed: BTreeSet<_> =
        beat.running.iter().chain(reported).chain(beat.farewell.iter().flatten()).collect();
    let incarnations = beat.ended_incarnations.iter().chain([&beat.incarnation]);
    let open = incarnations.flat_map(|incarnation| attempts.on(&beat.node, *incarnation));
    let sent = |attempt| attempts.get(attempt).is_some_and(|open| open.sent != Sent::Unsent);
    open.filter(|attempt| !listed.contains(attempt) && sent(*attempt)).collect()
}
