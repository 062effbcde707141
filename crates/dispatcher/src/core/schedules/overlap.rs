//! The overlap policy `forbid` for runs that already exist: manual and automatic retries, and runs that wait for a slot.
//!
//! Every attempt of a schedule's task holds an implicit lock, whatever the policy, because the policy can change while the attempt
//! runs. Only tasks of a schedule that forbids overlaps wait for that lock. It follows from the task's origin and is not stored.

use proto::schedule::{Overlap, ScheduleName};
use proto::task::Limit;
use task_store::Task;

use crate::core::Core;

pub(super) fn lock_key(schedule: &ScheduleName) -> String {
    format!("\u{1}schedule {schedule}")
}

/// Returns the key of the lock that the task's attempts hold for its schedule. None if no schedule created the task.
pub(in crate::core) fn schedule_lock_key(task: &Task) -> Option<String> {
    task.spec.origin.as_deref().map(|origin| lock_key(&origin.schedule))
}

/// Returns true if the task was triggered and has neither started nor been retried. It then starts whatever else runs.
fn is_fresh_trigger(task: &Task) -> bool {
    task.spec.origin.as_deref().is_some_and(|origin| origin.triggered)
        && task.attempt_count == 0
        && !task.was_retried()
}

impl Core {
    /// Makes dispatch check again the runs that wait for the lock of a schedule, because it is being replaced or removed.
    pub(super) fn recheck_overlaps(&mut self, key: u128) {
        if let Some(schedule) = self.db.schedule_at(key) {
            self.dispatch_due |= self.queue.give_back(&lock_key(schedule.name()));
            self.runs.release(&lock_key(schedule.name()));
        }
    }

    /// Returns the lock for which the task has to wait, because its schedule forbids overlaps and another run has an open attempt.
    pub(in crate::core) fn overlap_lock(&self, task: &Task) -> Option<Limit> {
        let schedule = self.db.schedule(&task.spec.origin.as_deref()?.schedule)?;
        // The runs of a `@reboot` schedule are on different nodes.
        let is_reboot = || self.schedules.loaded.get(&schedule.key()).is_some_and(|it| it.ticks.is_reboot());
        if schedule.spec.overlap != Overlap::Forbid || is_fresh_trigger(task) || is_reboot() {
            return None;
        }
        let key = schedule_lock_key(task)?;
        let held = self.waiting.holders(&key).next().is_some();
        held.then_some(Limit { key, max: 1 })
    }
}
