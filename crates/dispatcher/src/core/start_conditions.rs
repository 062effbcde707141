//! Conditions for the start of a task beside a free slot: its time, dependencies, locks and limits; and its queue timeout.
//!
//! The end of a task releases its dependents in the same commit, or in the next ones if there are many. If the leader is lost
//! before that, the next one continues: the record of a blocked task names what it still waits for.

use std::time::Duration;

use proto::task::{Condition, Dependency, Limit, TaskState};
use proto::{AttemptId, TaskId};
use task_store::Task;

use super::Core;
use super::schedules::schedule_lock_key;
use super::unique::unique_lock_key;
use crate::effect::{Completion, Now};
use crate::queue::Place;

/// Upper bound on the number of waiting tasks that are handled at once after other tasks have ended, so that requests do not wait
/// for long.
const COMPLETIONS_MAX: usize = 2_048;

/// State of a task before its first attempt, as it follows from its start time and the tasks on which it depends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Standing {
    pub(super) state: TaskState,
    pub(super) not_before_ms: Option<u64>,
    pub(super) waits_for: Vec<Dependency>,
    pub(super) note: Option<Box<str>>,
}

impl Core {
    /// Returns the task's position in the queue. This does not change while the task waits. For a task that takes turns
    /// with other fairness keys, it is the position within its key.
    pub(super) fn place(&self, task: &Task) -> Place {
        Place::new(task.spec.priority, task.ranks_from_ms(), self.settings.priority_ageing, task.order())
    }

    /// Returns the first of these tasks that does not exist; none if all exist.
    pub(super) fn unknown_dependency(&self, after: &[Dependency]) -> Option<TaskId> {
        after.iter().map(|dependency| dependency.task).find(|id| self.db.state_of(*id).is_none())
    }

    /// Decides the first state of a task. `after` lists the tasks on which it depends, and `start_ms` is the earliest time at
    /// which it may start, in milliseconds since 1970.
    pub(super) fn standing(&self, now: Now, start_ms: Option<u64>, after: &[Dependency]) -> Standing {
        let mut waits_for = Vec::new();
        for dependency in after {
            match self.db.state_of(dependency.task) {
                Some(state) if !state.is_final() => waits_for.push(*dependency),
                end if is_met(*dependency, end) => {}
                end => {
                    return Standing {
                        state: TaskState::Cancelled,
                        not_before_ms: None,
                        waits_for: Vec::new(),
                        note: Some(unmet(*dependency, end).into()),
                    };
                }
            }
        }
        let later = start_ms.filter(|ms| *ms > now.wall_ms);
        let state = match (waits_for.is_empty(), later) {
            (false, _) => TaskState::Blocked,
            (true, Some(_)) => TaskState::Scheduled,
            (true, None) => TaskState::Queued,
        };
        Standing { state, not_before_ms: later, waits_for, note: None }
    }

    /// Makes a task wait for whatever its state requires: other tasks, its start time or a free slot.
    pub(super) fn await_start(&mut self, now: Now, id: TaskId) {
        let Some(task) = self.db.get(id) else { return };
        match task.state {
            TaskState::Blocked => {
                for dependency in &task.waits_for {
                    self.waiting.add_dependent(dependency.task, id);
                }
            }
            TaskState::Scheduled => {
                let left = task.not_before_ms.unwrap_or(0).saturating_sub(now.wall_ms);
                // The wall clock may have jumped: no delay is longer than what was asked for, including debouncing and snoozing.
                let requested = task.not_before_ms.unwrap_or(0).saturating_sub(task.submitted_ms);
                let left = task.delay_ms().map_or(left, |_| left.min(requested));
                if left == 0 {
                    // The time has passed while no node led.
                    self.db.change(id, |task| task.state = TaskState::Queued);
                }
                self.delay_start(id, now, Duration::from_millis(left));
            }
            TaskState::Queued => self.enqueue(now, id),
            _ => {}
        }
    }

    /// Returns true if a queued task was released by the failure of a dependency that has been retried since, and has not failed
    /// again. A task that has started before, or that was itself retried, is examined only if it is a callback.
    pub(super) fn is_released_by_old_result(&self, task: &Task) -> bool {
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
        let is_repeated = |it: &Task| !it.state.is_final() && it.has_left_success();
        let Some(input) = inputs.into_iter().find(|it| self.db.get(*it).is_some_and(is_repeated)) else {
            return false;
        };
        self.stop_waiting(id);
        self.db.change(id, |task| {
            task.state = TaskState::Blocked;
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
        let standing = self.standing(now, None, &known);
        self.stop_waiting(id);
        self.db.change(id, |task| {
            (task.state, task.waits_for, task.note) = (standing.state, standing.waits_for, standing.note);
            if standing.state.is_final() {
                task.finish(standing.state, now.wall_ms);
            }
        });
        self.await_start(now, id);
    }

    /// Makes a task that was read from the log wait for other tasks again. If one of these has already ended, this is handled
    /// soon.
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

    /// Returns true if the end of some task has yet to be passed on to the tasks that wait for it. As long as this is so, no
    /// finished task may be forgotten, because the waiting tasks still need its result.
    pub(super) fn has_pending_completions(&self) -> bool {
        self.waiting.has_completions() || self.db.has_ended()
    }

    /// Passes the ends of tasks on to the tasks that wait for them, which then start or are cancelled.
    pub(super) fn deliver_completions(&mut self, now: Now) {
        for _ in 0..COMPLETIONS_MAX {
            for (of, end) in self.db.take_ended() {
                self.waiting.completed(of, end);
                if self.db.get(of).is_some_and(|task| task.step_of().is_some()) {
                    self.runs.step_ended(of);
                }
            }
            let Some(completion) = self.waiting.next_completion() else { return };
            self.on_completion(now, completion);
        }
    }

    fn on_completion(&mut self, now: Now, Completion { to, of, end }: Completion) {
        let Some(task) = self.db.get(to).filter(|task| task.state == TaskState::Blocked) else { return };
        let unmet_one = task.waits_for.iter().find(|it| it.task == of && !is_met(**it, end)).copied();
        let start_ms = task.start_ms();
        if let Some(dependency) = unmet_one {
            self.stop_waiting(to);
            self.db.change(to, |task| {
                task.finish(TaskState::Cancelled, now.wall_ms);
                task.note = Some(unmet(dependency, end).into());
            });
            return;
        }
        self.db.change(to, |task| {
            task.waits_for.retain(|dependency| dependency.task != of);
            if task.waits_for.is_empty() {
                let later = start_ms.filter(|ms| *ms > now.wall_ms);
                task.state = if later.is_some() { TaskState::Scheduled } else { TaskState::Queued };
                // The queue timeout counts from the time at which the task could have started.
                task.not_before_ms = Some(later.unwrap_or(now.wall_ms));
            }
        });
        if self.db.get(to).is_some_and(|task| task.state != TaskState::Blocked) {
            self.await_start(now, to);
        }
    }

    /// Makes a task no longer wait for the tasks on which it depends.
    pub(super) fn unblock(&mut self, id: TaskId) {
        let Some(task) = self.db.get(id) else { return };
        for dependency in &task.waits_for {
            self.waiting.remove_dependent(dependency.task, id);
        }
    }

    /// Returns the first lock or limit that is used up; none if all have room.
    pub(super) fn exhausted<'a>(&self, limits: &'a [Limit]) -> Option<&'a Limit> {
        let full = |limit: &&Limit| self.waiting.holders(&limit.key).len() >= limit.max as usize;
        limits.iter().find(full)
    }

    /// Makes an attempt hold the locks and limits of its task. Returns their keys.
    pub(super) fn hold_keys(&mut self, attempt: AttemptId) -> Vec<String> {
        let Some(task) = self.db.get(attempt.task) else { return Vec::new() };
        let limits = task.spec.rules().limits.iter().map(|limit| limit.key.clone());
        let keys: Vec<String> = limits.chain(schedule_lock_key(task)).chain(unique_lock_key(task)).collect();
        for key in &keys {
            self.waiting.hold(key, attempt);
        }
        keys
    }

    /// Releases the locks and limits of an ended attempt, so that tasks that wait for these keys can start.
    pub(super) fn give_back(&mut self, attempt: AttemptId, keys: &[String]) {
        for key in keys {
            self.waiting.release(key, attempt);
            self.runs.release(key);
            self.dispatch_due |= self.queue.give_back(key);
        }
    }

    /// Injects a bug for tests: releases the locks and limits of an attempt that may still run.
    pub(crate) fn unlock_early(&mut self, attempt: AttemptId) {
        if let Some(keys) = self.attempts.get(attempt).map(|open| open.keys.clone()) {
            self.give_back(attempt, &keys);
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

    /// Clears the timer for the queue timeout of a task that has got a slot or waits no longer.
    pub(super) fn clear_queue_deadline(&mut self, id: TaskId) {
        self.waiting.clear_queue_deadline(id);
    }

    /// Ends a task that has waited for a slot longer than its queue timeout allows.
    pub(super) fn end_queue_wait(&mut self, now: Now, id: TaskId) {
        let Some(task) = self.db.get(id).filter(|task| task.state == TaskState::Queued) else { return };
        // The scan of unavailable nodes has the same deadline, so both must lead to the same outcome.
        if let Some((reason, _)) = self.unavailability(now, task) {
            return self.end_waiting(now, id, TaskState::Failed, &reason);
        }
        let timeout = Duration::from_millis(task.spec.rules().queue_timeout_ms.unwrap_or(0));
        let reason = if self.db.settings().paused().is_some() {
            "the cluster is paused, and the task could not start"
        } else if self.db.settings().kind_pause(&task.spec.kind).is_some() {
            "the kind is paused, and the task could not start"
        } else if task.run.is_some() {
            "the run could not start"
        } else {
            "no slot became available"
        };
        let note = format!("queue timeout exceeded: {reason} within {timeout:?}");
        self.stop_waiting(id);
        self.db.change(id, |task| {
            task.finish(TaskState::TimedOut, now.wall_ms);
            task.note = Some(note.into());
        });
    }
}

fn is_met(dependency: Dependency, end: Option<TaskState>) -> bool {
    match end {
        Some(end) => dependency.on.is_met_by(end),
        // The task has ended and is forgotten, so that its result is not known.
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
