//! Admission of attempts to the node's slots and hook slots.
//!
//! The leader decides which hooks get a hook slot. The runner enforces an upper bound that every such decision meets.

use proto::hook;
use proto::job::CLEANUP_SLOTS;
use proto::task::TaskSpec;

use super::Driver;
use crate::ledger::UNACKNOWLEDGED_MAX;

impl Driver {
    /// Returns the number of attempts that can run at a time, including hooks.
    pub(super) fn attempts_max(&self) -> u32 {
        self.options.slots.saturating_add(hook::SLOTS)
    }

    /// Returns true if there is room for another attempt of such a task.
    pub(super) fn has_room_for(&self, spec: &TaskSpec) -> bool {
        let (live, slots) = (self.live.len(), self.options.slots as usize);
        let hooks = || self.live.values().filter(|live| live.may_be_hook).count();
        let is_cleanup = spec.rules().step.as_ref().is_some_and(|of| of.undoes.is_some());
        live < self.attempts_max().saturating_add(if is_cleanup { CLEANUP_SLOTS } else { 0 }) as usize
            && !self.ledger.holds_too_many_results()
            && live + self.ledger.unacknowledged() < UNACKNOWLEDGED_MAX + slots
            && (live < slots || is_cleanup || hook::key(spec).is_some() || live - hooks() < slots)
    }
}
