//! Revocations, by which a fence survives a change of leader.
//!
//! A new leader cannot know when its predecessor last renewed a right, unless the log states that it was not renewed. A revocation
//! is that statement, together with the remaining duration of the fence. Once that is zero, the revocation records the time since,
//! so that disconnect tolerances continue to count down as well.
//!
//! ```text
//!            silence                 a heartbeat arrives, or no attempt is left                 commit
//!  renewed ──────────▶ revoked ─────────────────────────────────────────────────▶ withdrawing ────────▶ renewed
//! ```
//!
//! A revocation fixes the end of the fence; it terminates nothing. A node that returns in time keeps its attempts, and only the
//! response to its heartbeat waits for one commit.

use std::time::Duration;

use clock::Instant;
use proto::{Incarnation, NodeId};

use super::Fence;

impl Fence {
    /// Restores a revocation from the log. Its duration counts from the claim, which followed the commit. If it is not `binding`,
    /// the right may have been renewed since, so `left` can only lengthen the fence and `elapsed` is ignored.
    pub fn was_revoked(
        &mut self,
        node: &NodeId,
        incarnation: Incarnation,
        left: Duration,
        elapsed: Duration,
        binding: bool,
    ) {
        let until = self.claimed + left;
        let holder = self.holder_mut(node, incarnation);
        (holder.carried, holder.revoked) = (Some(until), binding.then_some(until));
        holder.elapsed = if binding { elapsed } else { Duration::ZERO };
    }

    /// Fixes the end of an incarnation's fence at its current value.
    pub fn revoke(&mut self, node: &NodeId, incarnation: Incarnation) {
        let until = self.over_at(node, incarnation);
        self.holder_mut(node, incarnation).revoked = Some(until);
    }

    /// Returns true if the incarnation's right to run is revoked.
    pub fn is_revoked(&self, node: &NodeId, incarnation: Incarnation) -> bool {
        self.holder(node, incarnation).revoked.is_some()
    }

    /// Returns the revoked incarnations of a node.
    pub fn revoked_on(&self, node: &NodeId) -> Vec<Incarnation> {
        let holders = self.holders.get(node).into_iter().flatten();
        holders.filter_map(|(incarnation, holder)| holder.revoked.map(|_| *incarnation)).collect()
    }

    /// Returns all revoked incarnations in order, each with the remainder of its fence.
    pub fn revocations(&self, now: Instant) -> impl Iterator<Item = (&NodeId, Incarnation, Duration)> {
        self.holders.iter().flat_map(move |(node, holders)| {
            let holders = holders.iter();
            holders.filter_map(move |(incarnation, holder)| {
                Some((node, *incarnation, holder.revoked?.since(now)))
            })
        })
    }

    /// Withdraws a revocation. The node's heartbeats must not be acknowledged before [`withdrawn`](Self::withdrawn) is called.
    pub fn withdraw(&mut self, node: &NodeId, incarnation: Incarnation) {
        let holder = self.holder_mut(node, incarnation);
        (holder.revoked, holder.elapsed) = (None, Duration::ZERO);
        *self.withdrawing.entry(node.clone()).or_default() += 1;
    }

    /// Records that one withdrawal for this node has committed.
    pub fn withdrawn(&mut self, node: &NodeId) {
        if let Some(count) = self.withdrawing.remove(node).filter(|count| *count > 1) {
            self.withdrawing.insert(node.clone(), count - 1);
        }
    }

    /// Returns true if the withdrawal of a revocation has not committed yet.
    pub fn is_withdrawing(&self, node: &NodeId) -> bool {
        self.withdrawing.contains_key(node)
    }

    /// Records that this leader currently cannot respond to heartbeats or commit, so missing heartbeats up to `now` do not count.
    pub const fn suspend(&mut self, now: Instant) {
        self.serving_since = now;
    }

    /// Returns for how long this leader has been able to respond to heartbeats and to commit.
    pub const fn serving_for(&self, now: Instant) -> Duration {
        now.since(self.serving_since)
    }

    /// Returns the time since this leader's claim.
    pub const fn term_age(&self, now: Instant) -> Duration {
        now.since(self.claimed)
    }

    /// Returns the time since the last heartbeat of an incarnation. None if there was none in this term.
    pub fn silence(&self, node: &NodeId, incarnation: Incarnation, now: Instant) -> Option<Duration> {
        self.holder(node, incarnation).acknowledged.map(|at| now.since(at))
    }

    /// Returns the time since the last heartbeat of any incarnation of a node. None if there was none recently.
    pub fn silence_of_node(&self, node: &NodeId, now: Instant) -> Option<Duration> {
        let acknowledged = self.holders.get(node)?.values().filter_map(|holder| holder.acknowledged);
        acknowledged.max().map(|at| now.since(at))
    }
}
