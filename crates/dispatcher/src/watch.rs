//! Calls that wait for tasks to change.

use std::collections::{BTreeMap, BTreeSet};

use clock::Instant;
use proto::TaskId;
use task_store::{Account, Database, Shares};

/// [Shared](Shares) limit on the calls that wait for changes of tasks at the same time.
pub(crate) const WATCHERS_MAX: usize = 10_000;

/// Number of tasks for which one call may wait.
pub(crate) const WATCHED_MAX: usize = 10_000;

/// [Shared](Shares) limit on the tasks for which calls wait.
const WATCHED_IN_ALL_MAX: usize = 500_000;

#[derive(Debug)]
struct Watcher<R> {
    /// The tasks to wait for, each with the newest revision that the caller has seen.
    tasks: Vec<(TaskId, u64)>,
    account: Account,
    until: Instant,
    reply: R,
}

/// Calls that wait until one of their tasks changes. `R` is the reply handle of a call.
#[derive(Debug)]
#[derive_where::derive_where(Default)]
pub(crate) struct Watchers<R> {
    next: u64,
    calls: Shares,
    watched: Shares,
    all: BTreeMap<u64, Watcher<R>>,
    /// For each task, the calls that wait for it, with the revision that each caller has seen.
    by_task: BTreeMap<TaskId, BTreeMap<u64, u64>>,
    by_time: BTreeSet<(Instant, u64)>,
}

impl<R> Watchers<R> {
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Returns true if another call that waits for these tasks would exceed the limits.
    pub(crate) fn is_full(&self, db: &Database, tasks: &[(TaskId, u64)]) -> bool {
        let account = account(db, tasks);
        !self.calls.admits(account, 1, WATCHERS_MAX)
            || !self.watched.admits(account, tasks.len(), WATCHED_IN_ALL_MAX)
    }

    pub(crate) fn insert(&mut self, db: &Database, tasks: Vec<(TaskId, u64)>, until: Instant, reply: R) {
        let number = self.next;
        self.next += 1;
        let account = account(db, &tasks);
        self.calls.add(account, 1);
        self.watched.add(account, tasks.len());
        for (id, known) in &tasks {
            let least = self.by_task.entry(*id).or_default().entry(number).or_insert(*known);
            *least = (*least).min(*known);
        }
        self.by_time.insert((until, number));
        self.all.insert(number, Watcher { tasks, account, until, reply });
    }

    /// Removes and returns the calls for which one of the tasks has changed.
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

    /// Removes and returns the calls whose timeouts have expired.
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
        self.calls.remove(watcher.account, 1);
        self.watched.remove(watcher.account, watcher.tasks.len());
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

/// Returns the account of a call, which is that of its first retained task.
fn account(db: &Database, tasks: &[(TaskId, u64)]) -> Account {
    tasks.iter().find_map(|(id, _)| db.get(*id)).map(Account::of).unwrap_or_default()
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
        let db = Database::default(); // Removed tasks count as a change.
        watchers.insert(&db, vec![(a, 1), (b, 1)], now + Duration::from_secs(1), "both");
        watchers.insert(&db, vec![(b, 1)], now + Duration::from_secs(2), "b");
        watchers.insert(&db, vec![(a, 1)], now + Duration::from_secs(3), "a");
        let names = |woken: Vec<(Vec<(TaskId, u64)>, &'static str)>| {
            woken.into_iter().map(|(_, name)| name).collect::<Vec<_>>()
        };
        assert_eq!(names(watchers.wake(&db, [b, b].into_iter())), ["both", "b"]);
        assert_eq!(names(watchers.wake(&db, [b].into_iter())), Vec::<&str>::new());
        assert!(watchers.expire(now + Duration::from_secs(2)).is_empty());
        assert_eq!(names(watchers.expire(now + Duration::from_secs(3))), ["a"]);
        assert!(watchers.by_task.is_empty() && watchers.by_time.is_empty());
        assert_eq!((watchers.calls.total(), watchers.watched.total()), (0, 0));
    }

    #[test]
    fn the_watchers_of_one_kind_leave_room_for_others() {
        let (mut db, mut watchers) = (Database::default(), Watchers::default());
        let [busy, light] = [(1, "busy"), (2, "light")].map(|(id, kind)| {
            let id = TaskId::from_u128(id);
            db.insert(task_store::Task::new(id, proto::task::TaskSpec::new(kind, Vec::new()), None, 1));
            [(id, 1)]
        });
        while !watchers.is_full(&db, &busy) {
            watchers.insert(&db, busy.to_vec(), Instant::default(), ());
        }
        assert_eq!((watchers.all.len(), watchers.is_full(&db, &light)), (WATCHERS_MAX, false));
    }
}
