//! The rights of nodes and workers to run attempts, and the time at which those of a silent holder have
//! ended.
//!
//! [`Fences`] is notified of heartbeats, requests of workers and planned restarts. It returns the record that
//! the log needs, and the attempts that may be abandoned. It finishes no attempt and writes nothing. It is
//! the only part of the crate that uses the failsafe ledger. [`attempts::Fence`] has the arithmetic.
//!
//! | Module | Decides |
//! |---|---|
//! | [`record`] | Whose rights are revoked, and when the log must record the remaining durations |
//! | [`abandonment`] | Which attempts are abandoned because time has passed |
//! | [`restarts`] | For how long a restarting node keeps its attempts |
//! | [`release`] | Whether an operator may declare that a node runs nothing |
//! | [`unconfirmed`] | Which starts on a quarantined node have certainly not run |

pub(crate) mod abandonment;
pub(crate) mod record;
mod release;
mod restarts;
#[cfg(test)]
mod tests;
pub(crate) mod unconfirmed;

use std::time::Duration;

use attempts::{Attempts, Fence, WorkerId};
use clock::Instant;
use placement::{Fleet, Now};
use promises::SharedLedger;
use proto::leader::Heartbeat;
use proto::{FencingToken, Grant, Incarnation, NodeId};
use task_store::{Meta, Revocation};

use crate::settings::Settings;

/// Number of heartbeat intervals after its last acknowledged heartbeat for which a runner counts as present.
pub const FRESH_HEARTBEATS: u32 = 3;

/// The rights to run attempts that this leader and its predecessors have granted.
#[derive(Debug)]
pub struct Fences {
    fence: Fence,
    /// Time at which to check again for `requeue-now` tasks on nodes that are not members but may still be
    /// running.
    requeue_due: Option<Instant>,
    /// This node's promises, in failsafe mode.
    ledger: Option<SharedLedger>,
    token: FencingToken,
    /// The duration of the rights that this leader grants.
    fence_after: Duration,
    /// The time after its last heartbeat for which a runner counts as present.
    fresh: Duration,
}

impl Fences {
    /// Restores the planned restarts and the revocations that the log records in `meta`.
    pub(crate) fn recover(mut fence: Fence, settings: &Settings, fresh: Duration, meta: &Meta) -> Self {
        let Settings { token, fence_after, .. } = *settings;
        fence.set_fence_after(fence_after);
        for (node, right) in meta.extended() {
            fence.was_extended(node, right);
        }
        for Revocation { node, incarnation, cluster, left_ms, elapsed_ms } in meta.revoked() {
            // The cluster of a restored snapshot may have withdrawn the revocation after the snapshot was
            // taken.
            let binding = *cluster == token.cluster;
            let [left, elapsed] = [*left_ms, *elapsed_ms].map(Duration::from_millis);
            fence.was_revoked(node, *incarnation, left, elapsed, binding);
        }
        Self { fence, requeue_due: None, ledger: settings.ledger.clone(), token, fence_after, fresh }
    }

    /// Applies the settings that a test has changed during a term.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn reconfigure(&mut self, settings: &Settings) {
        self.ledger.clone_from(&settings.ledger);
        self.fence_after = settings.fence_after;
    }

    /// Renews the rights of a heartbeat's sender. Withdraws the revocations that the response would
    /// contradict: that of the sender, and those of predecessors whose attempts it has adopted. Returns the
    /// number of withdrawals.
    #[must_use = "withdrawals must be written to the log"]
    pub(crate) fn renew(&mut self, now: Now, beat: &Heartbeat, attempts: &Attempts) -> usize {
        let node = &beat.node;
        // Recorded on receipt, because a revocation may be decided while the response waits for a commit.
        self.fence.acknowledged(node, beat.incarnation, now.at);
        if beat.grant >= Some(Grant::new(self.token.epoch, 0))
            && let Some(ms) = beat.deadline_in_ms
        {
            self.fence.confirm(node, beat.incarnation, now.at, Duration::from_millis(ms));
        }
        let mut renewed = self.fence.revoked_on(node);
        renewed.retain(|revoked| {
            let mut running = beat.running.iter().filter_map(|attempt| attempts.get(*attempt));
            *revoked == beat.incarnation || running.any(|open| open.incarnation == *revoked)
        });
        if !renewed.is_empty() {
            tracing::info!(
                target: "dispatcher::fences",
                %node,
                "node is responding again; restoring its permission to run attempts"
            );
        }
        for incarnation in &renewed {
            self.fence.withdraw(node, *incarnation);
        }
        renewed.len()
    }

    /// Renews a worker's lease, which counts from the sending of the request that has just arrived. Returns
    /// the number of withdrawn revocations.
    #[must_use = "withdrawals must be written to the log"]
    pub(crate) fn renew_lease(&mut self, now: Now, worker: &WorkerId) -> usize {
        self.fence.acknowledged(&worker.name, worker.incarnation, now.at);
        let is_revoked = self.fence.is_revoked(&worker.name, worker.incarnation);
        if is_revoked {
            self.fence.withdraw(&worker.name, worker.incarnation);
        }
        usize::from(is_revoked)
    }

    /// Records that the response to a heartbeat is sent now.
    pub(crate) fn acknowledged(&mut self, now: Now, node: &NodeId, incarnation: Incarnation) {
        self.fence.acknowledged(node, incarnation, now.at);
    }

    /// Returns true if the log may still contain a withdrawn revocation for this node. The response to its
    /// heartbeat must then wait for the commit.
    pub fn is_withdrawing(&self, node: &NodeId) -> bool {
        self.fence.is_withdrawing(node)
    }

    /// Records that the withdrawal of a revocation has committed.
    pub(crate) fn withdrawal_committed(&mut self, node: &NodeId) {
        self.fence.withdrawn(node);
    }

    /// Records that this leader cannot respond to heartbeats or commit, so silence until `now` is no evidence
    /// of a failure.
    pub(crate) fn suspend(&mut self, now: Now) {
        self.fence.suspend(now.at);
    }

    /// Returns for how long this leader has been able to respond to heartbeats and to commit.
    pub const fn serving_for(&self, now: Now) -> Duration {
        self.fence.serving_for(now.at)
    }

    /// Removes the incarnations that have no attempts, cannot start any, and have left the fleet.
    pub(crate) fn prune(&mut self, now: Now, attempts: &Attempts, fleet: &Fleet) {
        self.fence.retain(now.at, |node, incarnation| {
            attempts.has_any(node, incarnation) || fleet.has_reported(node, incarnation)
        });
        self.fence.retain_ended_extensions(|node| attempts.on_node(node).next().is_some());
    }

    fn heartbeat_interval(&self) -> Duration {
        self.fresh / FRESH_HEARTBEATS
    }
}
