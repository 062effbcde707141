//! Start times, dependencies and queue timeouts.
//!
//! A finished task releases its dependents in the same commit, or in the following ones if there are many. If the leader fails
//! before that, the next one continues, because the record of a blocked task lists its remaining dependencies.

use std::time::Duration;

use placement::{Completion, Need, Now, Place};
use proto::TaskId;
use proto::task::{Condition, Dependency, TaskState};
use task_store::{Task, TaskEvent, Transition};

use super::Engine;

/// Upper bound on the completions that are delivered to dependents in one turn, so that requests are not delayed.
const COMPLETIONS_MAX: usize = 2_048;

impl Engine {
    /// Returns the task's position in the queue. This does not change while the task waits. For a task that takes turns
    /// with other fairness keys, it is the position within its key.
    pub fn place(&self, task: &Task) -> Place {
        Place::new(task.spec.priority, task.ranks_from_ms(), self.settings.priority_ageing, task.order())
    }

    /// Returns the first dependency that does not exist, or `None` if all exist.
    pub(super) fn unknown_dependency(&self, after: &[Dependency]) -> Option<TaskId> {
        after.iter().map(|dependency| dependency.task).find(|id| self.db.state_of(*id).is_none())
    }

    /// Makes a task wait according to its state: for its dependencies, its start time or a free slot.
    pub(super) fn await_start(&mut self, now: Now, id: TaskId) {
        let Some(task) = self.db.get(id) else { return };
        match task.state() {
            TaskState::Blocked if task.gate().is_some() => self.await_gate(now, id),
            TaskState::Blocked => {
                for dependency in &task.waits_for {
                    self.waiting.add_dependent(dependency.task, id);
                }
            }
            TaskState::Scheduled => {
                let left = task.not_before_ms.unwrap_or(0).saturating_sub(now.wall_ms);
                // The wall clock may have jumped, so the delay is capped at the requested one, including debouncing and snoozing.
                let requested = task.not_before_ms.unwrap_or(0).saturating_sub(task.submitted_ms);
                let left = task.delay_ms().map_or(left, |_| left.min(requested));
                if left == 0 {
                    // The start time passed while there was no leader.
                    self.db.change(id, |task| task.transition(Transition::Queue));
                }
                self.delay_start(id, now, Duration::from_millis(left));
            }
            TaskState::Queued => self.enqueue(now, id),
            _ => {}
        }
    }

    /// Returns true if a queued task was released by the failure of a dependency that has been retried since, and has not failed
    /// again. A task that has started before, or that was itself retried, is examined only if it is a callback.
    pub(crate) fn is_released_by_old_result(&self, task: &Task) -> bool {
        let outdated = |dependency: &Dependency| {
            dependency.on != Condition::Success
                && self.db.state_of(dependency.task).is_some_and(|state| !dependency.on.is_met_by(state))
        };
        task.spec.rules().after.iter().any(outdated)
            && (task.attempt_count == 0 && !task.was_retried() || self.failed_task_of(task).is_some())
    }

    /// Blocks a queued worker task if one of its inputs is being repeated because its result was lost. Returns true if so.
    pub(super) fn await_repeated_input(&mut self, now: Now, id: TaskId) -> bool {
        let task = self.db.get(id).filter(|task| task.is_for_worker());
        let inputs = task.and_then(|task| self.db.inputs(task)).unwrap_or_default();
        let is_repeated = |it: &Task| !it.state().is_final() && it.has_left_success();
        let Some(input) = inputs.into_iter().find(|it| self.db.get(*it).is_some_and(is_repeated)) else {
            return false;
        };
        self.stop_waiting(id);
        self.db.change(id, |task| {
            task.transition(Transition::Block);
            let declared = task.spec.rules().after.iter().find(|it| it.task == input).copied();
            task.waits_for = vec![declared.unwrap_or(Dependency { task: input, on: Condition::Success })];
        });
        self.await_start(now, id);
        true
    }

    /// Takes a queued task out of the queue, and makes it wait for its dependencies again, or cancels it.
    pub(super) fn check_dependencies_again(&mut self, now: Now, id: TaskId) {
        let Some(task) = self.db.get(id) else { return };
        let after = task.spec.rules().after.iter();
        // A dependency that is no longer known has been met.
        let known: Vec<_> = after.filter(|it| self.db.state_of(it.task).is_some()).copied().collect();
        let pending = match self.pending_dependencies(&known) {
            Ok(pending) => pending,
            Err(note) => return self.abort(now, id, TaskState::Cancelled, &note),
        };
        self.stop_waiting(id);
        self.db.change(id, |task| {
            task.wait_for(pending, false);
            task.note = None;
        });
        self.await_start(now, id);
    }

    /// Registers a recovered task with its dependencies again. Queues a completion for each one that has already finished.
    pub(super) fn recover_blocked(&mut self, id: TaskId) {
        let Some(task) = self.db.get(id) else { return };
        for dependency in &task.waits_for {
            match self.db.state_of(dependency.task) {
                Some(state) if !state.is_final() => {
                    self.waiting.add_dependent(dependency.task, id);
                }
                end => self.waiting.push_completion(Completion { to: id, of: dependency.task, end }),
            }
        }
    }

    /// Returns true if a completion has yet to be delivered to a task's dependents. No finished task may be purged until then,
    /// because the dependents still need its result.
    pub(crate) fn has_pending_completions(&self) -> bool {
        self.waiting.has_completions()
            || self.db.peek_events(self.cursor).iter().any(|it| matches!(it, TaskEvent::Finished(..)))
    }

    /// Delivers the completions of tasks to their dependents, which then start or are cancelled.
    pub(crate) fn deliver_completions(&mut self, now: Now) {
        for _ in 0..COMPLETIONS_MAX {
            let mut steps = Vec::new();
            for event in self.db.read_events(&mut self.cursor) {
                if let TaskEvent::Finished(id, state) = *event {
                    self.waiting.completed(id, state);
                    let task = self.db.peek(id);
                    let step = task.as_deref().and_then(Task::step_of);
                    steps.extend(step.filter(|of| of.workflow.is_none()).map(|_| id));
                }
            }
            steps.into_iter().for_each(|id| self.db.publish(TaskEvent::StepFinished(id)));
            let Some(completion) = self.waiting.next_completion() else { return };
            self.on_completion(now, completion);
        }
    }

    fn on_completion(&mut self, now: Now, Completion { to, of, end }: Completion) {
        let Some(task) = self.db.get(to).filter(|task| task.state() == TaskState::Blocked) else { return };
        let unmet_one = task.waits_for.iter().find(|it| it.task == of && !is_met(**it, end)).copied();
        let start_ms = task.start_ms();
        if let Some(dependency) = unmet_one {
            return self.abort(now, to, TaskState::Cancelled, &unmet(dependency, end));
        }
        self.db.change(to, |task| {
            task.waits_for.retain(|dependency| dependency.task != of);
            if task.waits_for.is_empty() {
                let later = start_ms.filter(|ms| *ms > now.wall_ms);
                task.wait_for(Vec::new(), later.is_some());
                // The queue timeout counts from the time at which the task could have started.
                task.not_before_ms = Some(later.unwrap_or(now.wall_ms));
            }
        });
        if self.db.get(to).is_some_and(|task| task.state() != TaskState::Blocked) {
            self.await_start(now, to);
        }
    }

    /// Unregisters a task from its dependencies.
    pub(super) fn unblock(&mut self, id: TaskId) {
        let Some(task) = self.db.get(id) else { return };
        for dependency in &task.waits_for {
            self.waiting.remove_dependent(dependency.task, id);
        }
    }

    /// Sets the timer for the queue timeout of a task that has not run yet and waits for a slot.
    pub(super) fn set_queue_deadline(&mut self, now: Now, id: TaskId) {
        let Some(task) = self.db.get(id).filter(|task| task.has_not_run()) else { return };
        let Some(timeout) = task.spec.rules().queue_timeout_ms else { return };
        let waited = now.wall_ms.saturating_sub(task.waits_since_ms());
        let left = timeout.saturating_sub(waited);
        self.waiting.set_queue_deadline(id, now.at + Duration::from_millis(left));
    }

    /// Finishes a task that has waited for a slot longer than its queue timeout allows.
    pub(super) fn expire_queue_wait(&mut self, now: Now, id: TaskId) {
        let Some(task) = self.db.get(id).filter(|task| task.state() == TaskState::Queued) else { return };
        // Only a workflow that has started can pass its messages on.
        if self.db.is_recipient(id) {
            return;
        }
        // The scan of unavailable nodes has the same deadline, so both must lead to the same outcome.
        if let Some((reason, _)) = self.unavailability(now, task) {
            return self.abort(now, id, TaskState::Failed, &reason);
        }
        let timeout = Duration::from_millis(task.spec.rules().queue_timeout_ms.unwrap_or(0));
        let reason = if self.db.settings().paused().is_some() {
            "the cluster is paused, and the task could not start"
        } else if self.db.settings().kind_pause(&task.spec.kind).is_some() {
            "the kind is paused, and the task could not start"
        } else if task.run.is_some() {
            "the run could not start"
        } else if self.fleet.available(&Need::of(&task.spec), now.at).next().is_none() {
            "no node or worker that can run the task became available"
        } else {
            "no slot became available"
        };
        let note = format!("queue timeout exceeded: {reason} within {}", text::span(timeout));
        self.abort(now, id, TaskState::TimedOut, &note);
    }

    /// Returns the unfinished dependencies among `after`.
    ///
    /// # Errors
    /// A finished dependency does not meet its condition. The error is the note for the cancelled task.
    pub(super) fn pending_dependencies(&self, after: &[Dependency]) -> Result<Vec<Dependency>, String> {
        let pending = after.iter().filter_map(|dependency| match self.db.state_of(dependency.task) {
            Some(state) if !state.is_final() => Some(Ok(*dependency)),
            end => (!is_met(*dependency, end)).then(|| Err(unmet(*dependency, end))),
        });
        pending.collect()
    }

    /// Returns the failed task for which `task` is the callback.
    pub fn failed_task_of(&self, task: &Task) -> Option<&Task> {
        let [Dependency { task: failed, on: Condition::Failure }] = task.spec.rules().after[..] else {
            return None;
        };
        self.db.get(failed).filter(|failed| {
            failed.spec.rules().on_failure_kind.as_deref() == Some(&task.spec.kind)
                && failed.spec.owner == task.spec.owner
                && task.spec.payload.is_empty()
                && task.body.is_none()
        })
    }
}

fn is_met(dependency: Dependency, end: Option<TaskState>) -> bool {
    match end {
        Some(end) => dependency.on.is_met_by(end),
        // The task has finished and been purged, so its result is not known.
        None => dependency.on == Condition::Always,
    }
}

fn unmet(dependency: Dependency, end: Option<TaskState>) -> String {
    let Dependency { task, on } = dependency;
    let result = match end {
        Some(TaskState::Succeeded) => "succeeded".to_owned(),
        Some(TaskState::Failed) => "failed".to_owned(),
        Some(end) => format!("finished in state {end}"),
        None => "was purged and its result is unknown".to_owned(),
    };
    if on == Condition::Success {
        format!("dependency {task} {result}")
    } else {
        format!("dependency {task} {result}; this task runs only if the dependency {on}")
    }
}
