//! Reconciles the catalog with listings of the storage, which run concurrently with uploads and sweeps.
//!
//! A listing arrives in slices, so that no turn depends on the number of values.

use std::collections::BTreeMap;

use placement::Now;
use proto::ClusterId;
use proto::value::{StoredValue, ValueId};

use super::Values;
use super::catalog::STEPS_MAX;

/// Upper bound on the deletions that are recorded for unfinished listings. Beyond it, a deleted value can
/// count as released until the next inventory.
const DELETED_MAX: usize = 100_000;

#[derive(Debug, Default)]
pub(super) struct Listings {
    /// The serials of the latest listing that has begun, that has delivered a slice, and that is complete.
    begun: u64,
    recorded: u64,
    completed: u64,
    /// The predecessors whose values may be deleted.
    owned: Vec<ClusterId>,
    /// The values that were deleted during a listing, each with the latest serial that may still include it.
    deleted: BTreeMap<ValueId, u64>,
}

impl Listings {
    pub(super) const fn latest(&self) -> u64 {
        self.begun
    }

    pub(super) const fn has_completed(&self) -> bool {
        self.completed > 0
    }

    pub(super) fn owns(&self, cluster: ClusterId) -> bool {
        self.owned.contains(&cluster)
    }

    pub(super) fn deleted(&mut self, id: ValueId) {
        if self.begun > self.completed && self.deleted.len() < DELETED_MAX {
            self.deleted.insert(id, self.begun);
        }
    }

    /// Returns true unless a later listing has superseded this one.
    fn is_current(&self, serial: u64) -> bool {
        (self.recorded.max(1)..=self.begun).contains(&serial)
    }
}

impl Values {
    /// The number of listed values that one call of [`record_inventory`](Self::record_inventory) should get.
    pub const SLICE_MAX: usize = STEPS_MAX;

    /// Returns the serial of a listing that is about to begin.
    pub const fn begin_inventory(&mut self) -> u64 {
        self.listings.begun += 1;
        self.listings.begun
    }

    /// Records a slice of a listing. `owned` are the clusters whose values may be deleted.
    pub fn record_inventory(&mut self, now: Now, serial: u64, owned: &[ClusterId], slice: &[StoredValue]) {
        if !self.listings.is_current(serial) {
            return;
        }
        self.listings.recorded = serial;
        owned.clone_into(&mut self.listings.owned);
        for &StoredValue { id, bytes, released_ms } in slice {
            let is_known = self.uploads.listed(id, bytes, serial) || self.catalog.listed(id, bytes, serial);
            let is_deleted = self.listings.deleted.get(&id).is_some_and(|latest| *latest >= serial);
            if !is_known && !is_deleted && self.may_sweep(id) {
                self.catalog.name(id, bytes, Some(serial));
                self.catalog.release(now, id, released_ms, self.retention_age);
            }
        }
    }

    /// Examines the values that a listing has omitted, once all of its slices are recorded. Returns the
    /// `after` for the next call, or `None` if the inventory is complete.
    pub fn review_inventory(&mut self, serial: u64, after: Option<ValueId>) -> Option<ValueId> {
        if !self.listings.is_current(serial) {
            return None;
        }
        let next = self.catalog.review(serial, after);
        if next.is_none() {
            self.listings.completed = serial;
            self.listings.deleted.retain(|_, latest| *latest > serial);
        }
        next
    }
}
