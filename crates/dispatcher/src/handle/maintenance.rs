//! The calls for the maintenance and the reboots of nodes.

use proto::api::ApiError;
use proto::maintenance::MaintenanceRequest;
use proto::{NodeId, TaskId};
use task_engine::{Maintenance, Reboots};

use super::{Handle, immediately};
use crate::driver::Class;

impl Handle {
    /// Returns the properties of a node's maintenance, or `None` if none are recorded.
    ///
    /// # Errors
    /// Fails if this node is not the leader.
    pub async fn maintenance(&self, node: NodeId) -> Result<Option<Maintenance>, ApiError> {
        self.query(move |driver, _| Ok(driver.core.engine.maintenance(&node))).await
    }

    /// Records that a maintenance is about to drain the virtual IPs of `node`, with the time `since_ms`.
    ///
    /// # Errors
    /// Fails if this node is not the leader.
    pub async fn record_vip_drain(&self, node: NodeId, since_ms: u64) -> Result<(), ApiError> {
        self.change(move |driver, _| {
            driver.core.engine.record_vip_drain(&node, since_ms);
            Ok(())
        })
        .await
    }

    /// Drains the tasks of a node for its maintenance.
    ///
    /// # Errors
    /// The request is invalid, too many nodes are drained, or this node is not the leader.
    pub async fn drain_for_maintenance(
        &self,
        node: NodeId,
        request: MaintenanceRequest,
    ) -> Result<(), ApiError> {
        self.change(move |driver, now| driver.core.engine.drain_for_maintenance(now, &node, request)).await
    }

    /// Removes the drain of tasks that a maintenance has set, and restores the one that it has replaced.
    ///
    /// # Errors
    /// Fails if this node is not the leader.
    pub async fn restore_drain(&self, node: NodeId) -> Result<(), ApiError> {
        self.change(move |driver, now| {
            driver.core.engine.restore_drain(now, &node);
            Ok(())
        })
        .await
    }

    /// Returns the reboots that are in progress or wait for [`decide_reboot`](Self::decide_reboot).
    ///
    /// # Errors
    /// Fails if this node is not the leader.
    pub async fn reboots(&self) -> Result<Reboots, ApiError> {
        self.execute(Class::Any, immediately, move |driver, now| Ok(driver.core.engine.reboots(now))).await
    }

    /// Lets a waiting step reboot `node`, or records the `obstacle` for which it continues to wait.
    ///
    /// # Errors
    /// Fails if this node is not the leader.
    pub async fn decide_reboot(
        &self,
        id: TaskId,
        node: NodeId,
        obstacle: Option<String>,
    ) -> Result<(), ApiError> {
        self.execute(Class::Serving, immediately, move |driver, now| {
            driver.core.engine.decide_reboot(now, id, &node, obstacle);
            Ok(())
        })
        .await
    }
}
