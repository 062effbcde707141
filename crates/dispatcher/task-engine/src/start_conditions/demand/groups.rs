//! The queued worker tasks, grouped by their kind, their conditions and their slots.
//!
//! A group is identified by the hashes of its conditions, of which those that many tasks usually share come
//! first. Groups with the same leading conditions are therefore adjacent, and can be skipped together.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use ordered::OrderByKey as _;
use proto::task::Rate;
use task_store::Task;

use crate::start_conditions::locks::lock_key;
use crate::start_conditions::unique::unique_lock_key;

/// A condition for the start of a task. A task has to leave its group before one of these fields changes.
#[derive(Debug)]
pub(super) enum Condition<'a> {
    Rate {
        key: &'a str,
        rate: Rate,
    },
    /// A declared lock or limit, or the lock of a unique key.
    Limit {
        key: Cow<'a, str>,
        max: u32,
    },
    /// The lock of a schedule. The schedule's current policy determines whether the task waits for it.
    Overlap {
        key: String,
        is_backfill: bool,
        /// The order of a triggered task, which is exempt depending on its own attempts.
        trigger: Option<u64>,
    },
}

impl Condition<'_> {
    /// Returns a digest of the key of a rate or a limit, which is the same for all tasks that compete for it.
    fn key_digest(&self) -> Option<u64> {
        match self {
            Self::Rate { key, .. } => Some(digest((0_u8, key))),
            Self::Limit { key, .. } => Some(digest((1_u8, key))),
            Self::Overlap { .. } => None,
        }
    }

    fn digest(&self) -> u64 {
        match self {
            Self::Rate { key, rate } => digest((0_u8, key, rate.count, rate.period_ms)),
            Self::Limit { key, max } => digest((1_u8, key, max)),
            Self::Overlap { key, is_backfill, trigger } => digest((2_u8, key, is_backfill, trigger)),
        }
    }
}

/// Returns the conditions of a task: its rate, its limits from the widest on, its schedule and its unique key.
pub(super) fn conditions_of(task: &Task) -> Vec<Condition<'_>> {
    let rate = task.rate().map(|(key, rate)| Condition::Rate { key, rate });
    let mut limits: Vec<_> = task.spec.rules().limits.iter().collect();
    limits.order_by_key(|limit| Reverse(limit.max));
    let limits = limits.into_iter().map(|it| Condition::Limit { key: it.key.as_str().into(), max: it.max });
    let overlap = task.spec.origin.as_deref().map(|origin| Condition::Overlap {
        key: lock_key(&origin.schedule),
        is_backfill: origin.backfill,
        trigger: origin.triggered.then(|| task.order()),
    });
    let unique = unique_lock_key(task).map(|key| Condition::Limit { key: key.into(), max: 1 });
    rate.into_iter().chain(limits).chain(overlap).chain(unique).collect()
}

fn key_digests(task: &Task) -> Vec<u64> {
    // Most commands have no such key, and must not pay for the lock of their schedule.
    if task.rate().is_none() && task.spec.rules().limits.is_empty() {
        return Vec::new();
    }
    conditions_of(task).iter().filter_map(Condition::key_digest).collect()
}

fn digest(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(value)
}

#[derive(Debug, Hash, PartialEq, Eq, PartialOrd, Ord)]
struct GroupKey {
    /// The digests of [`conditions_of`].
    conditions: Box<[u64]>,
    slots: u32,
}

impl GroupKey {
    fn of(task: &Task) -> Self {
        Self { conditions: conditions_of(task).iter().map(Condition::digest).collect(), slots: task.slots() }
    }
}

/// Queued tasks of one kind that have the same conditions and slots.
#[derive(Clone, Copy, Debug)]
pub(super) struct Group<'a> {
    key: &'a GroupKey,
    /// The number of tasks.
    pub(super) tasks: u64,
}

/// A set of pairs of a group's digest and a task's position in the order of submission. Each entry is a bitmap
/// of 64 consecutive positions, so that a backlog costs less than a byte per task.
#[derive(Debug, Default)]
struct Members(BTreeMap<(u64, u64), u64>);

impl Members {
    /// Returns false if the pair was already present.
    fn insert(&mut self, group: u64, order: u64) -> bool {
        let bit = 1 << (order % 64);
        let bits = self.0.entry((group, order / 64)).or_default();
        let is_new = *bits & bit == 0;
        *bits |= bit;
        is_new
    }

    /// Returns false if the pair was absent.
    fn remove(&mut self, group: u64, order: u64) -> bool {
        let bit = 1 << (order % 64);
        let Entry::Occupied(mut bits) = self.0.entry((group, order / 64)) else { return false };
        let was_present = *bits.get() & bit != 0;
        *bits.get_mut() &= !bit;
        if *bits.get() == 0 {
            bits.remove();
        }
        was_present
    }

    fn first_of(&self, group: u64) -> Option<u64> {
        let ((_, block), bits) = self.0.range((group, 0)..=(group, u64::MAX)).next()?;
        Some(block * 64 + u64::from(bits.trailing_zeros()))
    }
}

/// The groups of one kind.
#[derive(Debug, Default)]
pub(super) struct KindGroups {
    sizes: BTreeMap<GroupKey, u64>,
    members: Members,
}

impl KindGroups {
    pub(super) fn len(&self) -> usize {
        self.sizes.len()
    }

    pub(super) fn first(&self) -> Option<Group<'_>> {
        self.seek(Unbounded)
    }

    pub(super) fn after(&self, group: Group<'_>) -> Option<Group<'_>> {
        self.seek(Excluded(group.key))
    }

    /// Returns the next group whose conditions up to and including `index` differ from those of `group`.
    pub(super) fn after_all_with(&self, group: Group<'_>, index: usize) -> Option<Group<'_>> {
        let leading = group.key.conditions.iter().copied().take(index + 1);
        self.seek(Included(&GroupKey { conditions: leading.chain([u64::MAX]).collect(), slots: u32::MAX }))
    }

    /// Returns the position of a group's oldest task in the order of submission.
    pub(super) fn oldest(&self, group: Group<'_>) -> Option<u64> {
        self.members.first_of(digest(group.key))
    }

    fn seek(&self, from: Bound<&GroupKey>) -> Option<Group<'_>> {
        self.sizes.range((from, Unbounded)).next().map(|(key, tasks)| Group { key, tasks: *tasks })
    }
}

/// The groups of the kinds that have queued worker tasks, and the keys for which other tasks compete with them.
#[derive(Debug, Default)]
pub(crate) struct Groups {
    kinds: BTreeMap<String, KindGroups>,
    /// The queued tasks that run on nodes, by their [`key_digests`].
    commands: Members,
}

impl Groups {
    /// Adds a task, unless it is present.
    pub(crate) fn insert(&mut self, task: &Task) {
        if !task.is_for_worker() {
            for key in key_digests(task) {
                self.commands.insert(key, task.order());
            }
            return;
        }
        let groups = match self.kinds.get_mut(&task.spec.kind) {
            Some(groups) => groups,
            None => self.kinds.entry(task.spec.kind.clone()).or_default(),
        };
        let key = GroupKey::of(task);
        if groups.members.insert(digest(&key), task.order()) {
            *groups.sizes.entry(key).or_default() += 1;
        }
    }

    /// Removes a task. Returns false if it was absent.
    pub(crate) fn remove(&mut self, task: &Task) -> bool {
        if !task.is_for_worker() {
            let mut was_present = false;
            for key in key_digests(task) {
                was_present |= self.commands.remove(key, task.order());
            }
            return was_present;
        }
        let Some(groups) = self.kinds.get_mut(&task.spec.kind) else { return false };
        let key = GroupKey::of(task);
        if !groups.members.remove(digest(&key), task.order()) {
            return false;
        }
        if let Entry::Occupied(mut size) = groups.sizes.entry(key) {
            *size.get_mut() -= 1;
            if *size.get() == 0 {
                size.remove();
            }
        }
        if groups.sizes.is_empty() {
            self.kinds.remove(&task.spec.kind);
        }
        true
    }

    pub(super) fn of_kind(&self, kind: &str) -> Option<&KindGroups> {
        self.kinds.get(kind)
    }

    /// Returns true if a queued task that runs on a node needs the key of `condition`.
    pub(super) fn has_command_for(&self, condition: &Condition<'_>) -> bool {
        condition.key_digest().and_then(|key| self.commands.first_of(key)).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_a_set_that_shares_entries_between_neighbors() {
        let mut members = Members::default();
        let orders = 60..700;
        for order in orders.clone() {
            assert!(members.insert(order % 2, order));
            assert!(!members.insert(order % 2, order));
        }
        assert_eq!(members.0.len(), 2 * 11);
        for order in orders {
            assert_eq!(members.first_of(order % 2), Some(order));
            assert!(members.remove(order % 2, order));
            assert!(!members.remove(order % 2, order));
        }
        assert!(members.0.is_empty());
    }
}
