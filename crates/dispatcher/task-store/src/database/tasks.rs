//! Modification of tasks, with the indices that depend on them.

use proto::progress::Progress;
use proto::task::TaskState;
use proto::{AttemptId, TaskId};

use super::accounts::narrow;
use super::ages::Ages;
use super::holds::Hold;
use super::{Database, TaskEvent, Used, retention};
use crate::moved::Moved;
use crate::record::{self, Charge, Returned, Task};

impl Database {
    /// Adds a new task at the end of the order of submission.
    pub fn insert(&mut self, mut task: Task) {
        task.order = self.order_next;
        task.revision = task.revision.max(self.revision_first);
        task.begin_steps();
        self.accepted(task.submitted_ms);
        if let Some(key) = &task.spec.idempotency_key {
            self.free_key(self.log_key_of(key));
        }
        self.record_prerequisites(&task);
        self.dirty.insert(task.id);
        self.unarchived.iter_mut().for_each(|backlog| backlog.add(&mut task));
        self.tally.count_accepted(&task);
        self.events.push(TaskEvent::Moved(self.wall_ms(), Moved::of(&task, None)));
        let id = task.id;
        let record_bytes = narrow(record::record_bytes(&task.spec) + task.spec.payload.len() as u64);
        task.charge = Charge { record_bytes, ..Charge::default() };
        self.index(Box::new(task));
        self.retain_inputs(id);
        self.charge(id);
        self.charge_inputs(id);
    }

    /// Takes the next position in the order of submission, for an event other than a task. It is higher than `after`.
    pub fn next_order(&mut self, after: u64) -> u64 {
        self.order_next = self.order_next.max(after + 1) + 1;
        self.order_next - 1
    }

    /// Updates `newest_ms` and `disorder_ms` with the submission time of another task.
    pub(super) fn accepted(&mut self, at_ms: u64) {
        self.disorder_ms = self.disorder_ms.max(self.newest_ms.saturating_sub(at_ms));
        self.newest_ms = self.newest_ms.max(at_ms);
    }

    /// Adds a task to the indices.
    pub(super) fn index(&mut self, task: Box<Task>) {
        self.order_next = self.order_next.max(task.history_order().max(task.outcome_order) + 1);
        self.by_state.entry(task.state()).or_default().insert(task.order, task.id);
        if let Some(key) = &task.spec.idempotency_key {
            // An expired key may have been reused by a newer task.
            let older =
                |id: &TaskId| self.tasks.get(id.as_u128()).is_none_or(|other| other.order < task.order);
            if self.keys.get(key).is_none_or(older) {
                self.keys.insert(key.clone(), task.id);
            }
        }
        self.finished.insert(&task);
        self.root_causes.insert(&task);
        self.runs.insert(&task);
        self.last_results.moved(&task, None, task.finished_ms);
        self.unfinished_runs.update(&task);
        self.unique_tasks.update(&task);
        if task.state() != TaskState::Succeeded {
            self.purged.protect(&task);
        }
        self.usage.reweigh(&task, Used::default());
        self.worker_tasks.moved(&task, None, Some(task.state()));
        self.tolerances.moved(&task, None, Some(task.state()));
        self.ages.moved(&task.spec.kind, None, Ages::key(&task));
        self.failures.update(&task);
        self.suspended.update(&task);
        self.unused_payloads.update(&task);
        self.references.update(&task);
        self.tasks.insert(task.id.as_u128(), task);
    }

    /// Changes a task, updates the indices, and marks the task to be written to the log. Returns `None` if it does not exist.
    ///
    /// `change` must not alter the time of submission, or the kind, idempotency key, unique key, origin or dependencies in the
    /// spec. These are indexed only when the task is inserted.
    pub fn change<R>(&mut self, id: TaskId, change: impl FnOnce(&mut Task) -> R) -> Option<R> {
        let mut change = Some(change);
        let mut result = None;
        self.change_and_index(id, &mut |task| result = change.take().map(|change| change(task)));
        result
    }

    /// Implements [`change`](Self::change) once for all of its callers.
    fn change_and_index(&mut self, id: TaskId, change: &mut dyn FnMut(&mut Task)) {
        let Some(task) = self.tasks.get_mut(id.as_u128()) else { return };
        let (state, finished) = (task.state(), task.finished_ms);
        let (age, unsuccessful) = (Ages::key(task), task.unsuccessful_attempts());
        let was_acknowledged = task.acknowledged.is_some();
        let on_worker = task.attempts.last().filter(|last| last.end.is_none() && task.is_for_worker());
        let on_worker = on_worker.map(|attempt| attempt.number);
        let used = self.usage.before(task);
        change(task);
        if let Some(number) = on_worker {
            self.tally.time_attempt(task, number);
        }
        self.usage.reweigh(task, used);
        task.revision += 1;
        let is_repair =
            task.finished_ms != finished && task.state() == TaskState::Succeeded && task.can_repair();
        if (task.state(), task.finished_ms) != (state, finished) {
            task.hook_due = record::needs_hook(task, self.hook_for_all);
        }
        if task.state() != state {
            let wall_ms = self.wall_ms;
            self.events
                .push(TaskEvent::Moved(task.finished_ms.unwrap_or(wall_ms), Moved::of(task, Some(state))));
            task.step(state, finished, wall_ms);
            if state.is_final() && !task.state().is_final() && task.is_for_worker() {
                task.retried_ms = task.not_before_ms.unwrap_or(wall_ms);
                task.outcome_order = if task.run.is_some() { 0 } else { task.outcome_order };
            }
            self.unfinished_runs.update(task);
            self.unique_tasks.update(task);
            self.root_causes.invalidate(task);
            self.runs.moved(task, state);
            self.worker_tasks.moved(task, Some(state), Some(task.state()));
            self.tolerances.moved(task, Some(state), Some(task.state()));
            if task.state() == TaskState::Succeeded {
                self.purged.release(task);
            } else if state == TaskState::Succeeded {
                self.purged.protect(task);
            }
            if let Some(ids) = self.by_state.get_mut(&state) {
                ids.remove(&task.order);
            }
            self.by_state.entry(task.state()).or_default().insert(task.order, id);
        }
        let task =
            if task.finished_ms != finished && task.state() == TaskState::Succeeded && task.is_backfill() {
                self.adopt_repetition(id);
                let Some(task) = self.tasks.get_mut(id.as_u128()) else { return };
                task
            } else {
                task
            };
        if task.finished_ms != finished {
            self.last_results.moved(task, finished, task.finished_ms);
            if let Some(at) = finished {
                self.finished.remove((at, id));
            }
            if task.finished_ms.is_some() {
                let is_ordered = task.is_in_workflow() || task.step_of().is_some() && task.is_for_worker();
                if task.outcome_order == 0 && is_ordered {
                    task.outcome_order = self.order_next;
                    self.order_next += 1;
                }
                self.finished.insert(task);
                self.finished.release(id);
                self.tally.count_ended(task);
                self.events.push(TaskEvent::Finished(id, task.state()));
            }
        }
        self.ages.moved(&task.spec.kind, age, Ages::key(task));
        self.failures.update(task);
        self.suspended.update(task);
        self.unused_payloads.update(task);
        self.references.update(task);
        if task.unsuccessful_attempts() > unsuccessful {
            self.tally.count_failed_attempt(task);
        }
        if task.run.is_some()
            && !task.has_leftover_setup()
            && let Some(at) = task.finished_ms
        {
            self.finished.end_hold((at, id), Hold::Leftover);
        }
        // The last attempt can finish after its task.
        if retention::purgeable(task).is_some_and(|end| !self.finished.is_pending(end)) {
            self.finished.resolve(id);
        }
        if (task.state(), task.finished_ms, task.acknowledged.is_some())
            != (state, finished, was_acknowledged)
        {
            self.unarchived.iter_mut().for_each(|backlog| _ = backlog.remove(task));
            task.reopened |= task.archive != 0 && task.state() != state;
            task.archive = 0;
        }
        self.unarchived.iter_mut().for_each(|backlog| backlog.add(task));
        self.dirty.insert(id);
        let is_final = task.state().is_final();
        if task.state() != state && (is_final || state.is_final()) {
            self.measure_outcome(id);
        }
        if state.is_final() != is_final {
            self.input_sizes.remove(id);
            if state.is_final() {
                self.retain_inputs(id);
                self.charge(id);
            }
            self.charge_inputs(id);
        }
        if is_repair {
            self.acknowledge_repaired(id);
        }
    }

    /// Sets whether the configuration has a default failure hook, for tasks that specify none.
    pub fn set_hook_for_all(&mut self, there_is: bool) {
        self.hook_for_all = there_is;
    }

    /// Records that the hook of a failed task was created, or cannot be created.
    pub fn clear_hook_due(&mut self, id: TaskId) {
        self.change(id, |task| task.hook_due = false);
    }

    /// Stores the progress that a task's attempt reports. It is not written to the log.
    pub fn note_progress(&mut self, id: TaskId, progress: Progress) {
        if let Some(task) = self.tasks.get_for_bookkeeping(id.as_u128()) {
            task.progress = (!progress.is_empty()).then(|| Box::new(progress));
        }
    }

    /// Stores the start time of an attempt's process, which the runner reports only with the attempt's outcome.
    pub fn note_start(&mut self, attempt: AttemptId, started_ms: Option<u64>) {
        if let (Some(task), Some(ms)) = (self.tasks.get_mut(attempt.task.as_u128()), started_ms) {
            task.note_start(attempt.number, ms);
        }
    }

    /// Stores the result or the error that a worker has returned. It is committed with the attempt's outcome.
    pub fn note_returned(&mut self, id: TaskId, returned: Option<Returned>) {
        if let Some(task) = self.tasks.get_mut(id.as_u128()) {
            task.returned = returned.map(Box::new);
            self.references.update(task);
        }
    }

    /// Stores the line of output of a task's current attempt. It is committed with the attempt's outcome.
    pub fn note_output_line(&mut self, attempt: AttemptId, line: &str) {
        if let Some(task) = self.tasks.get_mut(attempt.task.as_u128()) {
            task.set_output_line(attempt.number, Some(line));
        }
    }

    /// Stores the resource usage of an attempt. It is committed with the attempt's outcome.
    pub fn note_usage(&mut self, attempt: AttemptId, usage: proto::task::Usage) {
        if let Some(task) = self.tasks.get_mut(attempt.task.as_u128()) {
            task.note_usage(attempt.number, usage);
        }
    }

    /// Stores the sizes of a worker attempt's output. They are committed with the attempt's outcome.
    pub fn note_output(&mut self, attempt: AttemptId, sizes: proto::output::OutputSizes) {
        if let Some(task) = self.tasks.get_mut(attempt.task.as_u128()) {
            task.note_output(attempt.number, sizes);
        }
    }

    /// Stores the leftover processes that were killed when an attempt finished. They are committed with its outcome.
    pub fn note_leftovers(&mut self, attempt: AttemptId, leftovers: &proto::task::Leftovers) {
        if let Some(task) = self.tasks.get_mut(attempt.task.as_u128()) {
            task.note_leftovers(attempt.number, leftovers);
        }
    }
}
