//! Rule (d) of the task fence: an operator states that nothing runs on a node any more.
//!
//! The leader cannot verify that a machine is powered off; it can only reject the statement if it has evidence to the contrary. The
//! result is stored as ordinary lost attempts, which leaders of every release understand. If the node returns, the response to its
//! first heartbeat terminates whatever it still runs.

use proto::NodeId;
use proto::api::{ApiError, ApiErrorKind};
use proto::operate::NodeReleased;
use text::seconds;

use super::Core;
use crate::effect::Now;

impl Core {
    /// Gives up all attempts on a node, including those with processes that the node could not kill.
    ///
    /// # Errors
    /// The node is a member or sends heartbeats, or this leader has not served for long enough to know that.
    pub(crate) fn release_node(&mut self, now: Now, node: &NodeId) -> Result<NodeReleased, ApiError> {
        self.check_absent(now, node)?;
        let attempts: Vec<_> = self.attempts.on_node(node).collect();
        let mut released = NodeReleased::default();
        released.attempts = attempts.len() as u64;
        if !attempts.is_empty() {
            tracing::warn!(target: "dispatcher::release", %node, attempts = attempts.len(), "operator released the node's attempts");
        }
        if let Some(incarnation) = self.fleet.get(node).and_then(|runner| runner.incarnation) {
            self.fleet.revoke(node, incarnation, now.at);
        }
        for attempt in attempts {
            self.give_up(now, attempt, format!("an operator released node {node}"));
        }
        Ok(released)
    }

    fn check_absent(&self, now: Now, node: &NodeId) -> Result<(), ApiError> {
        let fence = self.attempts.fence();
        let rejected = |evidence: String| {
            let message = format!(
                "{evidence}, so its tasks may still be running. If it was just powered off, retry in \
                 a few seconds. To move tasks off a running node, run taskd node drain {node} --tasks \
                 requeue"
            );
            Err(ApiError::new(ApiErrorKind::Conflict, message))
        };
        if self.fleet.get(node).is_some_and(|runner| runner.member.is_some()) {
            return rejected(format!("{node} is a member of the cluster"));
        }
        let is_worker =
            self.attempts.on_node(node).any(|it| self.attempts.get(it).is_some_and(|it| it.is_on_worker));
        let limit = if is_worker { self.worker_silence_max() } else { self.fleet.fresh };
        if let Some(silence) = fence.silence_of_node(node, now.at).filter(|it| *it <= limit) {
            return rejected(format!("{node} sent a heartbeat {} ago", seconds(silence)));
        }
        if fence.serving_for(now.at) <= limit {
            // The node that forwards the request retries it for some seconds.
            let message = format!(
                "the leader was elected too recently to determine whether {node} is sending heartbeats"
            );
            return Err(ApiError::new(ApiErrorKind::NoLeader, message));
        }
        Ok(())
    }
}
