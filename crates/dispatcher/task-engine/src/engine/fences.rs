//! The fences in the log: revokes the rights of silent runners, withdraws revocations, and counts the recorded durations down.
//!
//! **Invariant:** every right of an unfinished attempt is covered by the usual duration, by its node's planned restart, or by a
//! revocation. All three are in one record, so any prefix of the log satisfies this.
//!
//! Below level 3 nothing is revoked, and the usual duration shrinks only as time passes: a runner of an earlier release keeps its
//! longest deadline, and may be absent now and start attempts later. From level 3 on, every runner surrenders a longer grant before
//! it starts an attempt for a new leader, so only the unfinished attempts count.

use std::collections::BTreeMap;
use std::time::Duration;

use attempts::{WorkerId, millis};
use ordered::CollectMap as _;
use placement::Now;
use proto::leader::Heartbeat;
use proto::level::Feature;
use proto::{Grant, Incarnation, NodeId};
use task_store::Revocation;

use super::{Engine, FRESH_HEARTBEATS};
use crate::effect::Effect;

/// Upper bound on the revocations in the log, which keeps their record below 64 KiB. The fences of further runners restart with
/// each leader.
const REVOCATIONS_MAX: usize = 256;

/// Divisor of the term's age and of a remaining duration that gives the interval between two records of that duration. A leader
/// that crashes thus loses little of its countdown, and a fence of hours needs few commits.
const COUNTDOWN_STEPS: u32 = 16;

/// The durations that cover all rights at one moment, in milliseconds.
struct Fences {
    usual: u64,
    extended: BTreeMap<NodeId, u64>,
    revoked: Vec<Revocation>,
}

impl Engine {
    /// Restores planned restarts and revocations from the log.
    pub(super) fn recover_fences(&mut self) {
        let (fence, meta) = (self.attempts.fence_mut(), self.db.meta());
        fence.set_fence_after(self.settings.fence_after);
        for (node, right) in meta.extended() {
            fence.was_extended(node, right);
        }
        for Revocation { node, incarnation, cluster, left_ms, elapsed_ms } in meta.revoked() {
            // The cluster of a restored snapshot may have withdrawn the revocation after the snapshot was taken.
            let binding = *cluster == self.settings.token.cluster;
            let [left, elapsed] = [*left_ms, *elapsed_ms].map(Duration::from_millis);
            fence.was_revoked(node, *incarnation, left, elapsed, binding);
        }
    }

    /// Prepares the renewal of the rights of a heartbeat's sender. Withdraws the revocations that the response would contradict:
    /// that of the sender, and those of predecessors whose attempts it has adopted.
    pub(super) fn renew_fence(&mut self, now: Now, beat: &Heartbeat) {
        let (node, fence) = (&beat.node, self.attempts.fence_mut());
        // Recorded on receipt, because a revocation may be decided while the response waits for a commit.
        fence.acknowledged(node, beat.incarnation, now.at);
        if beat.grant >= Some(Grant::new(self.settings.token.epoch, 0))
            && let Some(ms) = beat.deadline_in_ms
        {
            fence.confirm(node, beat.incarnation, now.at, Duration::from_millis(ms));
        }
        let mut renewed = fence.revoked_on(node);
        renewed.retain(|revoked| {
            let mut running = beat.running.iter().filter_map(|attempt| self.attempts.get(*attempt));
            *revoked == beat.incarnation || running.any(|open| open.incarnation == *revoked)
        });
        if !renewed.is_empty() {
            tracing::info!(target: "dispatcher::fences", %node, "node is responding again; restoring its permission to run attempts");
            renewed.into_iter().for_each(|incarnation| self.withdraw(node, incarnation));
            self.save_fences(now);
        }
    }

    /// Prepares the renewal of a worker's lease, which counts from the sending of the request that has just arrived.
    pub(super) fn renew_lease(&mut self, now: Now, worker: &WorkerId) {
        let fence = self.attempts.fence_mut();
        fence.acknowledged(&worker.name, worker.incarnation, now.at);
        if fence.is_revoked(&worker.name, worker.incarnation) {
            self.withdraw(&worker.name, worker.incarnation);
            self.save_fences(now);
        }
    }

    fn withdraw(&mut self, node: &NodeId, incarnation: Incarnation) {
        self.attempts.fence_mut().withdraw(node, incarnation);
        self.effects.push(Effect::Withdrawn(node.clone()));
    }

    /// Returns true if the log may still contain a withdrawn revocation for this node. The response to its heartbeat must then wait
    /// for the commit.
    pub fn is_withdrawing(&self, node: &NodeId) -> bool {
        self.attempts.fence().is_withdrawing(node)
    }

    /// Records that the withdrawal of a revocation has committed.
    pub fn withdrawal_committed(&mut self, node: &NodeId) {
        self.attempts.fence_mut().withdrawn(node);
    }

    /// Replaces [`maintain_fences`](Self::maintain_fences) while this leader has no lease or cannot commit. Healthy runners also
    /// appear silent during that time, and their heartbeats should not have to wait for a commit afterward.
    pub const fn suspend_fences(&mut self, now: Now) {
        self.attempts.fence_mut().suspend(now.at);
    }

    /// Revokes the rights of silent runners, removes revocations without attempts, and records the remaining durations at
    /// intervals. Call this only after the changes of earlier turns were handed to the log: a revocation must not overtake the
    /// adoption that gave its incarnation an attempt.
    pub fn maintain_fences(&mut self, now: Now) {
        let revoked = self.attempts.fence().revocations(now.at);
        let (idle, busy): (Vec<_>, Vec<_>) = revoked
            .map(|(node, incarnation, _)| (node.clone(), incarnation))
            .partition(|(node, incarnation)| !self.attempts.has_any(node, *incarnation));
        for (node, incarnation) in idle {
            self.withdraw(&node, incarnation);
        }
        if self.has_feature(Feature::FenceRevocations) {
            let silent = self.attempts.by_incarnation().map(|(node, incarnation, _)| (node, incarnation));
            let silent = silent.filter(|(node, incarnation)| self.is_revocable(now, node, *incarnation));
            let silent = silent.take(REVOCATIONS_MAX.saturating_sub(busy.len()));
            for (node, incarnation) in silent.map(|(node, it)| (node.clone(), it)).collect::<Vec<_>>() {
                tracing::info!(target: "dispatcher::fences", %node, "node is not sending heartbeats; \
                     revoking its permission to run attempts, so that its fence remains in effect after a \
                     leader change");
                self.attempts.fence_mut().revoke(&node, incarnation);
            }
        }
        let (interval, age) = (self.heartbeat_interval(), self.attempts.fence().term_age(now.at));
        self.record_fences(now, |left| interval.max(age.min(left) / COUNTDOWN_STEPS));
    }

    /// Records the remaining durations if any has changed, for example so that the next leader continues from these values.
    pub fn save_fences(&mut self, now: Now) {
        self.record_fences(now, |_| Duration::ZERO);
    }

    /// Returns true if the incarnation is not revoked yet, and has been silent for long enough while this leader was serving.
    fn is_revocable(&self, now: Now, node: &NodeId, incarnation: Incarnation) -> bool {
        let fence = self.attempts.fence();
        let (silence, serving) = (fence.silence(node, incarnation, now.at), fence.serving_for(now.at));
        let is_member = self.fleet.get(node).is_some_and(|runner| runner.member == Some(incarnation));
        // Even a short term must be able to revoke a node that had failed before the term began.
        let limit = match silence {
            None if !is_member => self.heartbeat_interval(),
            _ if self.sessions.get(node).is_some() => self.worker_silence_max(),
            _ => self.fleet.fresh,
        };
        !fence.is_revoked(node, incarnation)
            && silence.map_or(serving, |silence| silence.min(serving)) > limit
    }

    /// Writes the fences if a revocation was added or removed, or if a duration has grown, has reached its final value, or has
    /// shrunk by the `step` for its remainder. The remainder of a revoked incarnation's next tolerance is such a duration.
    fn record_fences(&mut self, now: Now, step: impl Fn(Duration) -> Duration) {
        let Fences { usual, extended, revoked } = self.current_fences(now);
        let is_stale = |stored: u64, left: u64, last: u64| {
            let step = millis(step(Duration::from_millis(left)));
            left != stored && (left > stored || left == last || stored - left >= step)
        };
        let is_tolerance_stale = |old: &Revocation, new: &Revocation| {
            let elapsed = Duration::from_millis(old.elapsed_ms);
            let next = self.attempts.tolerance_after(&new.node, new.incarnation, elapsed).map(millis);
            next.is_some_and(|ms| {
                is_stale(ms.saturating_sub(old.elapsed_ms), ms.saturating_sub(new.elapsed_ms), 0)
            })
        };
        let meta = self.db.meta();
        let stale = is_stale(millis(meta.usual()), usual, millis(self.settings.fence_after))
            || meta.extended().zip(extended.values()).any(|((_, old), left)| is_stale(millis(old), *left, 0))
            || meta.revoked().len() != revoked.len()
            || meta.revoked().iter().zip(&revoked).any(|(old, new)| {
                (&old.node, old.incarnation, old.cluster) != (&new.node, new.incarnation, new.cluster)
                    || is_stale(old.left_ms, new.left_ms, 0)
                    || is_tolerance_stale(old, new)
            });
        if stale {
            self.db.set_fences(usual, extended, revoked);
        }
    }

    fn current_fences(&self, now: Now) -> Fences {
        let fence = self.attempts.fence();
        let holders = self.attempts.by_incarnation();
        let earlier = holders.map(|(node, incarnation, _)| fence.earlier_left(node, incarnation, now.at));
        let absent = if self.has_feature(Feature::FenceRevocations) {
            Duration::ZERO
        } else {
            fence.inherited_left(now.at)
        };
        let cluster = self.settings.token.cluster;
        let revoked = fence.revocations(now.at).map(|(node, incarnation, left)| Revocation {
            node: node.clone(),
            incarnation,
            cluster,
            left_ms: millis(left),
            // Rounded down, because it is a lower bound.
            elapsed_ms: fence
                .elapsed(node, incarnation, now.at)
                .map_or(0, |it| u64::try_from(it.as_millis()).unwrap_or(0)),
        });
        Fences {
            usual: millis(earlier.fold(self.settings.fence_after.max(absent), Duration::max)),
            extended: fence.extensions(now.at).map(|(node, left)| (node.clone(), millis(left))).collect_map(),
            revoked: revoked.collect(),
        }
    }

    pub(super) fn heartbeat_interval(&self) -> Duration {
        self.fleet.fresh / FRESH_HEARTBEATS
    }
}
