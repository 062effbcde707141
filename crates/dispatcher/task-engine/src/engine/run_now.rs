//! Requests that end the delay or the backoff of a task. They change nothing else, so its dependents and its run are unaffected.

use placement::Now;
use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind};
use proto::task::{TaskState, TaskView};

use super::Engine;

impl Engine {
    /// Queues a scheduled or retrying task immediately. For a run that has started, it ends the backoff of the retrying steps,
    /// including those of child workflows. A task that already waits for a slot or runs is not changed.
    ///
    /// # Errors
    /// The task does not exist, has finished, or waits for something other than time.
    pub fn run_now(&mut self, now: Now, prefix: &str) -> Result<TaskView, ApiError> {
        let task = self.db.find(prefix)?;
        let (id, state) = (task.id(), task.state());
        let conflict = |message: String| Err(ApiError::new(ApiErrorKind::Conflict, message));
        match state {
            TaskState::Scheduled | TaskState::Retrying => self.end_delay(now, id),
            TaskState::Running | TaskState::Cancelling if task.run.is_some() => {
                let steps = self.retrying_steps(id);
                if steps.is_empty() {
                    return conflict(format!(
                        "run {id} has no step that waits for a retry; see taskd task why {id}"
                    ));
                }
                steps.into_iter().for_each(|step| self.end_delay(now, step));
            }
            TaskState::Queued | TaskState::Running => {}
            _ => {
                return conflict(format!(
                    "task {id} is not waiting for a start time or a retry (state: {state}); see taskd task why {id}"
                ));
            }
        }
        self.view(id)
    }

    /// Queues a task that waits for its start time or a retry. Its number of remaining retries does not change.
    pub fn end_delay(&mut self, now: Now, id: TaskId) {
        if self.waiting.end_delay(id) {
            self.db.change(id, |task| task.not_before_ms = Some(now.wall_ms));
            self.queue_delayed(now, id);
        }
    }

    fn retrying_steps(&self, run: TaskId) -> Vec<TaskId> {
        let (mut runs, mut retrying) = (vec![run], Vec::new());
        while let Some(run) = runs.pop() {
            for step in self.db.unfinished_steps(run).filter_map(|id| self.db.get(id)) {
                runs.extend(step.run.is_some().then(|| step.id()));
                retrying.extend((step.state() == TaskState::Retrying).then(|| step.id()));
            }
        }
        retrying
    }
}
