//! The delays and dependencies that tasks wait for, and the timers of the term.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use clock::Instant;
use proto::task::TaskState;
use proto::{AttemptId, TaskId};

/// The action of a timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// The task's delay is over, so it can be queued, or the time of a gate has passed.
    Due(TaskId),
    /// The task has waited for as long as its queue timeout allows.
    QueueDeadline(TaskId),
    /// The attempt has exceeded its run timeout.
    Overdue(AttemptId),
    /// The run has exceeded its timeout.
    RunTimeout(TaskId),
    /// The deadline of a drain has passed, so attempts that still run on the node are terminated. The number is the key of the
    /// node's record.
    Drained(u128),
}

/// An event for the waiting task `to`: its dependency `of` has finished.
#[derive(Clone, Copy, Debug)]
pub struct Completion {
    /// The waiting task.
    pub to: TaskId,
    /// The finished task.
    pub of: TaskId,
    /// Final state of the finished task; `None` if it has been purged.
    pub end: Option<TaskState>,
}

/// The delays and dependencies that tasks wait for, and all timers.
#[derive(Debug, Default)]
pub struct Waiting {
    /// Times at which the delays of scheduled and retrying tasks expire.
    delayed: BTreeMap<TaskId, Instant>,
    /// Times at which waiting tasks reach their queue timeouts.
    queue_deadlines: BTreeMap<TaskId, Instant>,
    /// Tasks that no node seems able to run, with the time of the next check.
    unplaceable: BTreeMap<TaskId, Instant>,
    /// For each task on which others depend, the tasks that wait for it.
    dependents: BTreeMap<TaskId, BTreeSet<TaskId>>,
    /// Completions that have yet to be delivered to the dependent tasks.
    completions: VecDeque<Completion>,
    /// Deadlines after which attempts on drained nodes are terminated, by the keys of the nodes' records.
    drain_deadlines: BTreeMap<u128, Instant>,
    timers: BTreeSet<(Instant, Timer)>,
}

impl Waiting {
    /// Makes a task wait until the given time.
    pub fn delay(&mut self, task: TaskId, at: Instant) {
        self.delayed.insert(task, at);
        self.timers.insert((at, Timer::Due(task)));
    }

    /// Cancels the delay of a task. Returns false if the task was not delayed.
    pub fn end_delay(&mut self, task: TaskId) -> bool {
        let Some(at) = self.delayed.remove(&task) else { return false };
        self.timers.remove(&(at, Timer::Due(task)));
        true
    }

    /// Returns the end of a task's delay or backoff.
    pub fn delayed_until(&self, task: TaskId) -> Option<Instant> {
        self.delayed.get(&task).copied()
    }

    /// Returns the tasks that have a delay or a backoff, in the order in which these end.
    pub fn delayed(&self) -> impl Iterator<Item = TaskId> {
        self.timers
            .iter()
            .filter_map(|(_, timer)| if let Timer::Due(task) = timer { Some(*task) } else { None })
    }

    /// Sets the time at which a waiting task reaches its queue timeout.
    pub fn set_queue_deadline(&mut self, task: TaskId, at: Instant) {
        self.clear_queue_deadline(task);
        self.queue_deadlines.insert(task, at);
        self.timers.insert((at, Timer::QueueDeadline(task)));
    }

    /// Removes the queue timeout of a task.
    pub fn clear_queue_deadline(&mut self, task: TaskId) {
        if let Some(at) = self.queue_deadlines.remove(&task) {
            self.timers.remove(&(at, Timer::QueueDeadline(task)));
        }
    }

    /// Sets the time at which to check again whether any node can run the task.
    pub fn recheck_placement(&mut self, task: TaskId, at: Instant) {
        self.unplaceable.insert(task, at);
    }

    /// Returns up to `max` tasks for which it is time to check whether any node can run them.
    pub fn take_unplaceable(&mut self, now: Instant, max: usize) -> Vec<TaskId> {
        let due = self.unplaceable.iter().filter(|(_, at)| **at <= now).map(|(task, _)| *task);
        let due: Vec<_> = due.take(max).collect();
        for task in &due {
            self.unplaceable.remove(task);
        }
        due
    }

    /// Makes the task `dependent` wait until `task` has finished.
    pub fn add_dependent(&mut self, task: TaskId, dependent: TaskId) {
        self.dependents.entry(task).or_default().insert(dependent);
    }

    /// Undoes [`add_dependent`](Self::add_dependent).
    pub fn remove_dependent(&mut self, task: TaskId, dependent: TaskId) {
        if let Some(waiting) = self.dependents.get_mut(&task) {
            waiting.remove(&dependent);
            if waiting.is_empty() {
                self.dependents.remove(&task);
            }
        }
    }

    /// Returns the tasks that wait until `task` has finished.
    pub fn dependents(&self, task: TaskId) -> impl Iterator<Item = TaskId> {
        self.dependents.get(&task).into_iter().flatten().copied()
    }

    /// Queues a completion for each dependent of a finished task.
    pub fn completed(&mut self, of: TaskId, end: TaskState) {
        let dependents = self.dependents.remove(&of).unwrap_or_default();
        self.completions.extend(dependents.into_iter().map(|to| Completion { to, of, end: Some(end) }));
    }

    /// Queues a completion.
    pub fn push_completion(&mut self, completion: Completion) {
        self.completions.push_back(completion);
    }

    /// Removes and returns the oldest completion.
    pub fn next_completion(&mut self) -> Option<Completion> {
        self.completions.pop_front()
    }

    /// Returns true if a completion is queued.
    pub fn has_completions(&self) -> bool {
        !self.completions.is_empty()
    }

    /// Sets the time at which attempts on a drained node are terminated; none clears it. `key` is the key of the node's record.
    pub fn set_drain_deadline(&mut self, key: u128, at: Option<Instant>) {
        if let Some(before) = self.drain_deadlines.remove(&key) {
            self.timers.remove(&(before, Timer::Drained(key)));
        }
        if let Some(at) = at {
            self.drain_deadlines.insert(key, at);
            self.timers.insert((at, Timer::Drained(key)));
        }
    }

    /// Adds a timer.
    pub fn set_timer(&mut self, at: Instant, timer: Timer) {
        self.timers.insert((at, timer));
    }

    /// Removes a timer.
    pub fn clear_timer(&mut self, at: Instant, timer: Timer) {
        self.timers.remove(&(at, timer));
    }

    /// Returns true if at least one timer has expired.
    pub fn is_due(&self, now: Instant) -> bool {
        self.timers.first().is_some_and(|(at, _)| *at <= now)
    }

    /// Removes and returns the next expired timer.
    pub fn next_due(&mut self, now: Instant) -> Option<Timer> {
        if !self.is_due(now) {
            return None;
        }
        let (_, timer) = self.timers.pop_first()?;
        match timer {
            Timer::Due(task) => _ = self.delayed.remove(&task),
            Timer::QueueDeadline(task) => _ = self.queue_deadlines.remove(&task),
            Timer::Drained(key) => _ = self.drain_deadlines.remove(&key),
            Timer::Overdue(_) | Timer::RunTimeout(_) => {}
        }
        Some(timer)
    }

    /// Returns the number of timers.
    #[cfg(any(test, feature = "testing"))]
    pub fn timers(&self) -> usize {
        self.timers.len()
    }
}
