//! Administrative commands: draining nodes, pauses, quotas, and finishing an upgrade.

use proto::NodeId;
use proto::api::call;
use proto::level::{FinishUpgrade, UpgradeFinished};
use proto::operate::{NodeReleased, OperateDone, OperateOrder, Operations};
use proto::rollback::{AcceptRollback, RollbackAccepted};

use super::{CallError, Client, Repeat, TimeLimits};

impl Client {
    /// Executes an administrative command, such as pausing the cluster or draining a node. Commands are idempotent and are
    /// resent if the response is lost.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn operate(&self, order: OperateOrder) -> Result<OperateDone, CallError> {
        self.call(TimeLimits::short(), Repeat::Yes, call::operate(order)).await
    }

    /// Finishes an upgrade once all nodes run the new release. Afterward, the cluster can use the new features and nodes can no
    /// longer be downgraded.
    ///
    /// `without` lists absent nodes that ran the old release and will not return. The request is idempotent and is resent if the
    /// response is lost.
    ///
    /// # Errors
    /// Returns an error if a member's release is too old, or if the contacted node runs a release before 0.2.0. See
    /// [`CallError`] for other errors.
    pub async fn finish_upgrade(&self, without: Vec<NodeId>) -> Result<UpgradeFinished, CallError> {
        let order = FinishUpgrade { without };
        self.call(TimeLimits::short(), Repeat::Yes, call::finish_upgrade(order)).await
    }

    /// Accepts the data loss caused by a rollback of the coordination service to an older state.
    ///
    /// Returns immediately; the cluster resumes automatically once all earlier attempts have terminated. Has no effect if no
    /// rollback is pending. The request is idempotent and is resent if the response is lost.
    ///
    /// # Errors
    /// Returns an error if the contacted node cannot reach the coordination service or runs a release before 0.3.0. See
    /// [`CallError`] for other errors.
    pub async fn accept_rollback(&self, request: AcceptRollback) -> Result<RollbackAccepted, CallError> {
        self.call(TimeLimits::short(), Repeat::Yes, call::accept_rollback(request)).await
    }

    /// Removes an absent node from the cluster's list of known nodes.
    ///
    /// # Errors
    /// Returns an error if the node is unknown or still a member, or if the contacted node runs a release before 0.2.0. See
    /// [`CallError`] for other errors.
    pub async fn forget_node(&self, node: NodeId) -> Result<(), CallError> {
        self.call(TimeLimits::short(), Repeat::No, call::forget_node(node)).await
    }

    /// Abandons all unfinished attempts on a node without waiting for its fence, releasing their tasks and locks.
    ///
    /// Call this only if the machine is powered off. Otherwise, an attempt that is still running there can overlap with the next
    /// attempt. On a running node, only attempts with a disconnect tolerance that the node has no record of are released. The
    /// request is idempotent and is resent if the response is lost.
    ///
    /// # Errors
    /// Returns an error if the node is unknown, if it is a member or is sending heartbeats and has no such attempts, or if the
    /// leader runs a release before 0.3.0. See [`CallError`] for other errors.
    pub async fn release_node(&self, node: NodeId) -> Result<NodeReleased, CallError> {
        self.call(TimeLimits::short(), Repeat::Yes, call::release_node(node)).await
    }

    /// Returns the cluster's administrative settings, such as a pause, and the list of nodes.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn operations(&self) -> Result<Operations, CallError> {
        self.call(TimeLimits::short(), Repeat::Yes, call::operations()).await
    }
}
