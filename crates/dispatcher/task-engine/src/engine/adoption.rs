//! Adoption of running attempts by a restarted daemon, and the fence extension that gives a planned restart time for it.
//!
//! By rule (c) of the task fence, a new incarnation of a node terminates the attempts of earlier ones, unless it *adopts* them by
//! listing them as running. An adopted attempt belongs to the new incarnation, together with the old one's right to run. Each
//! attempt therefore has one incarnation at a time, and its fence never gets shorter.
//!
//! A planned restart first requests a longer right to run. The log records the extension before the runner receives it. It
//! applies to that node alone, until it expires.

use std::time::Duration;

use placement::Now;
use proto::{AttemptId, Incarnation, NodeId};

use super::Engine;

/// Upper bound on the time by which a planned restart extends its node's right to run attempts without contact with the leader.
const EXTENSION_MAX: Duration = Duration::from_secs(600);

impl Engine {
    /// Transfers running attempts to a restarted daemon. `incarnation` is the restarted daemon, `ended` lists its predecessors,
    /// and `running` its current attempts.
    pub(super) fn adopted(
        &mut self,
        now: Now,
        node: &NodeId,
        incarnation: Incarnation,
        ended: &[Incarnation],
        running: &[AttemptId],
    ) {
        let mut count = 0_usize;
        for attempt in running {
            let Some(slots) = self.attempts.adopt(*attempt, node, incarnation, ended) else { continue };
            self.fleet.take_slots(node, incarnation, slots, now.at);
            self.db.change(attempt.task, |task| {
                if let Some(kept) = task.attempts.iter_mut().find(|kept| kept.number == attempt.number) {
                    kept.incarnation = incarnation;
                }
            });
            count += 1;
        }
        if count > 0 {
            tracing::info!(target: "dispatcher::adoption", %node, attempts = count, "restarted node adopted its running attempts");
        }
    }

    /// Returns how long the sender of a heartbeat may continue without contact with the leader. The time is longer than usual if the
    /// node is about to be restarted. The heartbeat must then be acknowledged only after the commit, because the next leader has to
    /// know the longer time.
    pub fn granted_fence(&mut self, now: Now, node: &NodeId, leave_ms: Option<u64>) -> Duration {
        let usual = self.settings.fence_after;
        let Some(more) = leave_ms.map(Duration::from_millis).filter(|more| !more.is_zero()) else {
            return usual;
        };
        let right = usual + more.min(EXTENSION_MAX);
        self.db.extend(node, right);
        // The right counts from the sending of the heartbeat, which precedes `now`.
        self.attempts.fence_mut().extend(node, now.at, right);
        tracing::info!(target: "dispatcher::adoption", %node, ?right, "node is restarting; extended the fence of its running attempts");
        right
    }

    /// Limits the time for which a runner may continue without contact with the leader to the usual value.
    pub fn cap_fence(&self, fence_after_ms: u64) -> u64 {
        let usual = u64::try_from(self.settings.fence_after.as_millis()).unwrap_or(u64::MAX);
        fence_after_ms.min(usual)
    }

    /// Returns true if a runner may continue without contact with the leader for longer than usual. The heartbeat must then be
    /// acknowledged only after the commit.
    pub fn is_extended(&self, fence_after_ms: u64) -> bool {
        u128::from(fence_after_ms) > self.settings.fence_after.as_millis()
    }

    /// Removes the expired extensions for planned restarts.
    pub(super) fn expire_extensions(&mut self, now: Now) {
        for node in self.attempts.fence_mut().expire_extensions(now.at) {
            self.db.end_extension(&node);
            self.fleet.check_gone();
        }
    }

    /// Returns true if a node that has left the cluster may soon adopt its running attempts: it has announced a restart, or it
    /// has restarted and has not yet reported its attempts.
    pub fn may_return(&self, now: Now, node: &NodeId) -> bool {
        let back = self
            .fleet
            .get(node)
            .is_some_and(|runner| runner.member.is_some() && runner.member != runner.incarnation);
        back || self.attempts.fence().extended_until(node).is_some_and(|until| now.at < until)
    }
}
