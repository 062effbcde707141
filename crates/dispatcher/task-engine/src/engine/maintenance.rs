//! Records which drains belong to a node's maintenance, so that its end can keep the others.
//!
//! A record identifies each drain by its time. If an operator or an earlier release replaces or removes a
//! drain, the record therefore no longer applies to it.

use placement::Now;
use proto::NodeId;
use proto::api::ApiError;
use proto::level::Feature;
use proto::maintenance::MaintenanceRequest;
use proto::operate::Drain;
use serde::{Deserialize, Serialize};
use task_store::Owner;

use super::Engine;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    /// The time of the maintenance's drain of virtual IPs, in Unix milliseconds.
    vip_drain_ms: Option<u64>,
    /// The time of the maintenance's drain of tasks, in Unix milliseconds.
    drain_ms: Option<u64>,
    /// The drain of tasks that the maintenance has replaced.
    replaced: Option<Drain>,
    is_forced: bool,
}

/// The recorded properties of a node's maintenance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Maintenance {
    /// The time of the drain of virtual IPs that the maintenance has set, in Unix milliseconds.
    pub vip_drain_ms: Option<u64>,
    /// Whether the node's current drain of tasks is the one that the maintenance has set.
    pub owns_drain: bool,
    /// Whether the operator has accepted the loss of ZooKeeper's quorum.
    pub is_forced: bool,
}

/// Returns the name of a record. It is not a valid node ID, so readers of the nodes' profiles skip it.
fn entry_name(node: &NodeId) -> String {
    format!("maintenance {node}")
}

impl Engine {
    /// Returns the properties of a node's maintenance, or `None` if none are recorded.
    pub fn maintenance(&self, node: &NodeId) -> Option<Maintenance> {
        let record = self.maintenance_record(node)?;
        let owns_drain = self.owns_drain(node, &record);
        let is_forced = record.is_forced && owns_drain;
        Some(Maintenance { vip_drain_ms: record.vip_drain_ms, owns_drain, is_forced })
    }

    /// Records that a maintenance is about to drain the virtual IPs of `node`, with the time `since_ms`.
    pub fn record_vip_drain(&mut self, node: &NodeId, since_ms: u64) {
        let record = self.maintenance_record(node).unwrap_or_default();
        self.store_maintenance(node, &Record { vip_drain_ms: Some(since_ms), ..record });
    }

    /// Drains the tasks of a node for its maintenance.
    ///
    /// # Errors
    /// The request is invalid, or too many nodes are drained.
    pub fn drain_for_maintenance(
        &mut self,
        now: Now,
        node: &NodeId,
        request: MaintenanceRequest,
    ) -> Result<(), ApiError> {
        let mut record = self.maintenance_record(node).unwrap_or_default();
        if !self.owns_drain(node, &record) {
            record.replaced = self.db.settings().drain(node).cloned();
            record.is_forced = false;
        }
        self.drain(now, node, request.deadline_in_ms, true, request.annotation)?;
        record.drain_ms = self.db.settings().drain(node).map(|drain| drain.said.at_ms);
        record.is_forced |= request.force;
        self.store_maintenance(node, &record);
        Ok(())
    }

    /// Removes the drain of tasks that a maintenance has set, and restores the one that it has replaced.
    pub fn restore_drain(&mut self, now: Now, node: &NodeId) {
        match self.maintenance_record(node).filter(|record| self.owns_drain(node, record)) {
            Some(Record { replaced: Some(drain), .. }) => {
                self.db.change_settings(|settings| settings.set_drain(node, Some(drain)));
                self.await_deadline(now, node);
            }
            Some(_) => {
                self.undrain(now, node);
            }
            None => {}
        }
        self.forget_maintenance(node);
    }

    pub(super) fn forget_maintenance(&mut self, node: &NodeId) {
        self.db.remove_entry(Owner::Nodes, &entry_name(node));
    }

    fn maintenance_record(&self, node: &NodeId) -> Option<Record> {
        self.db.entry(Owner::Nodes, &entry_name(node))
    }

    fn owns_drain(&self, node: &NodeId, record: &Record) -> bool {
        self.db.settings().drain(node).is_some_and(|drain| Some(drain.said.at_ms) == record.drain_ms)
    }

    fn store_maintenance(&mut self, node: &NodeId, record: &Record) {
        // Earlier releases cannot read the entries of nodes.
        if self.has_feature(Feature::AllNodes) {
            self.db.put_entry(Owner::Nodes, &entry_name(node), record);
        }
    }
}
