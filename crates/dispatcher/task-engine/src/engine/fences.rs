//! Writes the decisions of [`Fences`] to the log.

use placement::Now;
use proto::NodeId;
use proto::level::Feature;

use super::Engine;
use crate::effect::Effect;
use crate::fences::Fences;
use crate::fences::record::{Precision, Record};

impl Engine {
    /// Returns the rights of nodes and workers to run attempts.
    #[inline]
    pub fn fences(&self) -> &Fences {
        &self.fences
    }

    /// Writes `count` withdrawals of a node's revocations. The response to the node waits for their commit.
    pub(super) fn write_withdrawals(&mut self, now: Now, node: &NodeId, count: usize) {
        if count > 0 {
            self.effects.extend((0..count).map(|_| Effect::Withdrawn(node.clone())));
            self.save_fences(now);
        }
    }

    /// Records that the withdrawal of a revocation has committed.
    pub fn withdrawal_committed(&mut self, node: &NodeId) {
        self.fences.withdrawal_committed(node);
    }

    /// Replaces [`maintain_fences`](Self::maintain_fences) while this leader has no lease or cannot commit.
    /// Healthy runners also appear silent during that time, and their heartbeats should not have to wait for
    /// a commit afterward.
    pub fn suspend_fences(&mut self, now: Now) {
        self.fences.suspend(now);
    }

    /// Revokes the rights of silent runners, removes revocations without attempts, and records the remaining
    /// durations at intervals. Call this only after the changes of earlier turns were handed to the log: a
    /// revocation must not overtake the adoption that gave its incarnation an attempt.
    pub fn maintain_fences(&mut self, now: Now) {
        let withdrawn = self.fences.withdraw_idle(now, &self.attempts);
        self.effects.extend(withdrawn.into_iter().map(Effect::Withdrawn));
        if self.has_feature(Feature::FenceRevocations) {
            let silence_max = self.workers.silence_max();
            let worker_limit = |holder: &NodeId| self.workers.get(holder).map(|_| silence_max);
            self.fences.revoke_silent(now, &self.attempts, &self.fleet, worker_limit);
        }
        self.record_fences(now, Precision::Coarse);
    }

    /// Records the remaining durations if any has changed, for example so that the next leader continues from
    /// these values.
    pub fn save_fences(&mut self, now: Now) {
        self.record_fences(now, Precision::Exact);
    }

    fn record_fences(&mut self, now: Now, precision: Precision) {
        let has_revocations = self.has_feature(Feature::FenceRevocations);
        let record = self.fences.due_record(now, precision, self.db.meta(), &self.attempts, has_revocations);
        if let Some(Record { usual, extended, revoked }) = record {
            self.db.set_fences(usual, extended, revoked);
        }
    }
}
