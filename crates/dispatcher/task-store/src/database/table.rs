//! The tasks by ID. In a large backlog, waiting worker tasks are *packed*: they exist only as their records, whose memory the log's
//! index shares. A packed task is decoded when it is read, and packed again by a later sweep.
//!
//! **Invariant:** a slot retains a record only while the task equals it, apart from the charge and the hold.

use std::borrow::Cow;
use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use coord::log::KeyMap;
use proto::task::TaskState;

use super::accounts::narrow;
use super::usage::{Used, weigh};
use crate::record::{self, Charge, Task};

/// Number of unfinished tasks up to which none is packed, so that a burst costs no decoding.
pub(super) const UNPACKED_MAX: usize = 16_384;

/// Number of unfinished tasks from which records are retained, so that a backlog that keeps growing can pack its first tasks too.
pub(super) const UNRETAINED_MAX: usize = 1_024;

/// Number of the map's 256 shards that one sweep visits.
const SHARDS_PER_SWEEP: u8 = 8;

#[derive(Debug, Default)]
pub(super) struct Table {
    slots: KeyMap<Slot>,
    next_shard: u8,
    /// The kind of the latest packed task, which the next one usually shares.
    last_kind: Arc<String>,
}

/// At least one of the fields is set. They are boxed, because a map leaves up to half of its entries unused.
#[derive(Debug)]
struct Slot {
    task: OnceLock<Box<Task>>,
    packed: Option<Box<Packed>>,
}

#[derive(Debug)]
struct Packed {
    record: Bytes,
    charge: Charge,
    held_until_ms: u64,
    /// The kind and the size of the payload, so that a new quota need not decode every task.
    kind: Arc<String>,
    payload_bytes: u32,
}

impl Packed {
    fn decode(&self) -> Option<Task> {
        let mut task = record::decode_task(&self.record)?;
        (task.charge, task.held_until_ms) = (self.charge, self.held_until_ms);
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
            debug_assert_eq!(packed.decode().as_ref(), Some(&*task));
        }
    }
}

/// Returns true if the task waits, and has no state that its record lacks. The controllers scan the other excluded tasks.
fn can_be_packed(task: &Task) -> bool {
    matches!(
        task.state(),
        TaskState::Queued | TaskState::Scheduled | TaskState::Blocked | TaskState::Retrying
    ) && task.is_for_worker()
        && task.run.is_none()
        && task.spec.origin.is_none()
        && task.spec.rules().warn_after_ms.is_none()
        && task.progress.is_none()
}

impl Table {
    pub(super) const fn len(&self) -> usize {
        self.slots.len()
    }

    #[inline]
    pub(super) fn get(&self, key: u128) -> Option<&Task> {
        self.slots.get(key)?.get()
    }

    /// Returns a task without retaining its decoded form, for searches.
    pub(super) fn peek(&self, key: u128) -> Option<Cow<'_, Task>> {
        let slot = self.slots.get(key)?;
        match slot.task.get() {
            Some(task) => Some(Cow::Borrowed(task)),
            None => slot.packed.as_ref()?.decode().map(Cow::Owned),
        }
    }

    /// Returns the record of a task that can be packed.
    pub(super) fn record(&self, key: u128) -> Option<&Bytes> {
        self.slots.get(key)?.packed.as_ref().map(|packed| &packed.record)
    }

    pub(super) fn get_mut(&mut self, key: u128) -> Option<&mut Task> {
        let slot = self.slots.get_mut(key)?;
        slot.get()?;
        slot.packed = None;
        slot.task.get_mut().map(|task| &mut **task)
    }

    /// Returns a task of which the caller changes only the charge or the hold.
    pub(super) fn get_for_bookkeeping(&mut self, key: u128) -> Option<&mut Task> {
        let slot = self.slots.get_mut(key)?;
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
        self.slots.range(keys).filter_map(|(_, slot)| slot.get())
    }

    /// Returns the tasks that need no decoding, in the order of their keys.
    pub(super) fn unpacked(&self) -> impl Iterator<Item = &Task> {
        self.slots.iter().filter_map(|(_, slot)| slot.task.get().map(|task| &**task))
    }

    /// Returns the kind of each task, and its contribution to that kind's quota.
    pub(super) fn weights(&self) -> impl Iterator<Item = (&str, Used)> {
        self.slots.iter().filter_map(|(_, slot)| match &slot.packed {
            Some(packed) => {
                Some((packed.kind.as_str(), Used { queued: 1, bytes: packed.payload_bytes.into() }))
            }
            None => slot.task.get().map(|task| (task.spec.kind.as_str(), weigh(task))),
        })
    }

    /// Retains the current record of a task, if the task can be packed.
    pub(super) fn retain_record(&mut self, key: u128, record: &Bytes) {
        let Some(slot) = self.slots.get_mut(key) else { return };
        let Some(task) = slot.task.get().filter(|task| can_be_packed(task)) else { return };
        if *self.last_kind != task.spec.kind {
            self.last_kind = Arc::new(task.spec.kind.clone());
        }
        slot.packed = Some(Box::new(Packed {
            record: record.clone(),
            charge: task.charge,
            held_until_ms: task.held_until_ms,
            kind: Arc::clone(&self.last_kind),
            payload_bytes: narrow(weigh(task).bytes),
        }));
    }

    /// Packs a task whose record is retained.
    pub(super) fn pack(&mut self, key: u128) {
        self.slots.get_mut(key).into_iter().for_each(Slot::pack);
    }

    /// Packs some of the tasks that were decoded since their records were retained.
    pub(super) fn sweep(&mut self) {
        for _ in 0..SHARDS_PER_SWEEP {
            self.slots.shard_mut(self.next_shard).for_each(Slot::pack);
            self.next_shard = self.next_shard.wrapping_add(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use coord::log::Live;
    use proto::operate::Quota;
    use proto::task::TaskSpec;
    use proto::{Epoch, TaskId};

    use super::*;
    use crate::Database;

    const COUNT: usize = UNPACKED_MAX + 100;

    fn id(number: usize) -> TaskId {
        TaskId::from_u128((number as u128 + 1).reverse_bits() | 1 << 64)
    }

    fn backlog() -> Database {
        let mut db = Database::default();
        for number in 0..COUNT {
            let mut spec = TaskSpec::new(["even", "odd"][number % 2], number.to_be_bytes().to_vec());
            spec.rules.get_or_insert_default().worker = true;
            db.insert(Task::new(id(number), spec, None, 1));
        }
        db
    }

    fn sweep(db: &mut Database) -> usize {
        (0..256 / usize::from(SHARDS_PER_SWEEP)).for_each(|_| db.pack_backlog());
        db.tasks.unpacked().count()
    }

    #[test]
    fn packed_tasks_keep_their_content_and_their_charges() {
        let mut db = backlog();
        let before = Vec::from_iter(db.iter().cloned());
        db.take_changes();
        assert_eq!(db.tasks.unpacked().count(), 0);
        db.change_settings(|settings| {
            settings.set_quota("odd", Some(Quota { queued: Some(1), ..Quota::default() }))
        });
        db.recount_usage();
        assert_eq!(db.used("odd"), Used { queued: COUNT as u64 / 2, bytes: COUNT as u64 * 4 });
        assert_eq!(db.tasks.unpacked().count(), 0);

        assert!(db.iter().eq(&before));
        assert_eq!(sweep(&mut db), 0);
        for number in 0..COUNT {
            db.take_out(id(number)).unwrap();
        }
        assert_eq!(db.required_bytes(), 0);
    }

    #[test]
    fn a_backlog_that_grows_gradually_packs_its_first_tasks() {
        let mut db = Database::default();
        for (count, task) in backlog().iter().enumerate() {
            db.insert(task.clone());
            db.take_changes();
            if count == UNPACKED_MAX - 1 {
                assert_eq!(sweep(&mut db), UNPACKED_MAX);
            }
        }
        assert_eq!(sweep(&mut db), UNRETAINED_MAX);
    }

    #[test]
    fn a_sweep_loses_no_unwritten_change() {
        let mut db = backlog();
        db.take_changes();
        db.change(id(0), |task| task.isolated = true);
        db.hold(id(1), crate::WAITER);
        assert_eq!(sweep(&mut db), 1);
        db.take_changes();
        assert_eq!(db.list(&Default::default()).unwrap().tasks.len(), 1_000);
        assert_eq!(db.tasks.unpacked().count(), 0);
        assert!(db.get(id(0)).unwrap().isolated && db.get(id(1)).unwrap().held_until_ms > 0);
    }

    #[test]
    fn a_new_leader_packs_the_backlog_after_its_recovery() {
        let changes = backlog().take_changes().into_iter();
        let live = changes.map(|it| Live { key: it.key, revision: it.revision, body: it.body.unwrap() });
        let mut db = Database::replay(live).unwrap();
        db.begin(Epoch(2));
        (0..COUNT).for_each(|number| db.charge(id(number)));
        assert_eq!((db.tasks.unpacked().count(), sweep(&mut db)), (COUNT, UNRETAINED_MAX));
        for number in 0..COUNT {
            db.take_out(id(number)).unwrap();
        }
        assert_eq!(db.required_bytes(), 0);
    }
}
