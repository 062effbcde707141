//! Operators' orders: drained nodes, pauses, quotas, and the end of an upgrade.

use proto::NodeId;
use proto::api::Via;
use proto::level::{FinishUpgrade, UpgradeFinished};
use proto::operate::{NodeReleased, OperateDone, OperateOrder, Operations};
use proto::rollback::RollbackAccepted;

use super::{CallError, Client, Repeat, TimeLimits};

impl Client {
    /// Executes an operator's order, for example to pause the cluster or to drain a node. If the answer is lost, sends the order
    /// again, which is safe because the second order changes nothing.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn operate(&self, order: OperateOrder) -> Result<OperateDone, CallError> {
        self.call(TimeLimits::short(), Repeat::Yes, |api, context| {
            let order = order.clone();
            async move { api.operate(context, Via::Client, order).await }
        })
        .await
    }

    /// Finishes an upgrade after all nodes run the new release: the cluster may then use its new features, and no node can return
    /// to the old release. `without` names absent nodes with the old release that will not come back. If the answer is lost,
    /// sends the request again, which is safe.
    ///
    /// # Errors
    /// A member's release is too old, or the asked node's release is older than 0.2.0; see [`CallError`].
    pub async fn finish_upgrade(&self, without: Vec<NodeId>) -> Result<UpgradeFinished, CallError> {
        let order = FinishUpgrade { without };
        self.call_since("0.2.0", TimeLimits::short(), Repeat::Yes, |api, context| {
            let order = order.clone();
            async move { api.finish_upgrade(context, Via::Client, order).await }
        })
        .await
    }

    /// Accepts the loss of data after the coordination service was rolled back to an older state. Returns immediately; the
    /// cluster resumes automatically once all earlier attempts have ended. Changes nothing if no rollback is pending. If the
    /// response is lost, sends the request again, which is safe.
    ///
    /// # Errors
    /// The node cannot reach the coordination service, or its release is older than 0.3.0; see [`CallError`].
    pub async fn accept_rollback(&self) -> Result<RollbackAccepted, CallError> {
        self.call_since("0.3.0", TimeLimits::short(), Repeat::Yes, |api, context| async move {
            api.accept_rollback(context, Via::Client).await
        })
        .await
    }

    /// Removes an absent node from the cluster's list of known nodes.
    ///
    /// # Errors
    /// The node is unknown or still a member, or the asked node's release is older than 0.2.0; see [`CallError`].
    pub async fn forget_node(&self, node: NodeId) -> Result<(), CallError> {
        self.call_since("0.2.0", TimeLimits::short(), Repeat::No, |api, context| {
            let node = node.clone();
            async move { api.forget_node(context, Via::Client, node).await }
        })
        .await
    }

    /// Gives up all unfinished attempts on a node without waiting for its fence, which frees their tasks and locks. Call this only
    /// if the machine is powered off: an attempt that still runs there overlaps with the next one. If the response is lost, sends
    /// the request again, which is safe.
    ///
    /// # Errors
    /// The node is unknown, is a member or sends heartbeats, or the leader's release is older than 0.3.0; see [`CallError`].
    pub async fn release_node(&self, node: NodeId) -> Result<NodeReleased, CallError> {
        self.call_since("0.3.0", TimeLimits::short(), Repeat::Yes, |api, context| {
            let node = node.clone();
            async move { api.release_node(context, Via::Client, node).await }
        })
        .await
    }

    /// Returns the settings that operators have made, such as a pause, and the list of nodes.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn operations(&self) -> Result<Operations, CallError> {
        self.call(TimeLimits::short(), Repeat::Yes, |api, context| async move {
            api.operations(context, Via::Client).await
        })
        .await
    }
}
