//! Grants that were replaced in order to revoke starts. `task_engine::fences::unconfirmed` has the protocol.

use std::collections::BTreeSet;
use std::time::Duration;

use clock::Instant;
use proto::{AttemptId, NodeId};

use super::Fleet;

/// Starts that were sent to a runner under earlier grants, and that it has not confirmed.
#[derive(Debug)]
pub struct Revocation {
    attempts: BTreeSet<AttemptId>,
    begun_at: Instant,
    /// Arrival of the first heartbeat that confirmed a later grant.
    confirmed_at: Option<Instant>,
}

impl Revocation {
    /// Returns the revoked attempts if no heartbeat has confirmed the new grant within `timeout`.
    pub fn overdue(&self, timeout: Duration, now: Instant) -> impl Iterator<Item = &AttemptId> {
        let is_overdue = self.confirmed_at.is_none() && now.since(self.begun_at) >= timeout;
        is_overdue.then_some(&self.attempts).into_iter().flatten()
    }
}

impl Fleet {
    /// Replaces the runner's grant, so that it rejects the starts of `attempts` once it has received the new one.
    pub fn begin_revocation(&mut self, node: &NodeId, attempts: BTreeSet<AttemptId>, now: Instant) {
        let grant = self.new_grant();
        self.change(node, now, |runner| {
            (runner.grant, runner.holds_grant) = (grant, false);
            runner.revocation = Some(Revocation { attempts, begun_at: now, confirmed_at: None });
        });
    }

    /// Updates the runner's revocation from the heartbeat that is being handled, which does not list the attempts in `unlisted`.
    /// Returns the revoked attempts if that heartbeat confirms the new grant, and arrives at least `wait` after the first that did.
    pub fn end_revocation(
        &mut self,
        node: &NodeId,
        unlisted: &BTreeSet<AttemptId>,
        wait: Duration,
        now: Instant,
    ) -> Option<BTreeSet<AttemptId>> {
        let runner = self.list.get_mut(node).filter(|runner| runner.holds_grant)?;
        let ended = runner.revocation.take_if(|revocation| {
            revocation.attempts.retain(|attempt| unlisted.contains(attempt));
            revocation.attempts.is_empty() || now.since(*revocation.confirmed_at.get_or_insert(now)) >= wait
        });
        ended.map(|revocation| revocation.attempts)
    }
}
