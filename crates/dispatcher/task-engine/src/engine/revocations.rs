//! Revocation of unconfirmed starts through heartbeats, for a quarantined node, which the leader cannot query.
//!
//! ```text
//! runner ── heartbeat: grant 7, does not list attempt A ──▶ leader
//!        ◀───────────── response: grant 8 ─────────────────        the runner now rejects starts under grant 7
//!        ── heartbeat: grant 8, does not list attempt A ──▶        A never started, and never will
//! ```
//!
//! A start is sent once, and names the grant of that time. A runner accepts only starts that name its current grant and incarnation,
//! and never returns to an earlier grant. A heartbeat that confirms the new grant was therefore built after the last moment at which
//! the runner could accept the start, in whichever order heartbeats arrive. Replacing a grant does not affect running attempts.
//!
//! | the runner | its heartbeat lists | an attempt that is not listed |
//! |---|---|---|
//! | level 3 | running attempts, and finished ones until their outcome is acknowledged | never started |
//! | earlier releases | running attempts | does not run, but may have finished: it is lost without using up a retry, after a wait for its outcome |
//! | restarted | the same, including the attempts of its predecessors | ended with its daemon |

use std::collections::BTreeSet;
use std::time::Duration;

use attempts::{Budget, Open, Sent};
use failpoints::Bug;
use placement::Now;
use proto::leader::Heartbeat;
use proto::level::Feature;
use proto::task::AttemptEnd;
use proto::{AttemptId, Grant, NodeId};

use super::Engine;

/// Time for which the leader waits for outcomes from a runner that does not list finished attempts. Longer than the timeout of a
/// report, so that a lost one is repeated.
const OUTCOME_WAIT: Duration = Duration::from_secs(6);

impl Engine {
    /// Quarantines a node because a call to it has failed with `error`.
    pub(super) fn quarantine(&mut self, now: Now, node: &NodeId, error: &str) {
        if !self.settings.failpoints.injects(Bug::NoQuarantine) {
            self.fleet.quarantine(node, error, now);
        }
    }

    /// Returns true if a runner has not confirmed a new grant for a whole fence, so that it cannot use the responses to its heartbeats.
    /// The leader must stop responding then, because only the fence can free the unconfirmed starts.
    pub(super) fn ignores_responses(&self, now: Now, beat: &Heartbeat) -> bool {
        let runner = self.fleet.get(&beat.node).filter(|runner| beat.grant != Some(runner.grant));
        let Some(revocation) = runner.and_then(|runner| runner.revocation.as_ref()) else { return false };
        let is_open = |attempt: &AttemptId| {
            // A start that the runner lists needs no fence, and waiting out its tolerance would exclude the node for as long.
            let is_unresolved = |open: &Open| open.tolerance.is_zero() || !beat.running.contains(attempt);
            self.attempts
                .get(*attempt)
                .is_some_and(|open| open.incarnation == beat.incarnation && is_unresolved(open))
        };
        revocation.overdue(self.settings.fence_after, now.at).any(is_open)
    }

    /// Completes or begins the revocation of the starts that a heartbeat does not confirm. The fleet must have accepted the
    /// heartbeat. Returns the grant for the response if it was replaced.
    pub(super) fn revoke_unconfirmed(&mut self, now: Now, beat: &Heartbeat) -> Option<Grant> {
        let node = &beat.node;
        let runner = self.fleet.get(node)?;
        let quarantined = runner.quarantine.is_active();
        if !quarantined && runner.revocation.is_none()
            || self.settings.failpoints.injects(Bug::KeepUnconfirmedStarts)
        {
            return None;
        }
        let lists_finished = runner.member == Some(beat.incarnation) && self.lists_finished(node);
        let mut unlisted = self.unlisted(beat);
        let wait = if lists_finished { Duration::ZERO } else { OUTCOME_WAIT };
        for attempt in self.fleet.end_revocation(node, &unlisted, wait, now.at).unwrap_or_default() {
            unlisted.remove(&attempt);
            self.revoked(now, attempt, beat, lists_finished);
        }
        if !quarantined || unlisted.is_empty() || self.fleet.get(node)?.revocation.is_some() {
            return None;
        }
        tracing::info!(target: "dispatcher::revocations", %node, attempts = unlisted.len(), "revoking unconfirmed starts");
        self.fleet.begin_revocation(node, unlisted, now.at);
        self.fleet.get(node).map(|runner| runner.grant)
    }

    /// Returns true if the node runs a release whose heartbeats list finished attempts.
    fn lists_finished(&self, node: &NodeId) -> bool {
        let levels = self.settings.levels.borrow();
        let of_node = levels.members.iter().filter(|member| member.node == *node);
        let lowest = of_node.map(|member| member.level).min();
        lowest.is_some_and(|level| Feature::FinishedInHeartbeats.is_available_at(level))
    }

    /// Returns the attempts that may have been sent to the heartbeat's sender or its predecessors, and that it does not list.
    fn unlisted(&self, beat: &Heartbeat) -> BTreeSet<AttemptId> {
        let reported = beat.reports.iter().map(|report| &report.attempt);
        let listed: BTreeSet<_> =
            beat.running.iter().chain(reported).chain(beat.farewell.iter().flatten()).collect();
        let incarnations = beat.ended_incarnations.iter().chain([&beat.incarnation]);
        let open = incarnations.flat_map(|incarnation| self.attempts.on(&beat.node, *incarnation));
        let sent = |attempt| self.attempts.get(attempt).is_some_and(|open| open.sent != Sent::Unsent);
        open.filter(|attempt| !listed.contains(attempt) && sent(*attempt)).collect()
    }

    /// Finishes an attempt that does not run on the heartbeat's sender, and cannot start there any more.
    fn revoked(&mut self, now: Now, attempt: AttemptId, beat: &Heartbeat, lists_finished: bool) {
        let Some(open) = self.attempts.get(attempt) else { return };
        if lists_finished || open.sent == Sent::Accepted || open.incarnation != beat.incarnation {
            self.resolve_unknown(now, attempt, beat.incarnation, &beat.ended_incarnations);
        } else {
            let reason = format!("node {} did not confirm that the attempt started or finished", beat.node);
            self.finish_attempt(now, attempt, AttemptEnd::Lost { reason }, Budget::Moved);
        }
    }
}
