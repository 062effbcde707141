//! Manual retries: of one task, or of a task together with the dependents that its failure has cancelled.
//!
//! **Invariant:** a retry starts no task against the condition of one of its dependencies, unless the request specifies
//! [`Unmet::Ignore`].

use placement::Now;
use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind};
use proto::level::Feature;
use proto::permit::Permit;
use proto::task::{AttemptEnd, TaskState};
use task_spec::authorize;
use task_store::{Database, Owner, Spared, Task, TaskEvent, Transition};

use super::Engine;
use super::results::TAIL;
use crate::dependencies::cancelled::{Dependents, VISITS_MAX, dependents};
use crate::dependencies::{purged_input, rejection, unfinished_dependencies, unmet_dependency};

/// Upper bound on the number of dependent tasks that one retry queues again, because their records are written together.
const DEPENDENTS_MAX: usize = 10_000;

/// Number of rounds in which pending completions are delivered before a retry begins. If any remain, the client must try again.
const DELIVERY_ROUNDS: u32 = 4;

/// The behavior of a retry if a dependency has finished with a result that does not allow the task to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unmet {
    /// Rejects the retry.
    Reject,
    /// Runs the task anyway.
    Ignore,
}

impl Engine {
    /// Queues a task that has finished unsuccessfully, with all of its retries. It waits for unfinished dependencies.
    pub fn retry_task(&mut self, now: Now, id: TaskId, unmet: Unmet) -> Result<(), ApiError> {
        self.check_retry(self.task(id)?, unmet)?;
        // A retried task does not wait for its start time again.
        self.reopen(now, id, None);
        Ok(())
    }

    /// Checks the state, the dependencies and the limits for the retry of a retained or archived task.
    ///
    /// # Errors
    /// One of them does not allow the retry.
    pub fn check_retry(&self, task: &Task, unmet: Unmet) -> Result<(), ApiError> {
        let (id, state) = (task.id(), task.state());
        if state == TaskState::Running && self.db.is_suspended(id) {
            let mut steps = self.db.unfinished_steps(id).filter_map(|step| self.db.get(step));
            let message = if steps.any(|step| step.suspends_workflow() && crate::lacks_value(step)) {
                format!(
                    "workflow {id} is suspended because a large value is missing or corrupt, and continues \
                     automatically once the archive's files are restored; see taskd archive check"
                )
            } else {
                format!(
                    "workflow {id} is suspended, and continues once its workers have corrected code; see \
                     taskd task why {id}. To run a recorded step again, use taskd task retry --force --from \
                     STEP {id}"
                )
            };
            return Err(ApiError::new(ApiErrorKind::Conflict, message));
        }
        Self::check_not_a_step(task)?;
        if !task.can_be_retried() {
            return Err(ApiError::new(
                ApiErrorKind::Conflict,
                format!(
                    "cannot retry task {id} in state {state}: only tasks that finished unsuccessfully can \
                     be retried"
                ),
            ));
        }
        if let Some(reason) = task.retry_blocker() {
            let message = format!(
                "cannot retry workflow {id}: {reason}. Submit a new workflow, or preview a forced retry with taskd task retry --force --dry-run {id}"
            );
            return Err(ApiError::new(ApiErrorKind::Conflict, message));
        }
        if let Some(dependency) = unmet_dependency(&self.db, task).filter(|_| unmet == Unmet::Reject) {
            return Err(rejection(&self.db, task, dependency));
        }
        if let Some(input) = purged_input(&self.db, task).filter(|_| unmet == Unmet::Reject) {
            let message = format!(
                "cannot repeat task {id}: the result of its dependency {input} is no longer retained. Submit both \
                 again, or use --ignore-dependencies"
            );
            return Err(ApiError::new(ApiErrorKind::Conflict, message));
        }
        self.check_queue(&task.spec, 1)?;
        self.check_quota(&task.spec.kind, task.quota_bytes())
    }

    /// Retries a task, and with `with_dependents` also the tasks that were cancelled because they depend on it, directly or through
    /// other tasks. Returns the IDs of these tasks, first that of the task itself.
    ///
    /// If the task already runs again or has succeeded since, only its dependents are restored. `unmet` applies to the task alone.
    ///
    /// # Errors
    /// As for [`retry_task`](Self::retry_task); or there is nothing to restore, there are too many dependents, or `permit` does not cover
    /// one of the tasks.
    pub fn requeue(
        &mut self,
        now: Now,
        prefix: &str,
        with_dependents: bool,
        unmet: Unmet,
        permit: Option<&Permit>,
    ) -> Result<Vec<TaskId>, ApiError> {
        self.authorize_retry(permit, prefix)?;
        let root = self.db.find(prefix)?.id();
        if !with_dependents {
            return self.retry_task(now, root, unmet).map(|()| vec![root]);
        }
        let full = |message: String| Err(ApiError::new(ApiErrorKind::Full, message));
        // A pending completion would cancel its task again after the retry.
        for _ in 0..DELIVERY_ROUNDS {
            self.deliver_completions(now);
        }
        if self.has_pending_completions() {
            return full("dependent tasks are still being updated; try again in a second".to_owned());
        }
        let task = self.task(root)?;
        let Dependents { restorable, any, incomplete } = self.dependents(task);
        self.authorize_dependents(permit, &restorable)?;
        let (count, max) = (restorable.len(), self.settings.queue_tasks_max);
        if incomplete {
            return full(format!(
                "too many cancelled tasks to search for dependents (limit {VISITS_MAX}); select the \
                 dependents with taskd task retry --state cancelled"
            ));
        }
        if count > DEPENDENTS_MAX {
            return full(format!(
                "{count} tasks were cancelled because of {root}, but one retry can requeue at most \
                 {DEPENDENTS_MAX}"
            ));
        }
        if self.check_queue(&task.spec, count + 1).is_err() {
            return full(format!(
                "cannot requeue {} tasks: the queue is limited to {max} waiting or running tasks",
                count + 1
            ));
        }
        if self.db.exceed_inputs_limit(&restorable) {
            let max = Database::INPUTS_LIMIT;
            return full(format!(
                "cannot requeue the dependents of {root}: they have more than {max} dependencies; retry some of \
                 them with taskd task retry --state cancelled"
            ));
        }
        if task.can_be_retried() {
            self.retry_task(now, root, unmet)?;
        } else if !any {
            let message = format!("task {root} is in state {} and has no cancelled dependents", task.state());
            return Err(ApiError::new(ApiErrorKind::Conflict, message));
        }
        for id in &restorable {
            self.reopen(now, *id, self.db.get(*id).and_then(Task::start_ms));
        }
        Ok([root].into_iter().chain(restorable).collect())
    }

    /// Returns the number of cancelled tasks that a retry of `task` with its dependents would restore.
    pub fn cancelled_dependents(&self, task: &Task) -> usize {
        // Clients poll the explanation of tasks that wait, so the search is skipped wherever it cannot find anything.
        if task.can_be_retried() || task.was_retried() || task.attempt_count > 1 {
            self.dependents(task).restorable.len()
        } else {
            0
        }
    }

    fn dependents(&self, root: &Task) -> Dependents {
        // The guards of older nodes authorize only cancelled dependents.
        dependents(&self.db, root, self.has_feature(Feature::LostResultRetries))
    }

    /// Makes a finished task wait again: for its unfinished dependencies, then for `start_ms`, then for a slot.
    pub(super) fn reopen(&mut self, now: Now, id: TaskId, start_ms: Option<u64>) {
        self.db.remove_entry(Owner::Task(id), TAIL);
        let Some(task) = self.db.get(id) else { return };
        let waits_for = unfinished_dependencies(&self.db, task);
        let later = start_ms.filter(|ms| *ms > now.wall_ms);
        if task.run.is_some() {
            self.db.publish(TaskEvent::RunRetried(id));
        }
        self.db.change(id, |task| {
            task.transition(Transition::Reopen);
            task.wait_for(waits_for, later.is_some());
            task.run.iter_mut().for_each(|run| run.started_ms = None);
            task.acknowledged = None;
            task.suspicion = None;
            task.set_output_line(0, None);
            if task.has_lost_result() {
                // The first recorded success decides a task, so it must not remain.
                task.attempts.retain(|attempt| !attempt.end.as_ref().is_some_and(AttemptEnd::is_success));
                task.returned = None;
            }
            // The queue timeout counts from here, not from the submission.
            (task.not_before_ms, task.note) = (later.or(Some(now.wall_ms)), None);
            (task.failed, task.lost, task.spared) = (0, 0, Spared::default());
        });
        self.await_start(now, id);
    }

    /// Checks a stored task against the caller's permit. Operators need no permit.
    pub fn authorize_retry(&self, permit: Option<&Permit>, prefix: &str) -> Result<(), ApiError> {
        permit.map_or(Ok(()), |permit| authorize::retry(permit, &self.db.find(prefix)?.spec))
    }

    fn authorize_dependents(&self, permit: Option<&Permit>, ids: &[TaskId]) -> Result<(), ApiError> {
        let Some(permit) = permit else { return Ok(()) };
        ids.iter().try_for_each(|id| authorize::dependent(permit, &self.task(*id)?.spec))
    }

    /// Rejects the retry of a single step, because the decisions that followed from its outcome would no longer hold.
    fn check_not_a_step(task: &Task) -> Result<(), ApiError> {
        let Some(step) = task.step_of() else { return Ok(()) };
        let message = format!(
            "task {} is a step of run {1}; resume the run with taskd task retry {1}",
            task.id(),
            step.run
        );
        Err(ApiError::new(ApiErrorKind::Conflict, message))
    }
}
