//! The conditions under which a queued task may take a free slot: locks and limits, unique keys, rates and
//! quotas.
//!
//! [`StartConditions`] is notified when tasks enter the queue, start and finish. It returns the [`Limit`]
//! under which a task has to wait, and the keys whose waits are over. It changes neither the queue nor a
//! task.
//!
//! | Module | Condition |
//! |---|---|
//! | [`locks`] | Declared locks and limits, and the implicit locks of schedules and jobs |
//! | [`renames`] | The runs of a job or schedule that may have been renamed |
//! | [`unique`] | One attempt at a time for each unique key |
//! | [`lock_order`] | Older tasks of other kinds that share a lock |
//! | [`rates`] | Starts per period |
//! | [`quotas`] | Waiting and running tasks per kind |
//! | [`rivals`] | Tasks of a higher priority that need the same node or key |
//! | [`demand`] | The slots that all of them allow worker tasks to use |
//!
//! **Invariant:** no field of [`StartConditions`] is stored. A new leader acquires the locks of the open
//! attempts and active runs again, and recounts the retained starts.

pub(crate) mod demand;
mod explanations;
mod lock_order;
pub(crate) mod locks;
pub(crate) mod quotas;
mod rates;
pub(crate) mod renames;
pub(crate) mod rivals;
#[cfg(test)]
mod tests;
pub(crate) mod unique;

use std::collections::{BTreeMap, BTreeSet};

use placement::{Now, Rates};
use proto::task::Limit;
use proto::{AttemptId, TaskId};
use task_store::{Database, Task};

use self::demand::Groups;
use self::lock_order::LockOrder;
use crate::job_catalog::JobCatalog;

/// The holders of locks, the recent starts and the reserved quotas of one term.
#[derive(Debug, Default)]
pub struct StartConditions {
    /// The attempts and runs that hold each lock or limit. No set is empty.
    holders: BTreeMap<String, BTreeSet<AttemptId>>,
    /// The held locks of jobs and schedules that have been removed; see [`renames`].
    removed_keys: BTreeSet<String>,
    /// True if a job or schedule has changed since the waits for `removed_keys` were checked.
    has_changed_definitions: bool,
    lock_order: LockOrder,
    groups: Groups,
    rates: Rates,
    /// The kinds for whose quotas the steps of workflows wait. New submissions must not overtake them.
    reserved_quotas: BTreeSet<String>,
}

impl StartConditions {
    /// Records that a task has entered the queue.
    pub(crate) fn queued(&mut self, task: &Task) {
        self.lock_order.insert(task);
        self.groups.insert(task);
    }

    /// Records that a task has left the queue without starting.
    pub(crate) fn dequeued(&mut self, task: &Task) {
        self.groups.remove(task);
        self.lock_order.remove(task);
    }

    /// Records that a queued task has been assigned, and counts the start against its rate.
    pub(crate) fn assigned(&mut self, now: Now, task: &Task) {
        self.lock_order.remove(task);
        self.groups.remove(task);
        self.count_start(now, task);
    }

    /// Marks a schedule's task as triggered. This changes its conditions, and it may be queued.
    pub(crate) fn mark_triggered(&mut self, db: &mut Database, id: TaskId) {
        let Some(task) = db.get(id) else { return };
        let was_grouped = self.groups.remove(task);
        db.change(id, |task| task.spec.origin.iter_mut().for_each(|it| it.triggered = true));
        if was_grouped && let Some(task) = db.get(id) {
            self.groups.insert(task);
        }
    }

    /// Returns the first lock, limit or rate for which a queued task has to wait, or `None` if it may start.
    pub(crate) fn hold(&mut self, now: Now, db: &Database, jobs: &JobCatalog, task: &Task) -> Option<Limit> {
        self.exhausted(&task.spec.rules().limits)
            .cloned()
            .or_else(|| self.overlap_lock(db, jobs, task))
            .or_else(|| self.unique_lock(task))
            .or_else(|| self.hold_for_rate(now, task))
    }
}
