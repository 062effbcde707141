//! Start times, dependencies and queue timeouts.
//!
//! A finished task releases its dependents in the same commit, or in the following ones if there are many. If the leader fails
//! before that, the next one continues, because the record of a blocked task lists its remaining dependencies.

use std::time::Duration;

use placement::{Completion, Now, Place};
use proto::TaskId;
use proto::task::{Condition, Dependency, TaskState};
use task_store::{Task, TaskEvent, Transition};

use super::Engine;
use crate::dependencies::{is_met, pending_dependencies, unmet};
use crate::suspects::is_prime;
use crate::values::starts::need_of;

/// Upper bound on the completions that are delivered to dependents in one turn, so that requests are not delayed.
const COMPLETIONS_MAX: usize = 2_048;

impl Engine {
    /// Returns the task's position in the queue. This does not change while the task waits. For a task that takes turns
    /// with other fairness keys, it is the position within its key.
    pub fn place(&self, task: &Task) -> Place {
        // A prime suspect must crash its worker before the other suspects have started again.
        let priority = if is_prime(task) { i32::MAX } else { task.spec.priority };
        Place::new(priority, task.ranks_from_ms(), self.settings.priority_ageing, task.order())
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
        let pending = match pending_dependencies(&self.db, &known) {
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
        let mut slice = self.settings.time_slices.start(COMPLETIONS_MAX);
        while !slice.is_over() {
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
            slice.spend(1);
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
        } else if self.fleet.available(&need_of(&self.db, task), now.at).next().is_none() {
            "no node or worker that can run the task became available"
        } else {
            "no slot became available"
        };
        let note = format!("queue timeout exceeded: {reason} within {}", text::span(timeout));
        self.abort(now, id, TaskState::TimedOut, &note);
    }
}
