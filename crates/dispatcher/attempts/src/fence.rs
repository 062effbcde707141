//! Rule (b) of the task fence: the time by which the attempts on an unresponsive runner must have terminated.
//!
//! A runner may run fenced tasks until `fence_after` from the *sending* of its last acknowledged heartbeat. The fence of an
//! incarnation expires with the latest of three such *rights*, plus drift. All times are from this leader's monotonic clock.
//!
//! | right | expires at the latest | because |
//! |---|---|---|
//! | granted in this term | last heartbeat + this leader's `fence_after` | the sending precedes the receipt |
//! | granted in earlier terms | claim + the duration in the log | earlier leases had expired at the claim; a session timeout is added as a margin |
//! | for a planned restart | request + its duration | the log records it before the response |
//!
//! A runner that holds a grant of this term rejects the responses of earlier leaders. The deadline that it reports from then on
//! is therefore a second bound for the rights of earlier terms, and the lower bound applies.
//!
//! Two extensions let an attempt run beyond the fence. `task_engine::Fences` waits for both (ADR 25).
//!
//! | extension | expires at the latest | because |
//! |---|---|---|
//! | the task's disconnect tolerance | end of the fence + the tolerance + 0.1% for drift | the runner adds it to the last deadline that a leader granted |
//! | a promise in failsafe mode | the end of this node's own promise, which its ledger records | the runner needs a promise from every node that can lead |
//!
//! The log contains durations, never times. Each is an upper bound on the remainder of a right when the record is created, and so
//! also when the next leader claims its term. [`revocation`] uses this to continue a fence under the next leader. See ADR 21 for
//! the full argument.

mod revocation;

use std::collections::BTreeMap;
use std::time::Duration;

use clock::Instant;
use proto::{Incarnation, NodeId};

/// Calculates the time by which the attempts of an unresponsive runner must have terminated.
#[derive(Debug)]
pub struct Fence {
    /// Time at which this leader took over, or a moment later.
    claimed: Instant,
    session_timeout: Duration,
    /// Upper bound on the rights of earlier terms, apart from planned restarts and revoked rights.
    inherited: Duration,
    /// Duration of the rights that this leader grants.
    fence_after: Duration,
    drift: Duration,
    holders: BTreeMap<NodeId, BTreeMap<Incarnation, Holder>>,
    extended: BTreeMap<NodeId, Extension>,
    /// End of each node's latest planned restart that has passed. A disconnect tolerance still counts from that time.
    ended_extensions: BTreeMap<NodeId, Instant>,
    /// Time since which this leader has been able to respond to heartbeats and to commit.
    serving_since: Instant,
    /// Number of withdrawn revocations of each node whose removal from the log has not committed.
    withdrawing: BTreeMap<NodeId, usize>,
}

/// The leader's knowledge of one incarnation's rights. All times except `acknowledged` include drift.
#[derive(Clone, Copy, Debug, Default)]
struct Holder {
    /// Time of the last heartbeat or response in this term.
    acknowledged: Option<Instant>,
    /// End of a right that an earlier leader revoked, and that [`Fence::inherited`] need not cover.
    carried: Option<Instant>,
    /// End of all rights of earlier terms, as the runner has reported it.
    confirmed: Option<Instant>,
    /// End of all rights, while they are revoked.
    revoked: Option<Instant>,
    /// Time by which the end of the rights precedes `revoked`, as earlier leaders have measured it. Zero unless they are revoked.
    elapsed: Duration,
}

/// The longer right of a node with a planned restart.
#[derive(Clone, Copy, Debug, Default)]
struct Extension {
    expires: Instant,
    /// `expires` with drift and margin.
    until: Instant,
}

/// Converts a duration to milliseconds. Rounds up, so that an upper bound stays valid.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

impl Fence {
    /// Creates the fence of a new term. `granted_max` is the usual duration that the log records.
    pub fn new(claimed: Instant, session_timeout: Duration, granted_max: Duration, drift: Duration) -> Self {
        Self {
            claimed,
            session_timeout,
            inherited: granted_max,
            fence_after: granted_max,
            drift,
            holders: BTreeMap::new(),
            extended: BTreeMap::new(),
            ended_extensions: BTreeMap::new(),
            serving_since: claimed,
            withdrawing: BTreeMap::new(),
        }
    }

    /// Sets the duration of the rights that this leader grants.
    pub const fn set_fence_after(&mut self, fence_after: Duration) {
        self.fence_after = fence_after;
    }

    fn holder(&self, node: &NodeId, incarnation: Incarnation) -> Holder {
        self.holders.get(node).and_then(|holders| holders.get(&incarnation)).copied().unwrap_or_default()
    }

    fn holder_mut(&mut self, node: &NodeId, incarnation: Incarnation) -> &mut Holder {
        self.holders.entry(node.clone()).or_default().entry(incarnation).or_default()
    }

    /// Records that a heartbeat of this incarnation is received or acknowledged now, which renews its right to run attempts.
    pub fn acknowledged(&mut self, node: &NodeId, incarnation: Incarnation, now: Instant) {
        self.holder_mut(node, incarnation).acknowledged = Some(now);
    }

    /// Records that no deadline of this incarnation was more than `left` away when it sent a heartbeat with a grant of this term.
    pub fn confirm(&mut self, node: &NodeId, incarnation: Incarnation, now: Instant, left: Duration) {
        let until = now + left + self.drift;
        let confirmed = self.holder_mut(node, incarnation).confirmed.get_or_insert(until);
        *confirmed = (*confirmed).min(until);
    }

    /// Returns the time by which this incarnation of the node terminates its attempts if it receives no further heartbeat
    /// response. Disconnect tolerances and promises are not included.
    pub(crate) fn over_at(&self, node: &NodeId, incarnation: Incarnation) -> Instant {
        let holder = self.holder(node, incarnation);
        holder.revoked.unwrap_or_else(|| {
            let margin = self.claimed + self.session_timeout;
            let earlier = self.earlier_until(holder, holder.acknowledged.map_or(margin, |at| at.min(margin)));
            let own = holder.acknowledged.map(|at| at + self.fence_after + self.drift);
            let ended = self.ended_extensions.get(node).copied();
            [own, self.extended_until(node), ended].into_iter().flatten().fold(earlier, Instant::max)
        })
    }

    /// Like [`over_at`](Self::over_at), for an attempt that may run for `tolerance` beyond the fence.
    pub fn tolerated_until(&self, node: &NodeId, incarnation: Incarnation, tolerance: Duration) -> Instant {
        self.over_at(node, incarnation) + tolerance.saturating_sub(self.holder(node, incarnation).elapsed)
    }

    /// Returns a lower bound on the time since the fence of this incarnation ended. `None` if it has not ended.
    pub fn elapsed(&self, node: &NodeId, incarnation: Incarnation, now: Instant) -> Option<Duration> {
        let over_at = self.over_at(node, incarnation);
        (over_at <= now).then(|| now.since(over_at).saturating_add(self.holder(node, incarnation).elapsed))
    }

    /// Returns the end of the rights that earlier leaders granted until `granted`, including drift.
    fn earlier_until(&self, holder: Holder, granted: Instant) -> Instant {
        let until = (granted + self.inherited + self.drift).max(holder.carried.unwrap_or_default());
        holder.confirmed.map_or(until, |confirmed| until.min(confirmed))
    }

    /// Returns the remaining duration of the rights that earlier leaders granted to any runner, without drift and margin.
    pub fn inherited_left(&self, now: Instant) -> Duration {
        (self.claimed + self.inherited).since(now)
    }

    /// Returns the remaining duration of the rights that earlier leaders granted to this incarnation, without drift and margin.
    /// Omits rights that a revocation or a planned restart already records.
    pub fn earlier_left(&self, node: &NodeId, incarnation: Incarnation, now: Instant) -> Duration {
        let mut holder = self.holder(node, incarnation);
        if holder.revoked.is_some() {
            return Duration::ZERO;
        }
        holder.carried = holder.carried.filter(|carried| Some(*carried) > self.extended_until(node));
        self.earlier_until(holder, self.claimed).since(now + self.drift)
    }

    /// Treats the incarnation `to` as able to run attempts for at least as long as `from`, because it has adopted the attempts of
    /// `from`.
    pub fn inherit(&mut self, node: &NodeId, from: Incarnation, to: Incarnation) {
        let from = self.holder(node, from);
        let acknowledged = from.acknowledged.unwrap_or(self.claimed + self.session_timeout);
        let to = self.holder_mut(node, to);
        to.acknowledged = to.acknowledged.max(Some(acknowledged));
        to.carried = to.carried.max(from.carried);
    }

    /// Allows a node to continue for longer without contact, because it is about to be restarted. `received` is the time at which
    /// its heartbeat arrived.
    pub fn extend(&mut self, node: &NodeId, received: Instant, right: Duration) {
        self.extend_to(node, received + right, Duration::ZERO);
    }

    /// Restores the extension for a planned restart from the log. The time at which an earlier leader recorded it is unknown, so
    /// it counts from the start of this term.
    pub fn was_extended(&mut self, node: &NodeId, right: Duration) {
        self.extend_to(node, self.claimed + right, self.session_timeout);
    }

    fn extend_to(&mut self, node: &NodeId, expires: Instant, margin: Duration) {
        let known = self.extended.entry(node.clone()).or_default();
        known.expires = known.expires.max(expires);
        known.until = known.until.max(expires + margin + self.drift);
    }

    /// Returns the end of the extension for a node's planned restart.
    pub fn extended_until(&self, node: &NodeId) -> Option<Instant> {
        self.extended.get(node).map(|extension| extension.until)
    }

    /// Returns each node with a planned restart and the remaining duration of its right, without drift and margin.
    pub fn extensions(&self, now: Instant) -> impl Iterator<Item = (&NodeId, Duration)> {
        self.extended.iter().map(move |(node, extension)| (node, extension.expires.since(now)))
    }

    /// Removes the expired extensions for planned restarts, and returns their nodes.
    pub fn expire_extensions(&mut self, now: Instant) -> Vec<NodeId> {
        let mut nodes = Vec::new();
        for (node, extension) in self.extended.extract_if(.., |_, extension| extension.until <= now) {
            self.ended_extensions.insert(node.clone(), extension.until);
            nodes.push(node);
        }
        nodes
    }

    /// Removes the past restarts of nodes without attempts.
    pub fn retain_ended_extensions(&mut self, has_attempts: impl Fn(&NodeId) -> bool) {
        self.ended_extensions.retain(|node, _| has_attempts(node));
    }

    /// Removes incarnations that can no longer run attempts, unless they are revoked or `keep` returns true for them.
    pub fn retain(&mut self, now: Instant, keep: impl Fn(&NodeId, Incarnation) -> bool) {
        let floor = self.claimed + self.session_timeout + self.inherited + self.drift;
        let span = self.fence_after + self.drift;
        for (node, holders) in &mut self.holders {
            holders.retain(|incarnation, holder| {
                let renewed = holder.acknowledged.is_some_and(|at| now < at + span);
                keep(node, *incarnation) || holder.revoked.is_some() || now < floor || renewed
            });
        }
        self.holders.retain(|_, holders| !holders.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_life_is_over_after_the_longest_right_and_never_earlier() {
        let node: NodeId = "n1".parse().expect("valid");
        let (old, new) = (Incarnation::from_u128(1), Incarnation::from_u128(2));
        let at = |s| Instant::default() + Duration::from_secs(s);
        let mut fence =
            Fence::new(at(100), Duration::from_secs(4), Duration::from_secs(30), Duration::from_secs(1));
        assert_eq!(
            fence.over_at(&node, old),
            at(135),
            "never answered in this term: claim + T + right + drift"
        );
        fence.acknowledged(&node, new, at(110));
        assert_eq!(fence.over_at(&node, old), at(135), "another life's answer changes nothing");
        fence.acknowledged(&node, old, at(120));
        assert_eq!(fence.over_at(&node, old), at(151));
        fence.retain(at(150), |_, _| false);
        assert_eq!(fence.over_at(&node, old), at(151), "not forgotten while it counts");
        fence.retain(at(151), |_, _| false);
        assert_eq!(fence.over_at(&node, old), at(135), "forgotten: the claim's floor lies in the past");
    }

    #[test]
    fn who_adopts_the_attempts_adopts_the_right_to_run() {
        let node: NodeId = "n1".parse().expect("valid");
        let [old, new, silent] = [1, 2, 3].map(Incarnation::from_u128);
        let at = |s| Instant::default() + Duration::from_secs(s);
        let mut fence =
            Fence::new(at(100), Duration::from_secs(4), Duration::from_secs(30), Duration::from_secs(1));
        fence.inherit(&node, silent, new);
        assert_eq!(fence.over_at(&node, new), at(135), "as if answered at the last moment before this term");
        fence.acknowledged(&node, old, at(200));
        fence.inherit(&node, old, new);
        assert_eq!(fence.over_at(&node, new), at(231));
        fence.acknowledged(&node, new, at(210));
        fence.inherit(&node, old, new);
        assert_eq!(fence.over_at(&node, new), at(241), "it never gets shorter");
    }

    #[test]
    fn an_extension_holds_for_its_node_and_ends() {
        let [node, other]: [NodeId; 2] = ["n1", "n2"].map(|node| node.parse().expect("valid"));
        let incarnation = Incarnation::from_u128(1);
        let at = |s| Instant::default() + Duration::from_secs(s);
        let mut fence =
            Fence::new(at(100), Duration::from_secs(4), Duration::from_secs(30), Duration::from_secs(1));
        fence.was_extended(&node, Duration::from_secs(90));
        assert_eq!(
            (fence.over_at(&node, incarnation), fence.over_at(&other, incarnation)),
            (at(195), at(135))
        );
        fence.acknowledged(&node, incarnation, at(120));
        fence.extend(&node, at(120), Duration::from_secs(90));
        assert_eq!(fence.over_at(&node, incarnation), at(211));
        fence.acknowledged(&node, incarnation, at(130));
        assert_eq!(fence.over_at(&node, incarnation), at(211), "a usual answer takes nothing back");
        assert_eq!(fence.expire_extensions(at(210)), []);
        assert_eq!(fence.expire_extensions(at(211)), std::slice::from_ref(&node));
        let tolerated = fence.tolerated_until(&node, incarnation, Duration::from_secs(100));
        assert_eq!(tolerated, at(311), "a tolerance counts from the end of the extension");
        fence.retain_ended_extensions(|_| false);
        assert_eq!(fence.over_at(&node, incarnation), at(161));
    }
}
