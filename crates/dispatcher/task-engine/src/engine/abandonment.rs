//! Finishes the attempts that [`Fences`](crate::Fences) has decided to abandon.

use placement::Now;
use proto::AttemptId;

use super::Engine;
use crate::fences::abandonment::{Expired, may_overlap};

impl Engine {
    /// Abandons the attempts of runners that have been silent for so long that they must have terminated
    /// these attempts.
    pub(super) fn fence_silent(&mut self, now: Now) {
        for Expired { node, incarnation, attempts } in self.fences.expire(now, &self.attempts) {
            let first = attempts.first().and_then(|attempt| self.attempts.get(*attempt));
            let reason = if first.is_some_and(|open| open.is_on_worker) {
                tracing::warn!(
                    target: "dispatcher::ends",
                    worker = %node,
                    attempts = attempts.len(),
                    "worker lost: its lease has expired"
                );
                format!("worker {node} stopped responding and its lease expired")
            } else {
                tracing::warn!(
                    target: "dispatcher::ends",
                    %node,
                    attempts = attempts.len(),
                    "node lost: its fence has expired"
                );
                self.fleet.revoke(&node, incarnation, now.at);
                format!("node {node} stopped sending heartbeats and its fence expired")
            };
            for attempt in attempts {
                let is_tolerant = self.attempts.get(attempt).is_some_and(|open| !open.tolerance.is_zero());
                let tolerance = if is_tolerant { ", as did the task's disconnect tolerance" } else { "" };
                self.abandon(now, attempt, format!("{reason}{tolerance}"));
            }
        }
    }

    /// Abandons an attempt with processes that its node could not kill, because an operator has confirmed
    /// that they have exited. Has no effect while the attempt may still be permitted to run.
    pub(super) fn abandon_confirmed(&mut self, now: Now, attempt: AttemptId) {
        let Some(open) = self.attempts.get(attempt) else { return };
        if self.fences.confirm_exit(now, attempt, open) {
            self.abandon(now, attempt, "an operator confirmed that the attempt is not running".to_owned());
        }
    }

    /// Requeues the `requeue-now` tasks of nodes that have left the cluster.
    pub(super) fn requeue_gone_members(&mut self, now: Now) {
        let members_changed = self.fleet.take_gone(now.at);
        let lost = self.fences.departed(now, members_changed, &self.attempts, &self.fleet);
        self.requeue_now(now, lost, "the node is no longer a cluster member");
    }

    /// Abandons those of `attempts` whose tasks may overlap.
    pub(crate) fn requeue_now(&mut self, now: Now, attempts: Vec<AttemptId>, reason: &str) {
        for attempt in attempts {
            if self.db.get(attempt.task).is_some_and(may_overlap) {
                self.abandon(now, attempt, reason.to_owned());
            }
        }
    }
}
