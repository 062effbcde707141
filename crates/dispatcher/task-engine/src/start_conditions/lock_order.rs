//! The order of worker tasks of different kinds that share a lock.
//!
//! Kinds take turns in the queue, so a task can get its turn before an older one of another kind. If the two
//! share a lock and the older one can start, it uses that turn. Nothing waits for a task that cannot start.
//! The same applies to the tasks of one kind with and without large values.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use placement::Fleet;
use proto::TaskId;
use task_store::{Database, Task};

use super::StartConditions;
use super::quotas::kind_exhausted;
use crate::values::starts::has_references;

/// The queued worker tasks that wait for nothing but a slot and their locks and limits, by the [`lines`] that
/// they are in.
#[derive(Debug, Default)]
pub(super) struct LockOrder(BTreeSet<(u64, u64, TaskId)>);

/// Returns a hash for each lock of a task, together with its priority and its fairness key.
fn lines(task: &Task) -> impl Iterator<Item = u64> {
    let rules = task.spec.rules();
    let keys = rules.keys.as_deref();
    let is_plain = rules.worker
        && rules.after.is_empty()
        && task.spec.origin.is_none()
        && keys.is_none_or(|keys| keys.unique.is_none())
        && task.rate().is_none();
    let locks = rules.limits.iter().filter(move |limit| is_plain && limit.max == 1);
    let group = (task.spec.priority, keys.and_then(|keys| keys.fair.as_deref()));
    locks.map(move |lock| BuildHasherDefault::<DefaultHasher>::new().hash_one((&lock.key, group)))
}

impl LockOrder {
    pub(super) fn insert(&mut self, task: &Task) {
        if task.attempt_count == 0 {
            self.0.extend(lines(task).map(|line| (line, task.order(), task.id())));
        }
    }

    pub(super) fn remove(&mut self, task: &Task) {
        for line in lines(task) {
            self.0.remove(&(line, task.order(), task.id()));
        }
    }

    /// Returns the oldest task before `task` in each of its lines.
    fn older(&self, task: &Task) -> impl Iterator<Item = TaskId> {
        let none = TaskId::from_u128(0);
        let first = move |line| self.0.range((line, 0, none)..(line, task.order(), none)).next();
        lines(task).filter_map(first).map(|(.., id)| *id)
    }
}

impl StartConditions {
    /// Returns an older queued task of another kind that shares a lock with `id`, if its own conditions are
    /// met.
    pub(crate) fn older_lock_user<'a>(
        &self,
        db: &'a Database,
        fleet: &Fleet,
        id: TaskId,
    ) -> Option<&'a Task> {
        let task = db.get(id)?;
        let older = self.lock_order.older(task).filter_map(|id| db.get(id)).min_by_key(|it| it.order())?;
        let has_preferences = older
            .spec
            .rules()
            .placing
            .as_ref()
            .is_some_and(|it| it.spread.is_some() || !it.prefer.is_empty());
        let is_in_other_flow =
            older.spec.kind != task.spec.kind || has_references(db, older) != has_references(db, task);
        let may_start = is_in_other_flow
            && !has_preferences
            && !older.reboots()
            && kind_exhausted(fleet, &older.spec.kind).is_none()
            && self.exhausted(&older.spec.rules().limits).is_none();
        may_start.then_some(older)
    }
}
