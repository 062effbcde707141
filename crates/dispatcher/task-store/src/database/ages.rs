//! The ages of the tasks that are ready to start, and of the worker tasks that wait for a retry, by kind.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use proto::task::TaskState;

use super::Database;
use crate::record::Task;

/// For each kind, the number of tasks by the time at which they were first due, or last retried manually.
#[derive(Debug, Default)]
pub(super) struct Ages(BTreeMap<String, BTreeMap<u64, u32>>);

impl Ages {
    /// Returns the time under which a task is indexed, in Unix milliseconds, or `None` if it is not indexed.
    pub(super) fn key(task: &Task) -> Option<u64> {
        if !task.is_for_worker() {
            return (task.state() == TaskState::Queued && task.run.is_none()).then(|| task.idle_since_ms());
        }
        let is_queued = matches!(task.state(), TaskState::Queued | TaskState::Retrying);
        is_queued.then(|| task.first_due_ms().max(task.retried_ms))
    }

    /// Moves a task from one [`key`](Self::key) to another.
    pub(super) fn moved(&mut self, kind: &str, from: Option<u64>, to: Option<u64>) {
        if from == to {
            return;
        }
        let times = match self.0.get_mut(kind) {
            Some(times) => times,
            None => self.0.entry(kind.to_owned()).or_default(),
        };
        if let Some(Entry::Occupied(mut count)) = from.map(|ms| times.entry(ms)) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        if let Some(ms) = to {
            *times.entry(ms).or_default() += 1;
        }
        if times.is_empty() {
            self.0.remove(kind);
        }
    }
}

impl Task {
    /// Returns the time from which the next attempt of a waiting task is due, in Unix milliseconds.
    pub fn idle_since_ms(&self) -> u64 {
        self.waits_since_ms().max(self.attempts.last().and_then(|attempt| attempt.ended_ms).unwrap_or(0))
    }
}

impl Database {
    /// Returns each kind that has waiting tasks, with its [`oldest_queued_ms`](Self::oldest_queued_ms).
    pub fn backlogs(&self) -> impl Iterator<Item = (&str, u64)> {
        self.ages.0.iter().filter_map(|(kind, times)| Some((kind.as_str(), *times.keys().next()?)))
    }

    /// Returns the time at which the oldest waiting task of a kind was first due, in Unix milliseconds.
    pub fn oldest_queued_ms(&self, kind: &str) -> Option<u64> {
        self.ages.0.get(kind)?.keys().next().copied()
    }
}
