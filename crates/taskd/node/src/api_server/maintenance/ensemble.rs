//! The part of a maintenance that concerns the ZooKeeper server on the node's machine.

use std::time::Duration;

use proto::NodeId;
use proto::api::{ApiError, ApiErrorKind};
use proto::maintenance::MaintenanceStatus;

use super::Facts;
use crate::api_server::ApiServer;
use crate::zookeeper::{Decision, QuorumGuard};

/// The time within which this node's view must show a mark that the node has written.
const MARK_WITHIN: Duration = Duration::from_secs(3);

impl ApiServer {
    fn quorum_guard<'a>(&'a self, dispatcher: &'a dispatcher::Handle) -> QuorumGuard<'a> {
        let monitor = &self.options.status.zookeeper;
        QuorumGuard { monitor, state: &self.node_state, peers: &self.options.peers, dispatcher }
    }

    /// Rejects a new maintenance that would break the quorum. The result must be held until it is marked.
    pub(super) async fn check_quorum<'a>(
        &'a self,
        live: &'a dispatcher::Handle,
        node: &NodeId,
    ) -> Result<Decision<'a>, ApiError> {
        let decision = self.quorum_guard(live).decide(node).await?;
        // A repeated request waits instead.
        let Some(obstacle) = decision.impact.obstacle.as_ref().filter(|_| !self.is_in_maintenance(node))
        else {
            return Ok(decision);
        };
        let message = format!(
            "cannot take {node} out of service: {obstacle}\nhint: return the other servers to service first \
             (see taskd cluster status), or repeat the command with --force to accept an outage"
        );
        Err(ApiError::new(ApiErrorKind::Conflict, message))
    }

    /// Waits until the next check would see that `node` is in maintenance, or that it is not.
    pub(super) async fn await_mark(&self, node: &NodeId, in_maintenance: bool) {
        let mut state = self.node_state.clone();
        let visible = async {
            while self.is_in_maintenance(node) != in_maintenance {
                state.changed().await;
            }
        };
        // A timeout is safe, because each report of the progress checks the quorum again.
        drop(tokio::time::timeout(MARK_WITHIN, visible).await);
    }

    /// Adds the state of the ensemble to the progress of a maintenance, if this node is the leader.
    pub(super) async fn report_ensemble(
        &self,
        facts: &Facts<'_>,
        status: &mut MaintenanceStatus,
    ) -> Result<(), ApiError> {
        let Some(live) = self.node_state.dispatcher() else { return Ok(()) };
        let guard = self.quorum_guard(&live);
        let stopped = guard.stopped_servers(facts.node);
        let is_off = facts.member.is_none() && !stopped.is_empty();
        if !status.in_maintenance {
            for server in stopped {
                let name = format!("ZooKeeper server {}", server.address);
                match server.in_maintenance {
                    true => status.waiting_for.push(format!("{name} to rejoin its ensemble")),
                    false => status.warnings.push(format!("{name} {}", server.problem.unwrap_or_default())),
                }
            }
        } else if !is_off {
            let impact = guard.estimate(facts.node).await?;
            status.warnings.extend(impact.warnings);
            match impact.obstacle {
                Some(obstacle) if guard.is_forced(facts.node).await? => status.warnings.push(obstacle),
                Some(obstacle) => status.waiting_for.push(format!("other servers, because {obstacle}")),
                None => {}
            }
        }
        Ok(())
    }
}
