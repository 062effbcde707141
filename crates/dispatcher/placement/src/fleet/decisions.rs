//! The slots that workers set aside for the decisions of workflows.
//!
//! **Invariant:** a worker's decisions are always counted, and no attempt records which slots it occupies.
//! The worker's latest request alone determines whether they count against its decision slots or its regular
//! ones, so it can change that at any time, and a new leader needs no further record.

use clock::Instant;
use proto::NodeId;

use super::{Fleet, Runner};
use crate::queue::Need;

impl Runner {
    /// Returns the number of a worker's decision slots, or `None` if decisions share its regular slots.
    pub const fn decision_slots(&self) -> Option<u32> {
        self.decision_slots
    }

    /// Returns the number of a worker's attempts that are decisions. Each occupies one slot.
    pub const fn decisions(&self) -> u32 {
        self.decisions
    }

    /// Returns true if the task would occupy a decision slot instead of a regular one.
    #[inline]
    pub const fn uses_decision_slot(&self, need: &Need) -> bool {
        need.is_decision && self.decision_slots.is_some()
    }

    /// Returns the number of slots that the task can use, including occupied ones.
    #[inline]
    pub fn slots_for(&self, need: &Need) -> u32 {
        self.decision_slots.filter(|_| need.is_decision).unwrap_or(self.capacity.slots)
    }

    /// Like [`free`](Self::free), for the slots that the task can use.
    pub fn free_for(&self, need: &Need) -> u32 {
        if self.uses_decision_slot(need) { self.free_decision_slots() } else { self.free() }
    }

    /// Like [`room`](Self::room), for the slots that the task can use.
    #[inline]
    pub(super) fn room_for(&self, need: &Need) -> u32 {
        if self.uses_decision_slot(need) { self.listed_for_decisions.unwrap_or(0) } else { self.room() }
    }

    pub(super) fn free_decision_slots(&self) -> u32 {
        self.decision_slots.unwrap_or(0).saturating_sub(self.decisions)
    }
}

impl Fleet {
    /// Updates the number of a worker's decision slots. With `None`, decisions share its regular slots.
    pub fn set_decision_slots(&mut self, worker: &NodeId, slots: Option<u32>, now: Instant) {
        if self.get(worker).is_some_and(|runner| runner.decision_slots != slots) {
            self.change(worker, now, |runner| runner.decision_slots = slots);
            // Waiting decisions may now fit into the regular slots, although the number of free ones is the same.
            self.opened.insert(worker.clone());
        }
    }
}
