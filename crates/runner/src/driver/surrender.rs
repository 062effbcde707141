//! Surrender of a long grant when a new leader has a shorter fence.
//!
//! The runner takes the deadline of a new leader's first response even if it holds a later one, so attempts that start from then on
//! never benefit from the longer grant. A shim's deadline only grows, and applies if the daemon dies. Each heartbeat therefore
//! reports the latest deadline that any running attempt may hold, and the leader waits for that.

use std::time::Duration;

use clock::Instant;
use proto::Grant;
use proto::leader::HeartbeatReply;

use super::Driver;

impl Driver {
    /// Shortens the deadline to that of an accepted `reply`, if the runner `held` the grant of an earlier leader before. A runner
    /// that has obtained more time for a planned restart keeps it, and starts no further attempt.
    pub(super) fn surrender(&mut self, held: Option<Grant>, sent: Instant, reply: &HeartbeatReply) {
        if self.extended || held.is_none_or(|held| held >= Grant::new(reply.token.epoch, 0)) {
            return;
        }
        let deadline = sent + Duration::from_millis(reply.fence_after_ms);
        let Some(longer) = self.fence.shorten(deadline) else { return };
        for attempt in self.live.keys() {
            let known = self.earlier_deadlines.entry(*attempt).or_insert(longer);
            *known = (*known).max(longer);
        }
    }

    /// Returns the time until the latest deadline that a leader has granted to the runner or its attempts, in milliseconds, rounded
    /// up. The leader accounts for tolerances and promises itself.
    pub(super) fn deadline_in_ms(&mut self, now: Instant) -> u64 {
        self.earlier_deadlines.retain(|attempt, until| now < *until && self.live.contains_key(attempt));
        let latest = self.earlier_deadlines.values().copied().chain(self.fence.deadline()).max();
        latest.map_or(0, |latest| {
            u64::try_from(latest.since(now).as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
        })
    }
}
