//! The overlap policy `forbid` for runs that already exist: manual and automatic retries, and runs that wait for a slot.
//!
//! Every attempt of a schedule's task holds an implicit lock, whatever the policy, because the policy can change while the attempt
//! runs. Only tasks of a schedule that forbids overlaps wait for that lock. It follows from the task's origin and is not stored.

use proto::schedule::Overlap;
use proto::task::Limit;

use crate::core::Core;
use crate::record::Task;

impl Task {
    /// Returns the key of the lock that the task's attempts hold for its schedule. None if no schedule created the task.
    pub(crate) fn schedule_lock_key(&self) -> Option<String> {
        self.spec.origin.as_deref().map(|origin| format!("\u{1}schedule {}", origin.schedule))
    }

    /// Returns true if the task was triggered and has neither started nor been retried. It then starts whatever else runs.
    fn is_fresh_trigger(&self) -> bool {
        let retried =
            self.history.as_deref().is_some_and(|it| it.steps.iter().any(|step| step.state.is_final()));
        self.spec.origin.as_deref().is_some_and(|origin| origin.triggered)
            && self.attempt_count == 0
            && !retried
    }
}

impl Core {
    /// Returns the lock for which the task has to wait, because its schedule forbids overlaps and another run has an open attempt.
    pub(crate) fn overlap_lock(&self, task: &Task) -> Option<Limit> {
        let schedule = self.db.schedule(&task.spec.origin.as_deref()?.schedule)?;
        if schedule.spec.overlap != Overlap::Forbid || task.is_fresh_trigger() {
            return None;
        }
        let key = task.schedule_lock_key()?;
        let held = self.waiting.holders(&key).next().is_some();
        held.then_some(Limit { key, max: 1 })
    }
}
