//! Rule (d) of the task fence: an operator declares that no attempt is running on a node.
//!
//! The leader cannot verify that a machine is powered off; it can only reject the declaration if it has evidence to the contrary.
//! The result is stored as ordinary lost attempts, which leaders of every release can read. If the node returns, the response to
//! its first heartbeat terminates any attempts that it still runs.

use placement::Now;
use proto::api::ApiError;
use proto::operate::NodeReleased;
use proto::{AttemptId, NodeId};

use super::Engine;
use crate::workers::hosted_worker;

impl Engine {
    /// Abandons all attempts on an absent node, including those with processes that the node could not kill. On a node that is
    /// running, abandons only the [stranded](crate::Fences::is_stranded) attempts.
    ///
    /// # Errors
    /// The node is a member or sends heartbeats, or this leader has not served for long enough to know that, and no attempt is
    /// stranded.
    pub fn release_node(&mut self, now: Now, node: &NodeId) -> Result<NodeReleased, ApiError> {
        let mut attempts: Vec<AttemptId> = self.attempts.on_node(node).collect();
        let check_absent = |holder: &NodeId| {
            self.fences.check_absent(now, holder, &self.attempts, &self.fleet, self.workers.silence_max())
        };
        if let Err(error) = check_absent(node) {
            let is_stranded = |open| self.fences.is_stranded(now, open, &self.fleet);
            attempts.retain(|attempt| self.attempts.get(*attempt).is_some_and(is_stranded));
            if attempts.is_empty() {
                return Err(error);
            }
        } else if let Some(incarnation) = self.fleet.get(node).and_then(|runner| runner.incarnation) {
            if let Some(worker) =
                hosted_worker(&self.fleet, node).filter(|it| self.attempts.on_node(it).next().is_some())
            {
                check_absent(&worker)?;
                attempts.extend(self.attempts.on_node(&worker));
            }
            self.fleet.revoke(node, incarnation, now.at);
        }
        let mut released = NodeReleased::default();
        released.attempts = attempts.len() as u64;
        if !attempts.is_empty() {
            tracing::warn!(target: "dispatcher::release", %node, attempts = attempts.len(), "operator released the node's attempts");
        }
        for attempt in attempts {
            self.abandon(now, attempt, format!("an operator released node {node}"));
        }
        Ok(released)
    }
}
