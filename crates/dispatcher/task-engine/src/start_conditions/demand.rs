//! The slots that the worker tasks of each kind could use now, if there were enough workers.
//!
//! The queue cannot provide this number, because it checks the conditions of a task only when a slot is free.
//! Instead, queued tasks with the same kind, conditions and slots form a *group*, and a query hands the room
//! of each lock, limit, rate and quota to one group after another. Its cost does not depend on their sizes.
//!
//! A query does not follow the order of the queue. If tasks compete for several keys, or for one key with
//! different numbers of slots, the queue may therefore start a different set of them.
//!
//! A task that waits only because of a possible rename counts as well, because finding such a wait can take a
//! search of all schedules.
//!
//! Commands, or the workers of one application, can keep a shared key exhausted indefinitely, and the tasks of
//! another application get their turn only if they have a worker. A kind that waits for such a key therefore
//! counts at least one task.
//!
//! More workers cannot start a task that is larger than all connected ones. Its kind still counts one slot,
//! because without any worker their size would be unknown, and the autoscaler would start them all again.

mod groups;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use ordered::OrderByKey as _;
use placement::{Fleet, Now};
use proto::NodeId;
use proto::task::TaskState;
use task_store::{Account, Database, Task};

use self::groups::{Condition, KindGroups, conditions_of};
use super::StartConditions;
use crate::log_space::LogSpace;

pub(super) use self::groups::Groups;

/// Upper bound on the groups that one query examines, so that it is fast even if each of a million tasks has
/// a lock of its own. The remaining groups are not counted.
const GROUPS_MAX: usize = 4_096;

/// The room of a condition that does not restrict a task.
const UNLIMITED: u64 = u64::MAX;

/// A query for the slots that worker tasks could use now.
#[derive(Clone, Copy, Debug)]
pub struct Demand<'a> {
    /// The time at which rates are evaluated.
    pub now: Now,
    /// The tasks, schedules and pauses.
    pub db: &'a Database,
    /// The quotas and their usage.
    pub fleet: &'a Fleet,
    /// The space in the log.
    pub log_space: &'a LogSpace,
    /// The holders of locks, the rates and the queued tasks.
    pub conditions: &'a StartConditions,
}

/// The queued tasks that need one key.
#[derive(Debug, Default)]
struct Usage<'a> {
    /// The number of tasks that have been counted.
    starts: u64,
    /// The first worker of each of their kinds. The kinds of one application have the same.
    workers: BTreeSet<&'a NodeId>,
}

/// A group that cannot start, because a condition has no room.
#[derive(Debug)]
struct Blocked<'a> {
    task: &'a Task,
    condition: Condition<'a>,
    /// The first worker of the task's kind.
    worker: Option<&'a NodeId>,
}

/// The groups that a query has examined. Rates and limits may have the same keys.
#[derive(Debug, Default)]
struct Tally<'a> {
    rates: BTreeMap<&'a str, Usage<'a>>,
    limits: BTreeMap<Cow<'a, str>, Usage<'a>>,
    blocked: Vec<Blocked<'a>>,
    /// The kinds with tasks that are larger than all of their workers.
    oversized: BTreeSet<&'a str>,
}

impl<'a> Tally<'a> {
    fn of(&mut self, condition: &Condition<'a>) -> &mut Usage<'a> {
        match condition {
            Condition::Rate { key, .. } => self.rates.entry(key).or_default(),
            Condition::Limit { key, .. } => self.limits.entry(key.clone()).or_default(),
            Condition::Overlap { key, .. } => self.limits.entry(key.clone().into()).or_default(),
        }
    }
}

impl<'a> Demand<'a> {
    /// Returns, for each of `kinds`, the slots of its running tasks and of the queued ones that could start.
    /// The room of a key that kinds share goes first to the kind with the oldest queued task.
    pub fn usable_slots(self, kinds: impl Iterator<Item = &'a str>) -> BTreeMap<&'a str, u64> {
        let mut slots = BTreeMap::new();
        let mut queued = Vec::new();
        for kind in kinds {
            slots.insert(kind, self.db.backlog_of(kind).running_slots);
            queued.extend(self.conditions.groups.of_kind(kind).map(|groups| (kind, groups)));
        }
        if self.db.settings().paused().is_some() {
            return slots;
        }
        let groups_max = equal_share(queued.iter().map(|(_, groups)| groups.len()).collect());
        queued.order_by_key(|(kind, _)| self.db.oldest_queued_ms(kind));
        let mut tally = Tally::default();
        for (kind, groups) in queued {
            *slots.entry(kind).or_default() += self.startable_slots(kind, groups, groups_max, &mut tally);
        }
        for kind in std::mem::take(&mut tally.oversized) {
            slots.entry(kind).and_modify(|slots| *slots = (*slots).max(1));
        }
        for Blocked { task, condition, worker } in std::mem::take(&mut tally.blocked) {
            let is_contested = self.conditions.groups.has_command_for(&condition)
                || tally.of(&condition).workers.iter().any(|other| Some(*other) != worker);
            if is_contested && let Some(slots) = slots.get_mut(task.spec.kind.as_str()) {
                *slots = u64::from(task.slots()).max(*slots);
            }
        }
        slots
    }

    /// Returns the slots of the tasks that could start in up to `groups_max` groups of one kind.
    fn startable_slots(
        self,
        kind: &'a str,
        groups: &KindGroups,
        groups_max: usize,
        tally: &mut Tally<'a>,
    ) -> u64 {
        let worker = self.fleet.first_worker(kind);
        let size_max = self.fleet.largest_worker_size(kind);
        let quota = self
            .fleet
            .of_kind(kind)
            .and_then(|(running, quota)| Some(quota.running?.saturating_sub(running)));
        let mut quota_room = quota.map_or(UNLIMITED, u64::from);
        // A full log exempts a few of the tasks that it holds. Without a worker, they would never free it.
        let mut space_room = 1;
        let mut slots = 0;
        let mut next = groups.first();
        for _ in 0..groups_max {
            let Some(group) = next.filter(|_| quota_room > 0) else { break };
            next = groups.after(group);
            let Some(task) = groups.oldest(group).and_then(|order| self.queued_task(order)) else { continue };
            if size_max.is_some_and(|size| size < task.slots()) {
                tally.oversized.insert(kind);
                continue;
            }
            let mut conditions = conditions_of(task);
            let mut rooms = Vec::new();
            for condition in &conditions {
                let usage = tally.of(condition);
                usage.workers.extend(worker);
                rooms.push(self.room(task, condition, usage.starts));
            }
            if let Some(exhausted) = rooms.iter().position(|room| *room == 0) {
                tally.blocked.push(Blocked { task, condition: conditions.swap_remove(exhausted), worker });
                next = groups.after_all_with(group, exhausted);
                continue;
            }
            let mut starts = rooms.into_iter().fold(group.tasks.min(quota_room), u64::min);
            if self.log_space.is_held(self.db, task) {
                starts = starts.min(space_room);
                space_room -= starts;
            }
            for condition in &conditions {
                tally.of(condition).starts += starts;
            }
            quota_room -= starts;
            slots += starts * u64::from(task.slots());
        }
        slots
    }

    /// Returns the number of tasks like `task` that a condition allows to start, after `counted` others.
    fn room(self, task: &Task, condition: &Condition<'_>, counted: u64) -> u64 {
        let Self { now, db, conditions, .. } = self;
        let room = match condition {
            Condition::Rate { key, rate } => conditions.rates.room(Account::of(task), key, *rate, now.at),
            Condition::Limit { key, max } => {
                u64::from(*max).saturating_sub(conditions.holders(key).len() as u64)
            }
            Condition::Overlap { .. } if conditions.own_overlap_lock(db, task).is_some() => 0,
            Condition::Overlap { .. } if conditions.avoids_overlap(db, task) => 1,
            Condition::Overlap { .. } => UNLIMITED,
        };
        room.saturating_sub(counted)
    }

    /// Returns the task at a position in the order of submission. It remains `retrying` after its backoff.
    fn queued_task(self, order: u64) -> Option<&'a Task> {
        let in_state =
            |state| self.db.in_state_from(state, order).next().filter(|task| task.order() == order);
        in_state(TaskState::Queued).or_else(|| in_state(TaskState::Retrying))
    }
}

/// Returns the number of groups that each kind may examine, given the numbers of their groups. What a kind
/// leaves of its share of [`GROUPS_MAX`] goes to the others.
fn equal_share(mut sizes: Vec<usize>) -> usize {
    sizes.sort_unstable();
    let mut left = GROUPS_MAX;
    for (index, size) in sizes.iter().enumerate() {
        let share = left / (sizes.len() - index);
        if *size > share {
            return share.max(1);
        }
        left -= size;
    }
    GROUPS_MAX
}
