//! Cluster-wide values in the database: fence durations, and the users and capabilities that nodes offer.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::NodeId;

use super::Database;
use crate::record::{Meta, Revocation};

impl Database {
    /// Returns the cluster-wide values.
    pub fn meta(&self) -> &Meta {
        &self.meta
    }

    /// Records the usual time for which runners may run attempts without leader contact. A shorter time than the recorded one is
    /// ignored, because runners may still rely on the longer one.
    pub fn granted(&mut self, fence_after: Duration) {
        let ms = u64::try_from(fence_after.as_millis()).unwrap_or(u64::MAX);
        if fence_after > self.meta.usual() {
            self.meta.change(|usual, _| *usual = ms);
            self.meta_dirty = true;
        }
    }

    /// Replaces the usual fence duration, the extensions for planned restarts and the revocations, in one record. The caller
    /// guarantees that together they cover every right that is still in force.
    pub fn set_fences(
        &mut self,
        usual_ms: u64,
        extended_ms: BTreeMap<NodeId, u64>,
        revoked: Vec<Revocation>,
    ) {
        self.meta.revoked = revoked;
        self.meta.change(|usual, extended| (*usual, *extended) = (usual_ms, extended_ms));
        self.meta_dirty = true;
    }

    /// Records that the runner on `node` may run attempts for longer than usual without leader contact.
    pub fn extend(&mut self, node: &NodeId, right: Duration) {
        let ms = u64::try_from(right.as_millis()).unwrap_or(u64::MAX);
        if self.meta.extended().all(|(known, granted)| known != node || granted < right) {
            self.meta.change(|_, extended| {
                extended.insert(node.clone(), ms);
            });
            self.meta_dirty = true;
        }
    }

    /// Records that the node's planned restart is complete, so that the usual fence duration applies to it again.
    pub fn end_extension(&mut self, node: &NodeId) {
        if self.meta.extended().any(|(known, _)| known == node) {
            self.meta.change(|_, extended| {
                extended.remove(node);
            });
            self.meta_dirty = true;
        }
    }

    /// Records the users and capabilities that a node offers to the commands that it runs.
    pub fn allowed(&mut self, offered: &[String], wall_ms: u64) {
        self.meta_dirty |= self.meta.offer(offered, wall_ms);
    }
}
