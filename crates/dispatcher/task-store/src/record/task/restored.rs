//! Tasks that are restored from the archive to the log.

use proto::task::{Dependency, TaskState, TaskView};

use super::Task;

impl Task {
    /// Rebuilds a finished task from its archived record, without its result, error and checkpoint.
    pub fn from_archive(view: TaskView) -> Self {
        let mut task = Self {
            revision: view.revision,
            state: view.state,
            finished_ms: view.finished_ms,
            attempt_count: view.attempt_count,
            attempts: view.attempts,
            note: view.note.map(Into::into),
            acknowledged: view.acknowledged,
            history: Some(Box::new(view.steps)),
            ..Self::new(view.id, view.spec, None, view.submitted_ms)
        };
        task.set_output_line(task.last_ended_number(), view.output_line.as_deref());
        task
    }

    /// Returns true if the task may have been restored from the archive, and so may follow its dependents in submission order.
    pub const fn may_be_restored(&self) -> bool {
        self.reopened
    }

    /// Returns the lowest position in the order of submission that a dependent of this task can have.
    pub const fn dependents_from(&self) -> u64 {
        if self.may_be_restored() { 0 } else { self.order + 1 }
    }

    /// Returns the record with which an archived task is retried. It retains only the last attempt, and its next outcome
    /// replaces the archived one.
    #[must_use]
    pub fn into_retried(mut self, waits_for: Vec<Dependency>, now_ms: u64) -> Self {
        let mut task = Self {
            revision: self.revision.saturating_add(1),
            state: if waits_for.is_empty() { TaskState::Queued } else { TaskState::Blocked },
            // The queue timeout counts from this time.
            not_before_ms: Some(now_ms),
            attempt_count: self.attempt_count,
            attempts: self.attempts.pop().into_iter().collect(),
            waits_for,
            reopened: true,
            retried_ms: now_ms,
            ..Self::new(self.id, self.spec, self.body, self.submitted_ms)
        };
        task.step(self.state, self.finished_ms, now_ms);
        task
    }
}
