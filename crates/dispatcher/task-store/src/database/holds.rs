//! Holds: reasons to retain a finished task beyond the limits of count and age. The limit of bytes overrides them, except for
//! [`Hold::Pending`], [`Hold::Archive`] and [`Hold::Leftover`].
//!
//! | task | is retained |
//! |---|---|
//! | any | for [`FRESH`] after it has finished |
//! | one that a client waits for, or whose output it reads | until the client has been silent for [`WAITER`] or [`READER`] |
//! | one that an earlier leader accepted | for [`WAITER`] after the leader change, because holds of clients are not in the log |
//! | one that was cancelled because of a prerequisite | as long as any of its prerequisites |
//! | a dependency of a worker task | until that task has finished |
//! | one with a rate limit | until its last start has left the period, because the next leader recounts the starts |
//! | a hook | as long as the failure that it follows |
//! | the task of a step | as long as its run, unless that has restarted or is a successful child workflow |
//! | a run that has left a setup in effect | until it is resumed or acknowledged |
//! | a failure | until its hook has finished |
//! | one that is not archived yet | until it is, unless the backlog of the archive exceeds its limit |
//!
//! **Invariant:** a task that was cancelled because of a prerequisite is purged only after all of its prerequisites, under every
//! limit. A retry of a retained task therefore finds all of its cancelled dependents.

use std::time::Duration;

use proto::task::TaskState;
use proto::{TaskId, millis};

use super::Database;
use super::finished::End;
use super::retention::purgeable;
use crate::record::{Task, hook_key, hook_of, hook_task};

/// Time for which a task is retained after it has finished. It covers the gap between a submission and the first wait for it.
pub const FRESH: Duration = Duration::from_secs(2);

/// Time for which a task is retained after a call that waits for it. Waiting clients call again within ten seconds.
pub const WAITER: Duration = Duration::from_secs(30);

/// Time for which a task is retained after a read of its output. It is long because a client may be blocked by its own reader.
pub const READER: Duration = Duration::from_secs(300);

/// Reason to retain a task that exceeds the retention limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hold {
    /// A client may need the task until this time, in milliseconds since 1970.
    Until(u64),
    /// The task is retained as long as this other task.
    With(TaskId),
    /// The task is retained with this other task, which cannot be purged because it may still run or has this hold itself. The
    /// held task is treated like the blocked task that it would otherwise be, so only the log's budget limits it.
    Pending(TaskId),
    /// The task waits for the archive, whose backlog has a limit of its own.
    Archive,
    /// The run has [left a setup in effect](super::leftovers).
    Leftover,
}

/// One step of retention.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Purge(End),
    Hold(End, Hold),
}

/// Holds that follow from the start of a term of leadership.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Term {
    /// [`FRESH`] in milliseconds; zero in a database that no leader serves.
    pub(super) fresh_ms: u64,
    /// Number, in the order of submission, of the first task that this leader accepts.
    first_order: u64,
    /// Time until which the tasks of earlier leaders are held, in milliseconds since 1970.
    inherited_until_ms: u64,
}

impl Database {
    /// Gives the clients of the previous leader time to renew their holds.
    pub fn begin_holds(&mut self, now_ms: u64) {
        let inherited_until_ms = now_ms.saturating_add(millis(WAITER));
        self.term = Term { fresh_ms: millis(FRESH), first_order: self.order_next, inherited_until_ms };
    }

    /// Retains a task for at least `span` from now, because a client uses it.
    pub fn hold(&mut self, id: TaskId, span: Duration) {
        let until_ms = self.wall_ms().saturating_add(millis(span));
        if let Some(task) = self.tasks.get_for_bookkeeping(id.as_u128()) {
            task.held_until_ms = task.held_until_ms.max(until_ms);
        }
    }

    /// Returns the reason to retain a finished task, or `None` if it can be purged.
    pub(super) fn hold_on(&self, task: &Task, now_ms: u64) -> Option<Hold> {
        let inherited = if task.order < self.term.first_order { self.term.inherited_until_ms } else { 0 };
        let last_start = task.rate().zip(task.attempts.last());
        let counted =
            last_start.map_or(0, |((_, rate), last)| last.assigned_ms.saturating_add(rate.period_ms));
        // The archived record of a run lists its steps.
        let is_listed = self
            .unarchived
            .as_ref()
            .zip(self.run_of(task))
            .is_some_and(|(backlog, run)| backlog.contains(run));
        let listed = if is_listed { now_ms.saturating_add(millis(WAITER)) } else { 0 };
        let until_ms = task.held_until_ms.max(inherited).max(counted).max(listed);
        let hook = || task.state().is_failure().then(|| hook_task(&hook_key(task)));
        let is_open = |hook: &TaskId| self.get(*hook).is_some_and(|hook| !hook.state().is_final());
        self.hold_by_owner(task.id)
            .or_else(|| hook().filter(is_open).map(Hold::With))
            .or((until_ms > now_ms).then_some(Hold::Until(until_ms)))
    }

    /// Returns the next step toward purging a task whose hold the byte limit overrides.
    ///
    /// The task's owner is purged first. An owner that has an owner itself receives a hold instead, which makes it the next
    /// candidate for eviction. A chain is thus traversed once, one task per step.
    pub(super) fn evict(&self, end: End) -> Step {
        let step =
            |end: End| self.hold_by_owner(end.1).map_or(Step::Purge(end), |hold| Step::Hold(end, hold));
        match step(end) {
            own @ Step::Hold(_, Hold::With(owner)) => self.get(owner).and_then(purgeable).map_or(own, step),
            own => own,
        }
    }

    /// Examines at most `limit` tasks with [`Hold::Pending`] whose prerequisites may have become purgeable.
    pub(super) fn review_pending(&mut self, limit: usize) {
        for _ in 0..limit {
            let Some(end) = self.finished.next_resolved() else { break };
            match self.hold_by_owner(end.1) {
                Some(hold @ Hold::Pending(_)) => self.finished.hold(end, hold),
                _ => self.finished.resolve(end.1),
            }
        }
    }

    /// Returns the hold that follows from the tasks that have to be purged before this one: the prerequisites of a cancelled
    /// dependent, the failure that a hook follows, or the run of a step. These owners are older, so the relation has no cycle. An unfinished task that
    /// needs this one's result takes precedence.
    fn hold_by_owner(&self, id: TaskId) -> Option<Hold> {
        if let Some(consumer) = self.worker_tasks.consumer(id) {
            return Some(Hold::Pending(consumer));
        }
        let task = self.get(id)?;
        let older = |id: TaskId| self.get(id).filter(|other| other.order < task.order);
        let after = task.was_cancelled_by_dependency().then(|| &task.spec.rules().after);
        let prerequisites = after.into_iter().flatten().filter_map(|it| older(it.task));
        let failure = hook_of(task).and_then(older).filter(|it| hook_task(&hook_key(it)) == id);
        let mut hold = None;
        // A parent can outlive any number of successful children, and needs only their results.
        let run =
            self.run_of(task).filter(|run| !run.is_child_workflow() || run.state() != TaskState::Succeeded);
        for owner in prerequisites.chain(failure).chain(run) {
            if purgeable(owner).is_none_or(|end| self.finished.is_pending(end)) {
                return Some(Hold::Pending(owner.id));
            }
            hold = hold.or(Some(Hold::With(owner.id)));
        }
        hold
    }
}
