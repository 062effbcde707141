//! Quarantines nodes, and revokes their unconfirmed starts. [`unconfirmed`] explains the protocol.

use attempts::Budget;
use failpoints::Bug;
use placement::Now;
use proto::leader::Heartbeat;
use proto::task::AttemptEnd;
use proto::{AttemptId, Grant, NodeId};

use super::Engine;
use crate::fences::unconfirmed::{self, Listing};

impl Engine {
    /// Quarantines a node because a call to it has failed with `error`.
    pub(super) fn quarantine(&mut self, now: Now, node: &NodeId, error: &str) {
        if !self.settings.failpoints.injects(Bug::NoQuarantine) {
            self.fleet.quarantine(node, error, now);
        }
    }

    /// Completes or begins the revocation of the starts that a heartbeat does not confirm. The fleet must
    /// have accepted the heartbeat. Returns the grant for the response if it was replaced.
    pub(super) fn revoke_unconfirmed(&mut self, now: Now, beat: &Heartbeat) -> Option<Grant> {
        let node = &beat.node;
        let runner = self.fleet.get(node)?;
        let quarantined = runner.quarantine.is_active();
        if !quarantined && runner.revocation.is_none()
            || self.settings.failpoints.injects(Bug::KeepUnconfirmedStarts)
        {
            return None;
        }
        let listing = Listing::of(beat, runner, &self.settings.levels.get());
        let mut unlisted = unconfirmed::unlisted(beat, &self.attempts);
        let wait = listing.outcome_wait();
        for attempt in self.fleet.end_revocation(node, &unlisted, wait, now.at).unwrap_or_default() {
            unlisted.remove(&attempt);
            self.revoked(now, attempt, beat, listing);
        }
        if !quarantined || unlisted.is_empty() || self.fleet.get(node)?.revocation.is_some() {
            return None;
        }
        tracing::info!(
            target: "dispatcher::revocations",
            %node,
            attempts = unlisted.len(),
            "revoking unconfirmed starts"
        );
        self.fleet.begin_revocation(node, unlisted, now.at);
        self.fleet.get(node).map(|runner| runner.grant)
    }

    /// Finishes an attempt that does not run on the heartbeat's sender, and cannot start there any more.
    fn revoked(&mut self, now: Now, attempt: AttemptId, beat: &Heartbeat, listing: Listing) {
        let Some(open) = self.attempts.get(attempt) else { return };
        if listing.is_ambiguous(open) {
            let reason = format!("node {} did not confirm that the attempt started or finished", beat.node);
            self.finish_attempt(now, attempt, AttemptEnd::Lost { reason }, Budget::Moved);
        } else {
            self.resolve_unknown(now, attempt, beat.incarnation, &beat.ended_incarnations);
        }
    }
}
