//! The size of a worker, which determines the multi-slot tasks for which it can be reserved.
//!
//! A worker offers fewer slots while it replaces a process. If that ended its reservation, smaller tasks
//! would take the other slots, and a task that needs all of them would starve.

use std::time::Duration;

use clock::Instant;
use proto::NodeId;

use super::{Fleet, Runner};

/// The time after which the missing slots of an idle worker no longer count. A reservation leaves the worker
/// unused for at most this time, which covers the start of a process.
const MISSING_MAX: Duration = Duration::from_secs(30);

/// The largest number of slots that a worker has offered. It is lowered after [`MISSING_MAX`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Peak {
    slots: u32,
    /// The time since which the worker has been idle with fewer slots.
    missing_since: Option<Instant>,
}

impl Peak {
    fn observe(&mut self, slots: u32, is_idle: bool, now: Instant) {
        let missing_since = is_idle.then(|| self.missing_since.unwrap_or(now));
        if slots >= self.slots || missing_since.is_some_and(|since| now.since(since) >= MISSING_MAX) {
            *self = Self { slots, missing_since: None };
        } else {
            self.missing_since = missing_since;
        }
    }
}

impl Runner {
    /// Returns the number of regular slots, including those that a worker is expected to offer again.
    pub fn size(&self) -> u32 {
        self.capacity.slots.max(self.peak.slots)
    }
}

impl Fleet {
    /// Updates the size of a worker after each of its offers. The offer can include an extra slot for each of
    /// the `transferring` attempts.
    pub fn observe_size(&mut self, worker: &NodeId, transferring: usize, now: Instant) {
        let Some(runner) = self.list.get_mut(worker) else { return };
        let before = runner.size();
        let slots = runner.capacity.slots.saturating_sub(u32::try_from(transferring).unwrap_or(u32::MAX));
        let is_idle = runner.regular_slots_used() == 0;
        runner.peak.observe(slots, is_idle, now);
        if runner.size() != before {
            self.renewed.insert(worker.clone());
            self.opened.insert(worker.clone());
        }
    }
}
