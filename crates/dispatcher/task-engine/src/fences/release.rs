//! The evidence against an operator's declaration that no attempt is running on a node.

use std::time::Duration;

use attempts::{Attempts, Open};
use placement::{Fleet, Now};
use proto::NodeId;
use proto::api::{ApiError, ApiErrorKind};
use text::span;

use super::Fences;

impl Fences {
    /// Checks that there is no evidence that a node or worker is running. A worker counts as connected for
    /// `worker_silence_max` after its latest request.
    ///
    /// # Errors
    /// The node is a member, has sent a request recently, or may have done so before this leader took over.
    pub(crate) fn check_absent(
        &self,
        now: Now,
        node: &NodeId,
        attempts: &Attempts,
        fleet: &Fleet,
        worker_silence_max: Duration,
    ) -> Result<(), ApiError> {
        let fence = &self.fence;
        let rejected = |evidence: String| {
            let message = format!(
                "{evidence}, so its tasks may still be running. If it was just powered off, retry in \
                 a few seconds. To move tasks off a running node, run taskd node drain {node} --tasks \
                 requeue"
            );
            Err(ApiError::new(ApiErrorKind::Conflict, message))
        };
        if fleet.get(node).is_some_and(|runner| runner.member.is_some()) {
            return rejected(format!("{node} is a member of the cluster"));
        }
        let is_worker = attempts.on_node(node).any(|it| attempts.get(it).is_some_and(|it| it.is_on_worker));
        let limit = if is_worker { worker_silence_max } else { self.fresh };
        if let Some(silence) = fence.silence_of_node(node, now.at).filter(|it| *it <= limit) {
            if is_worker {
                let message = format!(
                    "worker {node} was connected {} ago, so its tasks may still be running; if it has just \
                     exited, retry in {}",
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

    /// Returns true if an attempt with a disconnect tolerance belongs to a silent daemon whose successor has
    /// not adopted it, as after a restore or with a new data directory. No node can confirm that it has
    /// terminated, so it would block its task for hours.
    pub fn is_stranded(&self, now: Now, open: &Open, fleet: &Fleet) -> bool {
        let fence = &self.fence;
        let is_replaced = fleet.get(&open.node).is_some_and(|runner| {
            let is_successor = runner.member.is_some_and(|member| member != open.incarnation);
            is_successor && runner.incarnation == runner.member && runner.acknowledged.is_some()
        });
        let silence = fence.silence(&open.node, open.incarnation, now.at).unwrap_or(Duration::MAX);
        !open.tolerance.is_zero() && is_replaced && silence.min(fence.serving_for(now.at)) > self.fresh
    }
}
