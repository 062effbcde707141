//! Holds: reasons to retain a finished task beyond the limits of count and age. The limit of bytes overrides all of them.
//!
//! | task | is retained |
//! |---|---|
//! | any | for [`FRESH`] after it has finished |
//! | one that a client waits for, or whose output it reads | until the client has been silent for [`WAITER`] or [`READER`] |
//! | one that an earlier leader accepted | for [`WAITER`] after the leader change, because holds of clients are not in the log |
//! | one that was cancelled because of a prerequisite | as long as any of its prerequisites |
//! | a hook | as long as the failure that it follows |
//! | a failure | until its hook has finished |

use std::time::Duration;

use proto::TaskId;

use super::Database;
use super::retention::millis;
use crate::record::{Task, hook_key, hook_of, hook_task};

/// Time for which a task is retained after it has finished. It covers the gap between a submission and the first wait for it.
pub(crate) const FRESH: Duration = Duration::from_secs(2);

/// Time for which a task is retained after a call that waits for it. Waiting clients call again within ten seconds.
pub(crate) const WAITER: Duration = Duration::from_secs(30);

/// Time for which a task is retained after a read of its output. It is long because a client may be blocked by its own reader.
pub(crate) const READER: Duration = Duration::from_secs(300);

/// Reason to retain a task that exceeds the retention limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hold {
    /// A client may need the task until this time, in milliseconds since 1970.
    Until(u64),
    /// The task belongs to this other task.
    With(TaskId),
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
    pub(crate) fn begin_holds(&mut self, now_ms: u64) {
        let inherited_until_ms = now_ms.saturating_add(millis(WAITER));
        self.term = Term { fresh_ms: millis(FRESH), first_order: self.order_next, inherited_until_ms };
    }

    /// Retains a task for at least `span` from now, because a client uses it.
    pub(crate) fn hold(&mut self, id: TaskId, span: Duration) {
        let until_ms = self.wall_ms().saturating_add(millis(span));
        if let Some(task) = self.tasks.get_mut(id.as_u128()) {
            task.held_until_ms = task.held_until_ms.max(until_ms);
        }
    }

    /// Returns the reason to retain a finished task; none if it can be purged.
    pub(super) fn hold_on(&self, task: &Task, now_ms: u64) -> Option<Hold> {
        let inherited = if task.order < self.term.first_order { self.term.inherited_until_ms } else { 0 };
        let until_ms = task.held_until_ms.max(inherited);
        self.owner_of(task).map(Hold::With).or((until_ms > now_ms).then_some(Hold::Until(until_ms)))
    }

    /// Returns a task together with which this one is retained. These relations have no cycle: the owner is either older, or
    /// unfinished.
    fn owner_of(&self, task: &Task) -> Option<TaskId> {
        let older = |id: TaskId| self.get(id).filter(|other| other.order < task.order);
        if task.was_cancelled_by_dependency() {
            return task.spec.rules().after.iter().find_map(|it| older(it.task)).map(|other| other.id);
        }
        if let Some(failure) = hook_of(task) {
            return older(failure).filter(|it| hook_task(&hook_key(it)) == task.id).map(|it| it.id);
        }
        let hook = task.state.is_failure().then(|| hook_task(&hook_key(task)));
        hook.filter(|hook| self.get(*hook).is_some_and(|hook| !hook.state.is_final()))
    }
}
