//! Adoption of running attempts by a restarted daemon, and the fence extension that gives a planned restart time for it.
//!
//! By rule (c) of the task fence, a new incarnation of a node terminates the attempts of earlier ones, unless it *adopts* them by
//! listing them as running. An adopted attempt belongs to the new incarnation, together with the old one's right to run. Each
//! attempt therefore has one incarnation at a time, and its fence never gets shorter.

use std::time::Duration;

use attempts::Adoption;
use placement::{Now, Occupancy};
use proto::{AttemptId, Incarnation, NodeId};

use super::Engine;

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
            let Some(Adoption { from, slots }) = self.attempts.adopt(*attempt, node, incarnation, ended)
            else {
                continue;
            };
            self.fences.adopted(node, from, incarnation);
            self.fleet.take_slots(node, incarnation, Occupancy { slots, decisions: 0 }, now.at);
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
        let Some(right) = self.fences.extend(now, node, leave_ms) else { return self.settings.fence_after };
        self.db.extend(node, right);
        right
    }

    /// Removes the expired extensions for planned restarts.
    pub(super) fn expire_extensions(&mut self, now: Now) {
        for node in self.fences.expire_extensions(now) {
            self.db.end_extension(&node);
            self.fleet.check_gone();
        }
    }
}
