//! Rule (d) of the task fence: an operator declares that no attempt is running on a node.
//!
//! The leader cannot verify that a machine is powered off; it can only reject the declaration if it has evidence to the contrary.
//! The result is stored as ordinary lost attempts, which leaders of every release can read. If the node returns, the response to
//! its first heartbeat terminates any attempts that it still runs.

use std::time::Duration;

use attempts::Open;
use placement::Now;
use proto::api::{ApiError, ApiErrorKind};
use proto::operate::NodeReleased;
use proto::{AttemptId, NodeId};
use text::span;

use super::Engine;

impl Engine {
    /// Abandons all attempts on an absent node, including those with processes that the node could not kill. On a node that is
    /// running, abandons only the [stranded](Self::is_stranded) attempts.
    ///
    /// # Errors
    /// The node is a member or sends heartbeats, or this leader has not served for long enough to know that, and no attempt is
    /// stranded.
    pub fn release_node(&mut self, now: Now, node: &NodeId) -> Result<NodeReleased, ApiError> {
        let mut attempts: Vec<AttemptId> = self.attempts.on_node(node).collect();
        if let Err(error) = self.check_absent(now, node) {
            attempts
                .retain(|attempt| self.attempts.get(*attempt).is_some_and(|it| self.is_stranded(now, it)));
            if attempts.is_empty() {
                return Err(error);
            }
        } else if let Some(incarnation) = self.fleet.get(node).and_then(|runner| runner.incarnation) {
            if let Some(worker) = self.worker_of(node).filter(|it| self.attempts.on_node(it).next().is_some())
            {
                self.check_absent(now, &worker)?;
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

    /// Returns true if an attempt with a disconnect tolerance belongs to a silent daemon whose successor has not adopted it, as
    /// after a restore or with a new data directory. No node can confirm that it has terminated, so it would block its task for hours.
    pub fn is_stranded(&self, now: Now, open: &Open) -> bool {
        let fence = self.attempts.fence();
        let is_replaced = self.fleet.get(&open.node).is_some_and(|runner| {
            let is_successor = runner.member.is_some_and(|member| member != open.incarnation);
            is_successor && runner.incarnation == runner.member && runner.acknowledged.is_some()
        });
        let silence = fence.silence(&open.node, open.incarnation, now.at).unwrap_or(Duration::MAX);
        !open.tolerance.is_zero() && is_replaced && silence.min(fence.serving_for(now.at)) > self.fleet.fresh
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
            if is_worker {
                let message = format!(
                    "worker {node} was connected {} ago, so its tasks may still be running; if it has just exited, retry in {}",
                    span(silence),
                    span(limit.saturating_sub(silence))
                );
                return Err(ApiError::new(ApiErrorKind::Conflict, message));
            }
            return rejected(format!("{node} sent a heartbeat {} ago", span(silence)));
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
