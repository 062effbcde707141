//! Calls that wait for tasks to change.

use std::collections::{BTreeMap, BTreeSet};

use clock::Instant;
use proto::TaskId;
use task_store::Database;

/// Number of calls that may wait for changes of tasks at the same time.
pub(crate) const WATCHERS_MAX: usize = 10_000;

/// Number of tasks for which one call may wait.
pub(crate) const WATCHED_MAX: usize = 10_000;

/// Number of tasks for which all calls together may wait.
const WATCHED_IN_ALL_MAX: usize = 500_000;

#[derive(Debug)]
struct Watcher<R> {
    /// The tasks to wait for, each with the newest revision that the caller has seen.
    tasks: Vec<(TaskId, u64)>,
    until: Instant,
    reply: R,
}

/// Calls that wait until one of their tasks changes. `R` is what is needed to answer a call.
#[derive(Debug)]
pub(crate) struct Watchers<R> {
    next: u64,
    watched: usize,
    all: BTreeMap<u64, Watcher<R>>,
    /// For each task, the calls that wait for it, with the revision that each caller has seen.
    by_task: BTreeMap<TaskId, BTreeMap<u64, u64>>,
    by_time: BTreeSet<(Instant, u64)>,
}

impl<R> Default for Watchers<R> {
    fn default() -> Self {
        Self { next: 0, watched: 0, all: BTreeMap::new(), by_task: BTreeMap::new(), by_time: BTreeSet::new() }
    }
}

impl<R> Watchers<R> {
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Returns true if another call that waits for this number of tasks would exceed the limits.
    pub(crate) fn is_full(&self, tasks: usize) -> bool {
        self.all.len() >= WATCHERS_MAX || self.watched + tasks > WATCHED_IN_ALL_MAX
    }

    pub(crate) fn insert(&mut self, tasks: Vec<(TaskId, u64)>, until: Instant, reply: R) {
        let number = self.next;
        self.next += 1;
        self.watched += tasks.len();
        for (id, known) in &tasks {
            let least = self.by_task.entry(*id).or_default().entry(number).or_insert(*known);
            *least = (*least).min(*known);
        }
        self.by_time.insert((until, number));
        self.all.insert(number, Watcher { tasks, until, reply });
    }

    /// Removes and returns the calls that can be answered because one of their tasks has changed.
    pub(crate) fn wake(
        &mut self,
        db: &Database,
        changed: impl Iterator<Item = TaskId>,
    ) -> Vec<(Vec<(TaskId, u64)>, R)> {
        if self.all.is_empty() {
            return Vec::new();
        }
        let mut woken = BTreeSet::new();
        for id in changed {
            let waiting = self.by_task.get(&id).into_iter().flatten();
            woken.extend(waiting.filter(|(_, known)| db.has_changed(id, **known)).map(|(number, _)| *number));
        }
        woken.into_iter().filter_map(|number| self.take(number)).collect()
    }

    /// Removes and returns the calls that have waited for as long as they wanted.
    pub(crate) fn expire(&mut self, now: Instant) -> Vec<(Vec<(TaskId, u64)>, R)> {
        let mut expired = Vec::new();
        while let Some(&(until, number)) = self.by_time.first()
            && until <= now
        {
            expired.extend(self.take(number));
        }
        expired
    }

    fn take(&mut self, number: u64) -> Option<(Vec<(TaskId, u64)>, R)> {
        let watcher = self.all.remove(&number)?;
        self.by_time.remove(&(watcher.until, number));
        self.watched -= watcher.tasks.len();
        for (id, _) in &watcher.tasks {
            if let Some(numbers) = self.by_task.get_mut(id) {
                numbers.remove(&number);
                if numbers.is_empty() {
                    self.by_task.remove(id);
                }
            }
        }
        Some((watcher.tasks, watcher.reply))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn watchers_are_woken_once_and_leave_nothing() {
        let (a, b) = (TaskId::from_u128(1), TaskId::from_u128(2));
        let now = Instant::default();
        let mut watchers = Watchers::default();
        let db = Database::default(); // That the tasks are gone is news.
        watchers.insert(vec![(a, 1), (b, 1)], now + Duration::from_secs(1), "both");
        watchers.insert(vec![(b, 1)], now + Duration::from_secs(2), "b");
        watchers.insert(vec![(a, 1)], now + Duration::from_secs(3), "a");
        let names = |woken: Vec<(Vec<(TaskId, u64)>, &'static str)>| {
            woken.into_iter().map(|(_, name)| name).collect::<Vec<_>>()
        };
        assert_eq!(names(watchers.wake(&db, [b, b].into_iter())), ["both", "b"]);
        assert_eq!(names(watchers.wake(&db, [b].into_iter())), Vec::<&str>::new());
        assert!(watchers.expire(now + Duration::from_secs(2)).is_empty());
        assert_eq!(names(watchers.expire(now + Duration::from_secs(3))), ["a"]);
        assert!(watchers.by_task.is_empty() && watchers.by_time.is_empty() && watchers.watched == 0);
    }
}
