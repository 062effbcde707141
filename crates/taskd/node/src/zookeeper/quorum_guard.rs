//! Approves the maintenance and the reboots of machines that run a ZooKeeper server.
//!
//! **Invariant:** the leader decides for one such machine at a time, and records each approval before the next
//! decision. Concurrent requests and jobs therefore see each other.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use client::net::Peers;
use diagnosis::{QuorumImpact, quorum_impact};
use proto::api::{ApiError, ApiErrorKind};
use proto::ensemble::{EnsembleServer, EnsembleStatus};
use proto::{NodeId, TaskId};
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, sleep, timeout};

use super::{Monitor, Term, is_down};
use crate::node_state::StateWatch;

/// The interval at which waiting reboots are checked.
const REBOOTS_INTERVAL: Duration = Duration::from_millis(500);

/// The timeout for waiting until another machine has been taken out of service.
const TURN_WITHIN: Duration = Duration::from_secs(15);

/// The time that a server has to rejoin its ensemble after the maintenance or the reboot of its machine.
const REJOIN_WITHIN: Duration = Duration::from_secs(30);

/// The leader's access to the facts on which an approval depends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QuorumGuard<'a> {
    pub(crate) monitor: &'a Monitor,
    pub(crate) state: &'a StateWatch,
    pub(crate) peers: &'a Peers,
    pub(crate) dispatcher: &'a dispatcher::Handle,
}

/// The result of a check. Other checks wait until it is dropped.
#[derive(Debug, Default)]
pub(crate) struct Decision<'a> {
    pub(crate) impact: QuorumImpact,
    _turn: Option<SemaphorePermit<'a>>,
}

fn servers_of<'a>(status: &'a EnsembleStatus, node: &NodeId) -> impl Iterator<Item = &'a EnsembleServer> {
    status.servers.iter().filter(move |server| server.nodes.contains(node))
}

impl<'a> QuorumGuard<'a> {
    /// Queries the servers, and decides whether the machine of `node` may go down.
    pub(crate) async fn decide(self, node: &NodeId) -> Result<Decision<'a>, ApiError> {
        // A node that has just joined is missing from the latest survey.
        let is_surveyed = self.monitor.0.term.lock().reported.contains_key(node);
        if self.latest().await.is_none_or(|status| is_surveyed && servers_of(&status, node).count() == 0) {
            return Ok(Decision::default());
        }
        let Ok(Ok(turn)) = timeout(TURN_WITHIN, self.monitor.0.turn.acquire()).await else {
            let message = "another node is being taken out of service; try again";
            return Err(ApiError::new(ApiErrorKind::Conflict, message));
        };
        // Read first, because the survey may predate the shutdown of a machine that has returned by its end.
        let out = self.out_of_service().await?;
        let status = self.monitor.survey(self.state, self.peers).await.unwrap_or_default();
        Ok(Decision { impact: quorum_impact(&status, node, &out), _turn: Some(turn) })
    }

    /// Evaluates the loss of the machine of `node` with the latest survey.
    pub(crate) async fn estimate(self, node: &NodeId) -> Result<QuorumImpact, ApiError> {
        let Some(status) = self.latest().await else { return Ok(QuorumImpact::default()) };
        Ok(quorum_impact(&status, node, &self.out_of_service().await?))
    }

    /// Returns true if `node` is in a maintenance that an operator has forced.
    pub(crate) async fn is_forced(self, node: &NodeId) -> Result<bool, ApiError> {
        Ok(self.dispatcher.maintenance(node.clone()).await?.is_some_and(|it| it.is_forced))
    }

    /// Returns the servers on the machine of `node` that are down.
    pub(crate) fn stopped_servers(self, node: &NodeId) -> Vec<EnsembleServer> {
        let status = self.monitor.status().unwrap_or_default();
        servers_of(&status, node).filter(|server| is_down(server)).cloned().collect()
    }

    async fn latest(self) -> Option<EnsembleStatus> {
        let latest = self.monitor.0.term.lock().latest.clone();
        if latest.is_some() { latest } else { self.monitor.survey(self.state, self.peers).await }
    }

    async fn out_of_service(self) -> Result<BTreeSet<NodeId>, ApiError> {
        let nodes = self.with_maintenance(self.dispatcher.reboots().await?.active);
        nodes.ok_or_else(|| {
            ApiError::new(ApiErrorKind::NoLeader, "the leader has just been elected; try again")
        })
    }

    /// Adds the nodes in maintenance. Returns `None` if they have not been read yet.
    fn with_maintenance(self, mut nodes: BTreeSet<NodeId>) -> Option<BTreeSet<NodeId>> {
        nodes.extend(self.state.view()?.maintenance.clone()?);
        Some(nodes)
    }

    /// Approves waiting reboots and tracks the machines that are out of service, until the future is dropped.
    pub(super) async fn supervise_reboots(self) -> Infallible {
        loop {
            if let Ok(reboots) = self.dispatcher.reboots().await {
                self.excuse(self.with_maintenance(reboots.active).unwrap_or_default());
                for (step, node) in reboots.waiting {
                    // The next iteration repeats a failed check.
                    drop(self.check_reboot(step, node).await);
                }
            }
            sleep(REBOOTS_INTERVAL).await;
        }
    }

    fn excuse(self, out: BTreeSet<NodeId>) {
        let Term { excused, latest, .. } = &mut *self.monitor.0.term.lock();
        excused.retain(|node, since| {
            since.elapsed() < REJOIN_WITHIN
                && latest.as_ref().is_some_and(|it| servers_of(it, node).any(is_down))
        });
        excused.extend(out.into_iter().map(|node| (node, Instant::now())));
    }

    async fn check_reboot(self, step: TaskId, node: NodeId) -> Result<(), ApiError> {
        if self.is_forced(&node).await? {
            return self.dispatcher.decide_reboot(step, node, None).await;
        }
        // A step can wait for hours, and must not cause additional queries during that time.
        if let Some(obstacle) = self.estimate(&node).await?.obstacle {
            return self.dispatcher.decide_reboot(step, node, Some(obstacle)).await;
        }
        let decision = self.decide(&node).await?;
        for warning in &decision.impact.warnings {
            tracing::warn!(%node, %step, "before a reboot: {warning}");
        }
        self.dispatcher.decide_reboot(step, node, decision.impact.obstacle.clone()).await
    }
}
