//! Cancellation of tasks and runs.

use attempts::attempt_id;
use placement::Now;
use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind};
use proto::level::Feature;
use proto::message::without_item;
use proto::task::{TaskState, TaskView};
use task_store::{Task, TaskEvent, Transition};

use super::Engine;
use crate::effect::Effect;
use crate::errors::invalid;

/// Maximum length of the note of a run or a step, in bytes.
const NOTE_BYTES_MAX: usize = 600;

impl Engine {
    /// Cancels a task. If it is running, its attempt is terminated first. If its node was lost with processes that it lacked
    /// permission to terminate, a second cancellation confirms that these processes have exited.
    pub fn cancel(&mut self, now: Now, prefix: &str) -> Result<TaskView, ApiError> {
        let id = self.db.find(prefix)?.id();
        self.cancel_task(now, id)?;
        self.view(id)
    }

    /// Cancels a task unless it is running.
    pub fn cancel_waiting(&mut self, now: Now, prefix: &str) -> Result<TaskView, ApiError> {
        let task = self.db.find(prefix)?;
        if matches!(task.state(), TaskState::Running | TaskState::Cancelling) {
            let message = format!("task {} is not waiting (state: {})", task.id(), task.state());
            return Err(ApiError::new(ApiErrorKind::Conflict, message));
        }
        self.cancel(now, prefix)
    }

    /// Cancels the task with this ID; see [`cancel`](Self::cancel).
    pub fn cancel_task(&mut self, now: Now, id: TaskId) -> Result<(), ApiError> {
        let task = self.task(id)?;
        let (state, attempt) = (task.state(), attempt_id(id, task.attempt_count));
        match state {
            TaskState::Blocked | TaskState::Queued
                if task.run.as_ref().is_some_and(|run| run.cleans_up.is_some()) =>
            {
                self.abort(
                    now,
                    id,
                    TaskState::Failed,
                    "the run was cancelled before its pending cleanups ran",
                );
            }
            TaskState::Scheduled | TaskState::Blocked | TaskState::Queued | TaskState::Retrying => {
                self.stop_waiting(id);
                self.db.change(id, |task| task.finish(TaskState::Cancelled, now.wall_ms));
            }
            TaskState::Running if task.run.is_some() => self.stop_run(now, id, false),
            TaskState::Running => {
                self.db.change(id, |task| task.transition(Transition::Stop));
                self.effects.push(Effect::Cancel(attempt));
            }
            TaskState::Cancelling => self.abandon_confirmed(now, attempt),
            TaskState::Cancelled => {}
            _ => {
                return Err(ApiError::new(
                    ApiErrorKind::Conflict,
                    format!("task {id} has already finished (state: {state})"),
                ));
            }
        }
        Ok(())
    }

    /// Cancels a run together with its running cleanups, and prevents further ones.
    ///
    /// # Errors
    /// The task is not a run of a job or a workflow, or there is one of the errors of [`cancel`](Self::cancel).
    pub fn cancel_without_cleanup(&mut self, now: Now, prefix: &str) -> Result<TaskView, ApiError> {
        self.require(Feature::RunOptions)?;
        let task = self.db.find(prefix)?;
        let id = task.id();
        if task.spec.rules().job.is_none() && !task.spec.rules().workflow {
            return Err(invalid(format!(
                "task {id} is not a run of a job or a workflow, so it has no cleanups to skip"
            )));
        }
        self.cancel_task(now, id)?;
        if self.db.state_of(id) == Some(TaskState::Cancelling) {
            self.db.change(id, |task| task.run.get_or_insert_default().skips_cleanup = true);
            self.db.write_first(id);
            self.db.publish(TaskEvent::RunReady(id));
            self.cancel_steps(now, id);
        }
        self.view(id)
    }

    /// Stops a running run. It finishes once all of its tasks have finished.
    pub fn stop_run(&mut self, now: Now, id: TaskId, is_timed_out: bool) {
        if self.db.state_of(id) != Some(TaskState::Running) {
            return;
        }
        self.db.publish(TaskEvent::RunReady(id));
        self.db.change(id, |task| {
            task.transition(Transition::Stop);
            task.run.get_or_insert_default().is_timed_out = is_timed_out;
        });
        // Otherwise the next leader could find a cancelled step in a running run, and start the step's failure handlers.
        self.db.write_first(id);
        self.cancel_steps(now, id);
    }

    /// Finishes a task that has no open attempt, for the reason in `note`.
    pub(super) fn abort(&mut self, now: Now, id: TaskId, state: TaskState, note: &str) {
        self.stop_waiting(id);
        self.finish(now, id, state, Some(note));
    }

    pub(super) fn cancel_steps(&mut self, now: Now, run: TaskId) {
        let skips_cleanup =
            self.db.get(run).and_then(|task| task.run.as_ref()).is_some_and(|it| it.skips_cleanup);
        for id in self.db.unfinished_steps(run).collect::<Vec<_>>() {
            // A reboot cannot be revoked, so the cleanups and the locks of its run have to outlast it.
            let continues =
                |task: &Task| task.is_cleanup() || task.reboots() && task.state() == TaskState::Blocked;
            let Some(task) = self.db.get(id).filter(|task| skips_cleanup || !continues(task)) else {
                continue;
            };
            // A second cancellation would declare that the task's processes have exited.
            if task.state() != TaskState::Cancelling {
                _ = self.cancel_task(now, id);
            }
        }
    }

    pub(super) fn finish(&mut self, now: Now, id: TaskId, state: TaskState, note: Option<&str>) {
        self.db.change(id, |task| {
            task.finish(state, now.wall_ms);
            task.note = note.map(|note| shorten_note(note).into());
        });
    }
}

/// Shortens a note. An item's value remains only if it can still be recognized, and thus withheld.
fn shorten_note(note: &str) -> String {
    let short = text::excerpt(note, NOTE_BYTES_MAX);
    if without_item(&short) == short { text::excerpt(&without_item(note), NOTE_BYTES_MAX) } else { short }
}
