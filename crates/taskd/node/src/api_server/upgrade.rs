//! Finishes an upgrade by raising the cluster's feature level. Any node with a session can do this.

use std::time::Duration;

use proto::api::{ApiError, ApiErrorKind, Via, call};
use proto::level::{FinishUpgrade, UpgradeFinished, names};
use proto::operate::NodeState;
use quorum::UpgradeError;
use tarpc::context::Context;
use tokio::time::{Instant, sleep, timeout_at};

use super::ApiServer;

/// The maximum time to wait for the leader to observe the new level. Without the wait, the leader could reject a new feature that
/// the caller uses immediately afterward.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(2);

/// The interval at which the leader's level is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl ApiServer {
    pub(super) async fn finish(
        &self,
        context: Context,
        order: FinishUpgrade,
    ) -> Result<UpgradeFinished, ApiError> {
        let quorum = self.joined_quorum()?;
        let mut finished =
            quorum.finish_upgrade(order.without).await.map_err(|error| upgrade_failed(&error))?;
        let until = Instant::now() + PROPAGATION_TIMEOUT;
        // Timeouts are harmless: without a leader, there is no stale level to wait for, and no list of known nodes.
        let _ = timeout_at(until, self.wait_for_leader_level(finished.level)).await;
        if finished.was < finished.level
            && let Ok(Some(away)) = timeout_at(until, self.away(context)).await
        {
            finished.notes.push(away);
        }
        Ok(finished)
    }

    /// Waits until the leader has observed that the cluster is at `level`.
    async fn wait_for_leader_level(&self, level: u32) {
        loop {
            let here = self.node_state.dispatcher().is_some();
            let leader_level = if here {
                self.node_state.view().map(|view| view.level)
            } else if let Some(address) = self.node_state.leader_address()
                && let Ok(client) = self.options.peers.api(&address).await
                && let Ok(Ok(status)) = client.status(tarpc::context::current(), Via::Peer).await
            {
                status.level
            } else {
                None
            };
            if leader_level >= Some(level) {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns a note that names the nodes whose releases could not be checked because they are absent. `None` if no node is
    /// absent.
    async fn away(&self, context: Context) -> Option<String> {
        let known = self.call(context, call::operations()).await.ok()?;
        let away = known.nodes.iter().filter(|node| node.state == NodeState::Gone);
        let away: Vec<_> = away.map(|node| &node.node).collect();
        let (are, them) = if away.len() == 1 { ("is", "it") } else { ("are", "them") };
        (!away.is_empty()).then(|| {
            format!(
                "{} {are} offline; start {them} with this release, because older releases can no \
                 longer join",
                names(away)
            )
        })
    }
}

fn upgrade_failed(error: &UpgradeError) -> ApiError {
    let kind = match error {
        UpgradeError::Unknown(_) => ApiErrorKind::Unknown,
        UpgradeError::Stopped => ApiErrorKind::NoLeader,
        UpgradeError::Behind(_) | UpgradeError::Contended | UpgradeError::Failed(_) => ApiErrorKind::Conflict,
    };
    ApiError::new(kind, error.to_string())
}
