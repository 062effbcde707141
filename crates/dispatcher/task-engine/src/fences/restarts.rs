//! Planned restarts of nodes.
//!
//! A planned restart first requests a longer right to run. The log records the extension before the runner
//! receives it. It applies to that node alone, until it expires.

use std::time::Duration;

use placement::{Fleet, Now};
use proto::{Incarnation, NodeId};

use super::Fences;

/// Upper bound on the time by which a planned restart extends its node's right to run attempts without
/// contact with the leader.
const EXTENSION_MAX: Duration = Duration::from_secs(600);

impl Fences {
    /// Extends the right of a node that expects to be away for `leave_ms`. Returns the duration of the new
    /// right, which the log must record, or `None` if the node has requested no extension.
    #[must_use]
    pub fn extend(&mut self, now: Now, node: &NodeId, leave_ms: Option<u64>) -> Option<Duration> {
        let more = leave_ms.map(Duration::from_millis).filter(|more| !more.is_zero())?;
        let right = self.fence_after + more.min(EXTENSION_MAX);
        // The right counts from the sending of the heartbeat, which precedes `now`.
        self.fence.extend(node, now.at, right);
        tracing::info!(
            target: "dispatcher::adoption",
            %node,
            ?right,
            "node is restarting; extended the fence of its running attempts"
        );
        Some(right)
    }

    /// Removes the expired extensions, and returns their nodes.
    pub(crate) fn expire_extensions(&mut self, now: Now) -> Vec<NodeId> {
        self.fence.expire_extensions(now.at)
    }

    /// Records that the incarnation `to` has adopted an attempt of `from`, and with it the right to run that
    /// attempt.
    pub(crate) fn adopted(&mut self, node: &NodeId, from: Incarnation, to: Incarnation) {
        self.fence.inherit(node, from, to);
    }

    /// Limits the time for which a runner may continue without contact with the leader to the usual value.
    pub fn cap_fence(&self, fence_after_ms: u64) -> u64 {
        let usual = u64::try_from(self.fence_after.as_millis()).unwrap_or(u64::MAX);
        fence_after_ms.min(usual)
    }

    /// Returns true if a runner may continue without contact with the leader for longer than usual. The
    /// heartbeat must then be acknowledged only after the commit.
    pub fn is_extended(&self, fence_after_ms: u64) -> bool {
        u128::from(fence_after_ms) > self.fence_after.as_millis()
    }

    /// Returns true if a node that has left the cluster may soon adopt its running attempts: it has announced
    /// a restart, or it has restarted and has not yet reported its attempts.
    pub fn may_return(&self, now: Now, node: &NodeId, fleet: &Fleet) -> bool {
        let back = fleet
            .get(node)
            .is_some_and(|runner| runner.member.is_some() && runner.member != runner.incarnation);
        back || self.fence.extended_until(node).is_some_and(|until| now.at < until)
    }
}
