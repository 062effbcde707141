//! The tasks by ID. Finished tasks, and the waiting ones of a large backlog, are *packed*: they exist only as
//! their records, whose memory the log's index shares. A packed task is decoded when it is read, and packed
//! again by a later sweep.
//!
//! **Invariant:** a slot retains a record only while the task equals it, apart from the charge, the hold and the
//! progress.

mod summary;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use coord::log::KeyMap;
use proto::progress::Progress;

pub(super) use self::summary::Summary;
use super::usage::{Used, weigh};
use crate::record::{self, Charge, Task};

/// Number of the map's 256 shards that one sweep visits.
const SHARDS_PER_SWEEP: u8 = 8;

#[derive(Default)]
#[derive_where::derive_where(Debug)]
pub(super) struct Table {
    slots: KeyMap<Slot>,
    next_shard: u8,
    /// The kind of the latest packed task, which the next one usually shares.
    last_kind: Arc<String>,
    /// Counts the accesses to tasks. Nearly all work of a leader involves them, so they distinguish a long
    /// turn from a hang.
    #[derive_where(skip)]
    pub(super) progress: lifecycle::Progress,
}

/// At least one of the fields is set. They are boxed, because a map leaves up to half of its entries unused.
#[derive(Debug)]
struct Slot {
    task: OnceLock<Box<Task>>,
    packed: Option<Box<Packed>>,
}

/// A record. The charge, the hold and the progress are current only while the slot has no decoded task.
#[derive(Debug)]
struct Packed {
    record: Bytes,
    charge: Charge,
    held_until_ms: u64,
    progress: Option<Box<Progress>>,
    summary: Summary,
}

impl Packed {
    fn decode(&self) -> Option<Task> {
        let mut task = record::decode_task(&self.record)?;
        (task.charge, task.held_until_ms) = (self.charge, self.held_until_ms);
        task.progress.clone_from(&self.progress);
        Some(task)
    }
}

impl Slot {
    fn get(&self) -> Option<&Task> {
        if let Some(task) = self.task.get() {
            return Some(task);
        }
        let task = self.packed.as_ref()?.decode()?;
        Some(self.task.get_or_init(|| Box::new(task)))
    }

    fn pack(&mut self) {
        if let Some(packed) = &mut self.packed
            && let Some(task) = self.task.take()
        {
            (packed.charge, packed.held_until_ms) = (task.charge, task.held_until_ms);
            packed.progress.clone_from(&task.progress);
            debug_assert_eq!(packed.decode().as_ref(), Some(&*task));
        }
    }
}

impl Table {
    pub(super) const fn len(&self) -> usize {
        self.slots.len()
    }

    #[inline]
    pub(super) fn get(&self, key: u128) -> Option<&Task> {
        self.slot(key)?.get()
    }

    #[inline]
    fn slot(&self, key: u128) -> Option<&Slot> {
        self.progress.step();
        self.slots.get(key)
    }

    fn slot_mut(&mut self, key: u128) -> Option<&mut Slot> {
        self.progress.step();
        self.slots.get_mut(key)
    }

    /// Returns a task without retaining its decoded form, for searches.
    pub(super) fn peek(&self, key: u128) -> Option<Cow<'_, Task>> {
        let slot = self.slot(key)?;
        match slot.task.get() {
            Some(task) => Some(Cow::Borrowed(task)),
            None => slot.packed.as_ref()?.decode().map(Cow::Owned),
        }
    }

    /// Returns the record and the summary of a task that can be packed.
    pub(super) fn record(&self, key: u128) -> Option<(&Bytes, &Summary)> {
        self.slot(key)?.packed.as_ref().map(|packed| (&packed.record, &packed.summary))
    }

    pub(super) fn get_mut(&mut self, key: u128) -> Option<&mut Task> {
        let slot = self.slot_mut(key)?;
        slot.get()?;
        slot.packed = None;
        slot.task.get_mut().map(|task| &mut **task)
    }

    /// Returns a task of which the caller changes only the charge, the hold or the progress.
    pub(super) fn get_for_bookkeeping(&mut self, key: u128) -> Option<&mut Task> {
        let slot = self.slot_mut(key)?;
        slot.get()?;
        slot.task.get_mut().map(|task| &mut **task)
    }

    pub(super) fn insert(&mut self, key: u128, task: Box<Task>) {
        self.slots.insert(key, Slot { task: task.into(), packed: None });
    }

    pub(super) fn remove(&mut self, key: u128) -> Option<Box<Task>> {
        let slot = self.slots.remove(key)?;
        slot.get()?;
        slot.task.into_inner()
    }

    /// Returns the tasks with these keys, in order.
    pub(super) fn range(&self, keys: RangeInclusive<u128>) -> impl Iterator<Item = &Task> {
        self.slots.range(keys).inspect(|_| self.progress.step()).filter_map(|(_, slot)| slot.get())
    }

    /// Returns the decoded tasks, and the packed ones that `selects` accepts, in the order of their keys.
    pub(super) fn select(&self, selects: impl Fn(u128, &Summary) -> bool) -> impl Iterator<Item = &Task> {
        self.slots.iter().inspect(|_| self.progress.step()).filter_map(move |(key, slot)| {
            match &slot.packed {
                Some(packed) if slot.task.get().is_none() && !selects(key, &packed.summary) => None,
                _ => slot.get(),
            }
        })
    }

    /// Returns the kind of each task that can count toward a quota, and its contribution.
    pub(super) fn weights(&self) -> impl Iterator<Item = (&str, Used)> {
        self.slots.iter().inspect(|_| self.progress.step()).filter_map(|(_, slot)| match &slot.packed {
            Some(packed) => packed.summary.weight(),
            None => slot.task.get().map(|task| (task.spec.kind.as_str(), weigh(task))),
        })
    }

    /// Retains the current record of a task, if it can be packed, and packs it now if `packs` accepts it.
    pub(super) fn retain_record(&mut self, key: u128, record: &Bytes, packs: impl FnOnce(&Summary) -> bool) {
        let Some(slot) = self.slots.get_mut(key) else { return };
        let Some(summary) = slot.task.get().and_then(|task| Summary::of(task, &mut self.last_kind)) else {
            return;
        };
        let packs = packs(&summary);
        slot.packed = Some(Box::new(Packed {
            record: record.clone(),
            charge: Charge::default(),
            held_until_ms: 0,
            progress: None,
            summary,
        }));
        if packs {
            slot.pack();
        }
    }

    /// Visits some of the decoded tasks, and packs those that `packs` accepts.
    pub(super) fn sweep(&mut self, packs: impl Fn(&Task) -> bool) {
        for _ in 0..SHARDS_PER_SWEEP {
            let slots = self.slots.shard_mut(self.next_shard).filter(|slot| slot.packed.is_some());
            slots.filter(|slot| slot.task.get().is_some_and(|task| packs(task))).for_each(Slot::pack);
            self.next_shard = self.next_shard.wrapping_add(1);
        }
    }
}
