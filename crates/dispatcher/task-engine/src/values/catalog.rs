//! The stored values other than uploads, and the order in which they are deleted.
//!
//! All deadlines are monotonic. The wall clock only converts the time in a marker that an earlier leader
//! wrote.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use clock::Instant;
use placement::Now;
use proto::value::{Sweep, ValueId};
use task_store::Volume;

use super::space::Usage;

/// Time for which a value remains after this leader first sees it unnamed, so that downloads can finish.
pub(super) const GRACE: Duration = Duration::from_secs(10 * 60);

/// Upper bound on the values that one sweep marks, and on those that it deletes.
const SWEEP_MAX: usize = 1_000;

/// Upper bound on the values that one call examines or moves to another stage.
pub(super) const STEPS_MAX: usize = 4_096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Named,
    /// No task names the value, and its grace period lasts `until` this time.
    Recent {
        until: Instant,
        expires: Instant,
    },
    /// The value is deleted when it expires, or when its space is needed.
    Released {
        expires: Instant,
    },
    /// The value is in every sweep until it has been deleted.
    Doomed,
}

#[derive(Clone, Copy, Debug)]
struct Value {
    bytes: u64,
    stage: Stage,
    /// The latest inventory that has listed the value, or that began before the value was stored.
    serial: u64,
}

#[derive(Debug, Default)]
pub(super) struct Catalog {
    values: BTreeMap<ValueId, Value>,
    usage: Usage,
    recent: BTreeSet<(Instant, ValueId)>,
    released: BTreeSet<(Instant, ValueId)>,
    doomed: Backlog<()>,
    doomed_volume: Volume,
    /// The values that need a marker, each with the time of its release in Unix milliseconds.
    unmarked: Backlog<u64>,
    /// The named values that an inventory has not found intact.
    missing: BTreeSet<ValueId>,
}

impl Catalog {
    pub(super) const fn usage(&self) -> Usage {
        self.usage
    }

    pub(super) const fn missing(&self) -> &BTreeSet<ValueId> {
        &self.missing
    }

    /// Returns the time at which the next grace period ends.
    pub(super) fn next_grace_end(&self) -> Option<Instant> {
        self.recent.first().map(|(until, _)| *until)
    }

    pub(super) fn contains(&self, id: ValueId) -> bool {
        self.values.contains_key(&id)
    }

    /// Records that a task names a value. `serial` is set if the value was an upload until now.
    pub(super) fn name(&mut self, id: ValueId, bytes: u64, serial: Option<u64>) {
        let known = self.take(id).map(|value| value.serial);
        self.unmarked.items.remove(&id);
        self.put(id, Value { bytes, stage: Stage::Named, serial: serial.or(known).unwrap_or(0) });
    }

    /// Begins the grace period of a value that no task names. `marked_ms` is the time in its marker.
    pub(super) fn release(&mut self, now: Now, id: ValueId, marked_ms: Option<u64>, retention: Duration) {
        // A time in the future comes from an incorrect clock, and would restart the retention in every term.
        let age_ms = marked_ms.and_then(|ms| now.wall_ms.checked_sub(ms));
        if age_ms.is_none() {
            self.unmarked.items.insert(id, now.wall_ms);
        }
        let expires = now.at + retention.saturating_sub(Duration::from_millis(age_ms.unwrap_or(0)));
        self.missing.remove(&id);
        self.set_stage(id, Stage::Recent { until: now.at + GRACE, expires });
    }

    /// Schedules the deletion of an upload that no task has ever named.
    pub(super) fn doom(&mut self, id: ValueId, bytes: u64) {
        self.remove(id);
        self.put(id, Value { bytes, stage: Stage::Doomed, serial: 0 });
    }

    pub(super) fn remove(&mut self, id: ValueId) {
        self.take(id);
        self.unmarked.items.remove(&id);
        self.missing.remove(&id);
    }

    /// Ends the grace periods and the retention that have passed.
    pub(super) fn age(&mut self, now: Instant) {
        for _ in 0..STEPS_MAX {
            let due =
                |queue: &BTreeSet<(Instant, ValueId)>| queue.first().filter(|it| it.0 <= now).map(|it| it.1);
            let Some(id) = due(&self.recent).or_else(|| due(&self.released)) else { return };
            let next = match self.values.get(&id).map(|value| value.stage) {
                Some(Stage::Recent { expires, .. }) => Stage::Released { expires },
                _ => Stage::Doomed,
            };
            self.set_stage(id, next);
        }
    }

    /// Dooms the oldest released values while the remaining values exceed `target`.
    pub(super) fn free(&mut self, target: Volume) {
        for _ in 0..STEPS_MAX {
            let is_full = (self.usage.total() - self.doomed_volume).exceeds(target);
            let Some(&(_, id)) = self.released.first().filter(|_| is_full) else { return };
            self.set_stage(id, Stage::Doomed);
        }
    }

    pub(super) fn next_sweep(&mut self) -> Sweep {
        let delete = self.doomed.next_batch().into_iter().map(|(id, ())| id).collect();
        Sweep { release: self.unmarked.next_batch(), delete }
    }

    pub(super) fn marked(&mut self, id: ValueId) {
        self.unmarked.items.remove(&id);
    }

    /// Removes a doomed value. Returns false if there is none with this ID.
    pub(super) fn deleted(&mut self, id: ValueId) -> bool {
        let is_doomed = self.doomed.items.contains_key(&id);
        if is_doomed {
            self.remove(id);
        }
        is_doomed
    }

    /// Records that an inventory has found `bytes` of a value. Returns false if the value is unknown.
    pub(super) fn listed(&mut self, id: ValueId, bytes: u64, serial: u64) -> bool {
        let Some(value) = self.values.get_mut(&id) else { return false };
        if value.stage != Stage::Named || bytes >= value.bytes {
            value.serial = value.serial.max(serial);
            self.missing.remove(&id);
        }
        true
    }

    /// Handles some of the values after `after` that a complete inventory has not listed. Returns the
    /// position at which the next call continues, if there is one.
    pub(super) fn review(&mut self, serial: u64, after: Option<ValueId>) -> Option<ValueId> {
        let values = self.values.range((after.map_or(Unbounded, Excluded), Unbounded)).take(STEPS_MAX);
        let values: Vec<_> = values.map(|(id, value)| (*id, *value)).collect();
        for (id, value) in values.iter().filter(|(_, value)| value.serial < serial) {
            match value.stage {
                Stage::Named => _ = self.missing.insert(*id),
                // If the listing was wrong, the next one adds the value again.
                Stage::Recent { .. } | Stage::Released { .. } => self.remove(*id),
                Stage::Doomed => {}
            }
        }
        values.get(STEPS_MAX - 1).map(|(id, _)| *id)
    }

    fn set_stage(&mut self, id: ValueId, stage: Stage) {
        if let Some(value) = self.take(id) {
            self.put(id, Value { stage, ..value });
        }
    }

    fn take(&mut self, id: ValueId) -> Option<Value> {
        let value = self.values.remove(&id)?;
        let volume = Volume::one(value.bytes);
        *self.usage_of(value.stage) -= volume;
        match value.stage {
            Stage::Named => {}
            Stage::Recent { until, .. } => _ = self.recent.remove(&(until, id)),
            Stage::Released { expires } => _ = self.released.remove(&(expires, id)),
            Stage::Doomed => {
                self.doomed.items.remove(&id);
                self.doomed_volume -= volume;
            }
        }
        Some(value)
    }

    fn put(&mut self, id: ValueId, value: Value) {
        let volume = Volume::one(value.bytes);
        *self.usage_of(value.stage) += volume;
        match value.stage {
            Stage::Named => {}
            Stage::Recent { until, .. } => _ = self.recent.insert((until, id)),
            Stage::Released { expires } => _ = self.released.insert((expires, id)),
            Stage::Doomed => {
                self.unmarked.items.remove(&id);
                self.doomed.items.insert(id, ());
                self.doomed_volume += volume;
            }
        }
        self.values.insert(id, value);
    }

    const fn usage_of(&mut self, stage: Stage) -> &mut Volume {
        match stage {
            Stage::Named => &mut self.usage.needed,
            Stage::Recent { .. } => &mut self.usage.recent,
            Stage::Released { .. } | Stage::Doomed => &mut self.usage.deletable,
        }
    }
}

/// Operations that the storage has yet to confirm. Batches rotate, so that failing ones cannot block the
/// others.
#[derive(Debug, Default)]
struct Backlog<T> {
    items: BTreeMap<ValueId, T>,
    after: Option<ValueId>,
}

impl<T: Copy> Backlog<T> {
    fn next_batch(&mut self) -> Vec<(ValueId, T)> {
        let later = self.items.range((self.after.map_or(Unbounded, Excluded), Unbounded));
        let all = later.chain(&self.items).take(SWEEP_MAX.min(self.items.len()));
        let batch: Vec<_> = all.map(|(id, item)| (*id, *item)).collect();
        self.after = batch.last().map(|(id, _)| *id);
        batch
    }
}
