//! Manual retries: of one task, or of a task together with the dependents that its failure has cancelled.
//!
//! **Invariant:** a retry starts no task against the condition of one of its dependencies, unless the request specifies
//! [`Unmet::Ignore`].

use std::collections::BTreeSet;

use placement::Now;
use proto::TaskId;
use proto::api::{ApiError, ApiErrorCode, ApiErrorKind};
use proto::level::Feature;
use proto::permit::Permit;
use proto::task::{AttemptEnd, Condition, Dependency, TaskState};
use task_spec::authorize;
use task_store::{Owner, Spared, Task, TaskEvent, Transition};

use super::Engine;
use super::results::TAIL;
use crate::dependency_order::dependencies_first;

/// Upper bound on the number of dependent tasks that one retry queues again, because their records are written together.
const DEPENDENTS_MAX: usize = 10_000;

/// Upper bound on the number of cancelled tasks that one request examines, so that other requests do not wait for long.
const VISITS_MAX: usize = 100_000;

/// Number of rounds in which pending completions are delivered before a retry begins. If any remain, the client must try again.
const DELIVERY_ROUNDS: u32 = 4;

/// Upper bound on the dependency chain that an explanation follows to find the root cause.
const CAUSES_MAX: usize = 1_000;

/// The behavior of a retry if a dependency has finished with a result that does not allow the task to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unmet {
    /// Rejects the retry.
    Reject,
    /// Runs the task anyway.
    Ignore,
}

/// Tasks that were cancelled because they depend on one task, directly or through others.
#[derive(Debug, Default)]
struct Dependents {
    /// The dependents that can wait again once that task is retried, in the order of submission.
    restorable: Vec<TaskId>,
    /// True if there are any, including those that another dependency keeps from running.
    any: bool,
    /// True if the search stopped at [`VISITS_MAX`].
    incomplete: bool,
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
        if let Some(dependency) = self.unmet_dependency(task).filter(|_| unmet == Unmet::Reject) {
            return Err(self.rejection(task, dependency));
        }
        if let Some(input) = self.purged_input(task).filter(|_| unmet == Unmet::Reject) {
            let message = format!(
                "cannot repeat task {id}: the result of its dependency {input} is no longer retained. Submit both \
                 again, or use --ignore-dependencies"
            );
            return Err(ApiError::new(ApiErrorKind::Conflict, message));
        }
        self.check_queue(&task.spec, 1)?;
        self.check_quota(&task.spec.kind, task.payload_bytes())
    }

    /// Returns a purged input of a task that has lost its result. Repeating the task would turn its success into a failure.
    fn purged_input(&self, task: &Task) -> Option<TaskId> {
        let inputs = task.has_lost_result().then(|| self.db.inputs(task))??;
        inputs.into_iter().find(|input| self.db.get(*input).is_none())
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

    /// Returns the tasks in `retried` that have a cancelled dependent that could now be restored. `order` is the lowest
    /// [`Task::dependents_from`] among them.
    pub fn with_cancelled_dependents(&self, retried: &BTreeSet<TaskId>, order: u64) -> BTreeSet<TaskId> {
        let cancelled = self.db.in_state_from(TaskState::Cancelled, order).take(VISITS_MAX);
        cancelled
            .filter(|task| task.was_cancelled_by_dependency() && self.unmet_dependency(task).is_none())
            .flat_map(|task| &task.spec.rules().after)
            .map(|dependency| dependency.task)
            .filter(|id| retried.contains(id))
            .collect()
    }

    /// Finds the cancelled dependents of `root` in one pass, which visits each task after its dependencies.
    fn dependents(&self, root: &Task) -> Dependents {
        let mut found = Dependents::default();
        let mut reached = BTreeSet::from([root.id()]);
        let mut reopened: BTreeSet<_> = root.can_be_retried().then_some(root.id()).into_iter().collect();
        found.restorable = self.failed_consumers(root);
        reached.extend(&found.restorable);
        reopened.extend(&found.restorable);
        let mut cancelled = self.db.in_state_from(TaskState::Cancelled, root.dependents_from());
        let is_candidate = |task: &&Task| task.was_cancelled_by_dependency() && task.id() != root.id();
        let mut candidates: Vec<_> = cancelled.by_ref().take(VISITS_MAX).filter(is_candidate).collect();
        if candidates.iter().any(|task| task.may_be_restored()) {
            candidates = dependencies_first(candidates, |task| (task.id(), &task.spec));
        }
        for task in candidates {
            let after = &task.spec.rules().after;
            if !after.iter().any(|dependency| reached.contains(&dependency.task)) {
                continue;
            }
            found.any = true;
            if after.iter().all(|it| reopened.contains(&it.task) || !self.is_unmet(task, *it)) {
                reached.insert(task.id());
                reopened.insert(task.id());
                found.restorable.push(task.id());
            }
        }
        found.incomplete = cancelled.next().is_some();
        found
    }

    /// Returns the worker tasks that have failed without the lost result of `root`.
    fn failed_consumers(&self, root: &Task) -> Vec<TaskId> {
        // The guards of older nodes authorize only cancelled dependents.
        let is_supported = self.has_feature(Feature::LostResultRetries);
        let visits = if is_supported && root.has_lost_result() { VISITS_MAX } else { 0 };
        let failed = self.db.in_state_from(TaskState::Failed, root.dependents_from()).take(visits);
        let needs_root = |task: &&Task| self.db.inputs(task).is_some_and(|it| it.contains(&root.id()));
        let can_run = |task: &&Task| {
            task.is_for_worker()
                && task.spec.owner == root.spec.owner
                && task.retry_blocker().is_none()
                && self.unmet_dependency(task).is_none()
        };
        failed.filter(can_run).filter(needs_root).map(Task::id).collect()
    }

    /// Returns the first dependency whose result does not allow the finished `task` to run again.
    pub fn unmet_dependency(&self, task: &Task) -> Option<Dependency> {
        task.spec.rules().after.iter().copied().find(|dependency| self.is_unmet(task, *dependency))
    }

    fn is_unmet(&self, task: &Task, dependency: Dependency) -> bool {
        match self.db.state_of(dependency.task) {
            Some(state) => state.is_final() && !dependency.on.is_met_by(state),
            // Not even the final state is retained.
            None => match dependency.on {
                Condition::Always => false,
                // A success is permanent, so the condition still holds unless the task finished while it was blocked.
                Condition::Success => task.ended_while_blocked(),
                // A failure may have been retried with success since.
                Condition::Failure => true,
            },
        }
    }

    /// Returns the error for a retry that `dependency` does not allow.
    fn rejection(&self, task: &Task, dependency: Dependency) -> ApiError {
        let Dependency { task: other, on } = dependency;
        let known = self.db.get(other);
        let name = known.and_then(|it| it.spec.name.as_ref()).map(|name| format!(" ({name})"));
        let result = match self.db.state_of(other) {
            Some(state) => format!("that task's state is {state}"),
            None => "that task's result is no longer retained".to_owned(),
        };
        let advice = match known.filter(|_| on == Condition::Success) {
            Some(known) => format!(
                "Retry the dependency first (taskd task retry --with-dependents {}), or use",
                self.root_cause(known).unwrap_or(known).id()
            ),
            None => "Use".to_owned(),
        };
        let message = format!(
            "task {} may run only if task {other}{} {on}, but {result}. {advice} --ignore-dependencies to run it anyway",
            task.id(),
            name.unwrap_or_default(),
        );
        ApiError {
            code: Some(ApiErrorCode::UnmetDependency),
            ..ApiError::new(ApiErrorKind::Conflict, message)
        }
    }

    pub(super) fn unfinished_dependencies(&self, task: &Task) -> Vec<Dependency> {
        let open = |it: &&Dependency| self.db.get(it.task).is_some_and(|task| !task.state().is_final());
        task.spec.rules().after.iter().filter(open).copied().collect()
    }

    /// Makes a finished task wait again: for its unfinished dependencies, then for `start_ms`, then for a slot.
    pub(super) fn reopen(&mut self, now: Now, id: TaskId, start_ms: Option<u64>) {
        self.db.remove_entry(Owner::Task(id), TAIL);
        let Some(task) = self.db.get(id) else { return };
        let waits_for = self.unfinished_dependencies(task);
        let later = start_ms.filter(|ms| *ms > now.wall_ms);
        if task.run.is_some() {
            self.db.publish(TaskEvent::RunRetried(id));
        }
        self.db.change(id, |task| {
            task.transition(Transition::Reopen);
            task.wait_for(waits_for, later.is_some());
            task.run.iter_mut().for_each(|run| run.started_ms = None);
            task.acknowledged = None;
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

    /// Returns the task whose failure prevented `task` from starting, directly or through other tasks, if there is one.
    pub fn root_cause<'a>(&'a self, task: &'a Task) -> Option<&'a Task> {
        let mut cause = None;
        let mut next = Some(task);
        for _ in 0..CAUSES_MAX {
            let Some(task) = next.filter(|task| task.was_cancelled_by_dependency()) else { break };
            let failed = |on: Condition, state: TaskState| {
                on == Condition::Success && state.is_final() && state != TaskState::Succeeded
            };
            let after = task.spec.rules().after.iter();
            next =
                after.filter_map(|it| self.db.get(it.task).filter(|task| failed(it.on, task.state()))).next();
            cause = next.or(cause);
        }
        cause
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
