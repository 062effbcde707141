//! Retention: when finished tasks and idempotency keys are purged. Failures, the newest runs of schedules and tasks with a
//! [hold](super::holds) are retained longer than others. The ID and final state of a purged task [remain](super::purged).
//!
//! An idempotency key is taken until its task has finished, and for [`Retention::idempotency_age`] after that, whether or not the
//! task is retained. The key is then free for a new task, even if the old task is still retained.

use coord::log::BodyRef;
use proto::api::{ApiError, ApiErrorKind};
use proto::task::{TaskSpec, TaskState};
use proto::{TaskId, millis, webhook};

use super::Database;
use super::finished::End;
use super::holds::{Hold, Step};
use crate::record::{self, Account, Fingerprint, Key, Owner, Task, key_key};
use crate::retention::Retention;
use crate::shares::EvictionQueue;

/// Approximate bytes that the record of an idempotency key occupies in the log besides the key's text.
const KEY_BYTES: u64 = 169;

/// The idempotency keys of purged tasks, by the time at which their tasks finished. Each queue is limited to
/// [`Retention::idempotency_count`], so that no other caller can make a webhook accept a replayed delivery.
#[derive(Debug, Default)]
pub(super) struct KeyQueues {
    deliveries: EvictionQueue<(u64, u128)>,
    others: EvictionQueue<(u64, u128)>,
}

impl KeyQueues {
    const fn of(&mut self, kept: &Key) -> &mut EvictionQueue<(u64, u128)> {
        if kept.is_delivery { &mut self.deliveries } else { &mut self.others }
    }

    /// Returns a key that has expired or exceeds its limit.
    fn surplus(&self, count_max: usize, before_ms: u64) -> Option<(u64, u128)> {
        [&self.deliveries, &self.others].into_iter().find_map(|queue| queue.surplus(count_max, before_ms))
    }
}

impl Database {
    /// Returns the task that a new submission with this idempotency key would repeat, with its state. None if the key is free.
    pub fn by_key(&self, key: &str, retention: &Retention) -> Option<(TaskId, TaskState)> {
        let free_before = self.wall_ms.saturating_sub(millis(retention.idempotency_age));
        let taken = |ended: Option<u64>| ended.is_none_or(|at| at >= free_before);
        let task = self.keys.get(key).and_then(|id| self.tasks.get(id.as_u128()));
        if let Some(task) = task.filter(|task| taken(task.finished_ms)) {
            return Some((task.id, task.state()));
        }
        let kept = self.kept_keys.get(&self.log_key_of(key)).filter(|kept| taken(Some(kept.finished_ms)))?;
        Some((kept.task, kept.state))
    }

    /// Returns whether a submitted task differs from the task `id`. None if that is unknown, or if that task has no idempotency key.
    pub fn differs(&self, id: TaskId, submitted: Fingerprint) -> Option<bool> {
        let (stored, state) = match self.get(id) {
            Some(task) => {
                (task.spec.idempotency_key.is_some().then(|| Fingerprint::of_stored(task)), task.state())
            }
            None => self.key_of(id).map(|kept| (kept.spec, kept.state))?,
        };
        stored?.differs_from(submitted, state)
    }

    /// Returns true if the task `id` and `spec` have different known owners. A purged task's owner is known while its key is retained.
    pub fn has_other_owner(&self, id: TaskId, spec: &TaskSpec) -> bool {
        match self.get(id) {
            Some(task) => {
                task.spec.owner.as_ref().zip(spec.owner.as_ref()).is_some_and(|(old, new)| old != new)
            }
            None => {
                self.key_of(id).and_then(|kept| kept.spec).is_some_and(|stored| stored.has_other_owner(spec))
            }
        }
    }

    /// Returns the state of a task: from its record, or else the final state that remains after its purge. None if the task never
    /// existed, or if its final state has expired as well. A final state does not expire while a retained task that has not
    /// succeeded names the task as a prerequisite.
    pub fn state_of(&self, id: TaskId) -> Option<TaskState> {
        let purged = || self.purged.get(id).or_else(|| self.key_of(id).map(|kept| kept.state));
        self.get(id).map(|task| task.state()).or_else(purged)
    }

    fn key_of(&self, purged: TaskId) -> Option<&Key> {
        self.kept_keys.get(self.kept_by_task.get(purged.as_u128())?)
    }

    /// Records the final states of a new task's prerequisites that remain only in the record of an idempotency key, because the
    /// key may expire before the task.
    pub(super) fn record_prerequisites(&mut self, task: &Task) {
        for id in task.spec.rules().after.iter().map(|dependency| dependency.task) {
            if let Some(&Key { state, finished_ms, account, .. }) = self.key_of(id)
                && self.purged.get(id).is_none()
            {
                self.purged.add(id, account, state, finished_ms);
            }
        }
    }

    /// Returns true if no task may have this ID, because the log uses it as the key of another kind of record.
    pub fn is_reserved(&self, id: TaskId) -> bool {
        let key = id.as_u128();
        key == record::META_KEY
            || record::final_states_page(key).is_some()
            || record::part_number(key).is_some()
            || self.schedules.contains_key(&key)
            || self.kept_keys.contains_key(&key)
            || self.settings.has_key(key)
    }

    /// Checks that a setting or a schedule can be stored under a key, which a submitter can choose as an ID.
    ///
    /// # Errors
    /// A task has this ID.
    pub fn check_storage_key(&self, key: u128) -> Result<(), ApiError> {
        let Some(id) = self.get(TaskId::from_u128(key)).map(Task::id) else { return Ok(()) };
        let message = format!(
            "the storage key for this name conflicts with the ID of task {id}; use another name, or cancel \
             the task and wait until it is purged"
        );
        Err(ApiError::new(ApiErrorKind::Invalid, message))
    }

    /// Sets whether the final states of purged tasks are written to the log, which requires level 3.
    pub fn store_final_states(&mut self, store: bool) {
        self.purged.set_durable(store);
    }

    /// Returns the number of tasks that count against [`Retention::count`].
    pub const fn retained_tasks_len(&self) -> usize {
        self.finished.others_len()
    }

    /// Returns the number of tasks that count against [`Retention::failed_count`].
    pub const fn retained_failures_len(&self) -> usize {
        self.finished.failures_len()
    }

    /// Returns the number of keys that count against [`Retention::idempotency_count`]: those of deliveries
    /// or the others, whichever are more.
    pub fn retained_keys_len(&self) -> usize {
        self.kept_by_end.deliveries.weight().max(self.kept_by_end.others.weight()) as usize
    }

    /// Returns the number of final states that count against [`Retention::state_count`].
    pub const fn retained_states_len(&self) -> usize {
        self.purged.counted_len()
    }

    /// Returns the number of bytes that finished tasks occupy in the log, including large payloads.
    pub fn finished_bytes(&self) -> u64 {
        self.finished.bytes()
    }

    /// Purges expired tasks, final states and idempotency keys, at most `limit` of each. Returns the purged tasks. A task with an
    /// attempt that may still run is retained, because the next leader needs the record of that attempt.
    pub fn expire(&mut self, retention: &Retention, now_ms: u64, limit: usize) -> Vec<Task> {
        let before_ms = now_ms.saturating_sub(millis(retention.age));
        // A finish time in the future comes from an incorrect clock.
        let fresh = now_ms.saturating_sub(self.term.fresh_ms) + 1..=now_ms;
        let schedules = &self.schedule_names;
        self.finished.settle(retention, now_ms, |name| schedules.contains_key(name), limit);
        self.review_pending(limit);
        let mut purged = Vec::new();
        let mut skipped = Vec::new();
        for _ in 0..limit {
            let surplus = self.finished.surplus(retention, before_ms, &fresh);
            let excess = self.finished.excess(retention, surplus.is_none());
            let step = match (excess, surplus) {
                (Some(end), _) => self.evict(end),
                (None, None) => break,
                (None, Some(end)) => {
                    let Some(task) = self.get(end.1).filter(|task| purgeable(task).is_some()) else {
                        self.finished.skip(end);
                        skipped.push(end);
                        continue;
                    };
                    self.hold_on(task, now_ms).map_or(Step::Purge(end), |hold| Step::Hold(end, hold))
                }
            };
            // Related tasks share an account: a task joins its owner's, and an owner joins that of the task whose eviction it blocks.
            if let Step::Hold(end, Hold::With(owner)) = step
                && let Some(related) = excess.or_else(|| self.get(owner).and_then(purgeable))
            {
                self.finished.charge_with(end, related);
            }
            match step {
                Step::Purge(end) if self.get(end.1).is_some_and(Task::has_leftover_setup) => {
                    self.finished.hold(end, Hold::Leftover)
                }
                Step::Purge(end) if self.awaits_archive(end.1) => self.finished.hold(end, Hold::Archive),
                Step::Purge(end) if self.has_archive_grace(end.1) || self.is_unwritten_result(end.1) => break,
                Step::Purge(end) => purged.extend(self.purge(end, retention, now_ms)),
                Step::Hold(end, hold) => self.finished.hold(end, hold),
            }
        }
        skipped.into_iter().for_each(|end| self.finished.pass_on(end));
        self.save_gap();
        self.purged.expire(retention.state_count, now_ms.saturating_sub(millis(retention.state_age)), limit);
        self.expire_aliases(retention, now_ms, limit);
        self.save_horizon();
        let key_before_ms = now_ms.saturating_sub(millis(retention.idempotency_age));
        for _ in 0..limit {
            let Some((_, key)) = self.kept_by_end.surplus(retention.idempotency_count, key_before_ms) else {
                break;
            };
            self.free_key(key);
        }
        purged
    }

    pub(super) fn awaits_archive(&mut self, id: TaskId) -> bool {
        let held = self.finished.unarchived_bytes();
        self.unarchived
            .as_mut()
            .zip(self.tasks.get(id.as_u128()))
            .is_some_and(|(it, task)| it.holds(task, held))
    }

    /// Replaces the record of a finished task with its final state and its idempotency key, unless these have expired.
    pub(super) fn purge(&mut self, (at, id): End, retention: &Retention, now_ms: u64) -> Option<Task> {
        let task = self.bury(id)?;
        self.summarize(&task);
        self.mark_purged_stream(&task);
        self.unarchived.iter_mut().for_each(|backlog| backlog.purged(&task, at));
        let account = Account::of(&task);
        let is_within = |age| at >= now_ms.saturating_sub(millis(age));
        // An older state of this ID, which a failed leader may have left, must always be replaced.
        if is_within(retention.state_age) || self.purged.is_needed(id) || self.purged.get(id).is_some() {
            self.purged.add(id, account, task.state(), at);
        } else {
            self.purged.discarded_ms = self.purged.discarded_ms.max(at);
        }
        if let Some(key) = &task.spec.idempotency_key
            && self.keys.get(key) == Some(&id)
        {
            self.keys.remove(key);
            if is_within(retention.idempotency_age) && retention.idempotency_count > 0 {
                let (key, revision) = (key.clone(), self.revision_first);
                let spec = Some(Fingerprint::of_stored(&task));
                let webhook = task.spec.owner.as_deref().filter(|_| webhook::has_started(&task.spec));
                self.keep_key(Key {
                    key,
                    task: id,
                    state: task.state(),
                    finished_ms: at,
                    revision,
                    spec,
                    // A busy webhook must not evict the keys of the others.
                    account: webhook.map_or(account, Account::named),
                    is_delivery: webhook.is_some(),
                });
            }
        }
        Some(*task)
    }

    /// Deletes the record and the entries of a finished task.
    pub(super) fn bury(&mut self, id: TaskId) -> Option<Box<Task>> {
        let task = self.take_out(id)?;
        self.finished.release(id);
        self.dirty.remove(&id);
        self.entries.remove_all(Owner::Task(id));
        self.buried.push((id, task.revision + 1));
        self.revision_first = self.revision_first.max(task.revision + 2);
        Some(task)
    }

    /// Returns the log key under which the idempotency key of a purged task is stored, if it is.
    pub(super) fn log_key_of(&self, idempotency_key: &str) -> u128 {
        let usual = key_key(idempotency_key);
        // Release 0.6 does not find a displaced record, and may have written a newer one.
        let displaced = self.displaced_keys.get(&usual).filter(|_| !self.kept_keys.contains_key(&usual));
        displaced.copied().unwrap_or(usual)
    }

    /// Stores the idempotency key of a task that is being purged, so that a repeated submission is still recognized.
    fn keep_key(&mut self, kept: Key) {
        self.free_key(self.log_key_of(&kept.key));
        // Submitters choose their IDs, so a task may have the record's usual key.
        let mut key = key_key(&kept.key);
        while self.tasks.get(key).is_some() || self.is_reserved(TaskId::from_u128(key)) {
            key = record::next_key(key);
        }
        let kept = Key { revision: kept.revision.max(self.revision_first), ..kept };
        self.keys_dirty.insert(key);
        self.load_key(key, kept);
    }

    /// Adds the idempotency key of a purged task to the indices.
    pub(super) fn load_key(&mut self, key: u128, kept: Key) {
        self.kept_by_end.of(&kept).insert(kept.account, (kept.finished_ms, key), 1);
        self.kept_by_task.insert(kept.task.as_u128(), key);
        self.kept_bytes += KEY_BYTES + kept.key.len() as u64;
        let usual = key_key(&kept.key);
        if key != usual {
            self.displaced_keys.insert(usual, key);
        }
        self.kept_keys.insert(key, kept);
    }

    /// Removes the idempotency key of a purged task from the indices, but not from the log.
    pub(super) fn unload_key(&mut self, key: u128) -> Option<Key> {
        let kept = self.kept_keys.remove(&key)?;
        self.kept_by_end.of(&kept).remove(kept.account, (kept.finished_ms, key), 1);
        if self.kept_by_task.get(kept.task.as_u128()) == Some(&key) {
            self.kept_by_task.remove(kept.task.as_u128());
        }
        if !self.displaced_keys.is_empty() {
            let usual = key_key(&kept.key);
            if self.displaced_keys.get(&usual) == Some(&key) {
                self.displaced_keys.remove(&usual);
            }
        }
        self.kept_bytes -= KEY_BYTES + kept.key.len() as u64;
        Some(kept)
    }

    /// Deletes the idempotency key of a purged task, so that it can be used again.
    pub(super) fn free_key(&mut self, key: u128) {
        let Some(kept) = self.unload_key(key) else { return };
        self.keys_dirty.remove(&key);
        self.keys_buried.push((key, kept.revision + 1));
        self.revision_first = self.revision_first.max(kept.revision + 2);
    }

    /// Sets the number of bytes that a finished task's record occupies in the log.
    pub(super) fn weigh(&mut self, id: TaskId, bytes: u64) {
        let Some(task) = self.tasks.get(id.as_u128()) else { return };
        let Some(at) = task.finished_ms else { return };
        let bytes =
            bytes + task.bodies().map(BodyRef::bytes).sum::<u64>() + self.entries.bytes(Owner::Task(id));
        self.unarchived.iter_mut().for_each(|backlog| backlog.weigh(task, bytes));
        self.finished.weigh((at, id), bytes);
    }
}

/// Returns the task's key among the finished tasks, or `None` if it is unfinished or one of its attempts may still run.
pub(super) fn purgeable(task: &Task) -> Option<End> {
    let over = task.attempts.iter().all(|attempt| attempt.end.is_some());
    task.finished_ms.filter(|_| over).map(|at| (at, task.id))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proto::ScheduleId;
    use proto::schedule::{Origin, ScheduleName, ScheduleSpec};

    use super::super::tests::{replayed, task};
    use super::*;
    use crate::record::{Schedule, schedule_key};

    const HOUR_MS: u64 = 3_600_000;

    fn keyed(db: &mut Database, id: u128, key: &str, ended_ms: u64) {
        let mut task = task(id, TaskState::Succeeded, Some(ended_ms));
        task.spec.idempotency_key = Some(key.to_owned());
        db.insert(task);
    }

    fn hours(tasks: u64, keys: u64) -> Retention {
        let hour = |count| Duration::from_secs(3_600 * count);
        Retention { age: hour(tasks), idempotency_age: hour(keys), ..Retention::default() }
    }

    #[test]
    fn finished_tasks_are_bounded_by_their_bytes() {
        let mut db = Database::default();
        for n in 1..=100 {
            let mut task = task(n, TaskState::Succeeded, Some(n as u64));
            task.spec.payload = vec![7; 1_000];
            db.insert(task);
        }
        let running = task(1_000, TaskState::Queued, None);
        db.insert(running);
        let written: usize =
            db.take_changes().iter().filter_map(|change| change.body.as_ref()).map(|b| b.len()).sum();
        let weight = db.finished_bytes();
        assert!(weight > 100_000 && weight < written as u64, "{weight} of {written}");
        assert_eq!(
            replayed(&mut many_again(&db)).finished_bytes(),
            weight,
            "and so it is for the next leader"
        );
        let retention = Retention { bytes: weight / 2, ..hours(u64::MAX >> 20, 1) };
        db.expire(&retention, 0, usize::MAX);
        assert!(db.finished_bytes() <= weight / 2 && db.finished_bytes() > weight / 2 - 1_200);
        assert_eq!(db.iter().filter(|task| task.state.is_final()).count(), 50, "the oldest go");
        assert_eq!(db.open_len(), 1);
    }

    /// Returns a database with copies of all tasks, marked as unwritten.
    fn many_again(db: &Database) -> Database {
        let mut again = Database::default();
        for task in db.iter() {
            again.insert(task.clone());
        }
        again
    }

    fn left(db: &Database) -> Vec<u128> {
        db.iter().map(|task| task.id.as_u128()).collect()
    }

    #[test]
    fn failures_outlive_successes_and_no_limit_forgets_them_earlier_than_before() {
        let mut db = Database::default();
        let ends = [TaskState::Failed, TaskState::Dead, TaskState::Lost, TaskState::TimedOut];
        for (n, state) in (1..).zip(ends.into_iter().chain([TaskState::Cancelled])) {
            db.insert(task(n, state, Some(n as u64)));
        }
        (6..=30).for_each(|n| db.insert(task(n, TaskState::Succeeded, Some(n as u64))));
        let rule = Retention { count: 3, failed_age: Duration::from_millis(38), ..hours(1, 1) };
        db.expire(&rule, 30, usize::MAX);
        assert_eq!(left(&db), [1, 2, 3, 4, 28, 29, 30]);
        // The next leader derives the groups from the tasks' records.
        let mut db = replayed(&mut db);
        db.expire(&rule, 40, usize::MAX);
        assert_eq!(left(&db), [2, 3, 4, 28, 29, 30], "one is too old, and the others are as many as may be");
        db.expire(&Retention { failed_count: 2, ..rule }, 40, usize::MAX);
        assert_eq!(left(&db), [3, 4, 28, 29, 30]);
        // A retried task is unfinished again, and may succeed.
        db.change(TaskId::from_u128(3), |task| (task.state, task.finished_ms) = (TaskState::Queued, None));
        db.change(TaskId::from_u128(3), |task| {
            (task.state, task.finished_ms) = (TaskState::Succeeded, Some(29));
        });
        db.expire(&rule, 40, usize::MAX);
        assert_eq!(left(&db), [3, 4, 29, 30], "28 ended before it");
        db.expire(
            &Retention { failed_count: 0, failed_age: Duration::ZERO, count: 9, ..rule },
            40,
            usize::MAX,
        );
        assert_eq!(left(&db).len(), 4, "the limits of the others hold for it then");
    }

    #[test]
    fn failures_leave_room_for_successes() {
        let mut db = Database::default();
        for n in 1..=100 {
            let state = if n <= 90 { TaskState::Failed } else { TaskState::Succeeded };
            let mut task = task(n, state, Some(n as u64));
            task.spec.payload = vec![7; 1_000];
            db.insert(task);
        }
        db.take_changes();
        let retention = Retention { bytes: db.finished_bytes() / 5, ..hours(1, 1) };
        db.expire(&retention, 100, usize::MAX);
        assert!(db.finished_bytes() <= retention.bytes);
        let (failures, successes): (Vec<u128>, Vec<u128>) = left(&db).iter().partition(|n| **n <= 90);
        assert!(failures.len() >= 9 && successes.len() >= 9, "{failures:?} {successes:?}");
    }

    #[test]
    fn the_last_runs_of_each_schedule_stay_while_it_is_there() {
        let mut db = Database::default();
        let names = ["yearly", "minutely"].map(|name| name.parse::<ScheduleName>().expect("valid"));
        for name in &names {
            db.insert_schedule(Schedule {
                backfill: None,
                declaration: None,
                name: name.clone(),
                id: ScheduleId::from_u128(7),
                revision: 1,
                spec: ScheduleSpec::new("@daily", TaskSpec::new("noop", vec![])),
                created_ms: 1,
                skew_ms: 0,
                paused: false,
                configured: false,
                progress: Default::default(),
            });
        }
        let run = |db: &mut Database, n: u128, of: usize| {
            let mut task = task(n, TaskState::Succeeded, Some(n as u64));
            let origin = Origin {
                schedule: names[of].clone(),
                tick_ms: n as u64,
                triggered: false,
                backfill: false,
                repetition: false,
            };
            task.spec.origin = Some(Box::new(origin));
            db.insert(task);
        };
        (1..=2).for_each(|n| run(&mut db, n, 0));
        (3..=20).for_each(|n| run(&mut db, n, 1));
        let rule = Retention { count: 1, schedule_count: 3, ..hours(1, 1) };
        // The result is the same with the smallest limit per call.
        (0..100).for_each(|_| drop(db.expire(&rule, 2 * HOUR_MS, 1)));
        assert_eq!(left(&db), [1, 2, 18, 19, 20]);
        let runs: Vec<_> = db.last_runs(&names[1]).filter_map(Task::as_run).map(|run| run.ended_ms).collect();
        assert_eq!(runs, [20, 19, 18]);
        let mut db = replayed_with_schedules(&mut db);
        db.expire(&rule, 2 * HOUR_MS, usize::MAX);
        assert_eq!(left(&db), [1, 2, 18, 19, 20]);
        db.remove_schedule(schedule_key(&names[1]));
        db.expire(&rule, 2 * HOUR_MS, usize::MAX);
        assert_eq!(left(&db), [1, 2]);
    }

    fn replayed_with_schedules(db: &mut Database) -> Database {
        db.schedule_keys().into_iter().for_each(|key| db.change_schedule(key, |_| ()));
        replayed(db)
    }

    #[test]
    fn a_key_outlives_its_task_and_is_free_when_its_own_time_is_over() {
        let mut db = Database::default();
        let (first, second) = (TaskId::from_u128(1), TaskId::from_u128(2));
        keyed(&mut db, 1, "nightly", HOUR_MS);
        let rule = hours(1, 5);
        let at = |db: &mut Database, hour: u64| {
            db.set_wall(hour * HOUR_MS);
            db.expire(&rule, hour * HOUR_MS, usize::MAX);
            // The next leader must reach the same result.
            *db = replayed(db);
            db.set_wall(hour * HOUR_MS);
            (db.get(first).is_some(), db.by_key("nightly", &rule).map(|(id, _)| id))
        };
        assert_eq!(at(&mut db, 2), (true, Some(first)));
        assert_eq!(at(&mut db, 3), (false, Some(first)), "the task is forgotten, its key is not");
        assert_eq!(at(&mut db, 6), (false, Some(first)));
        assert_eq!(at(&mut db, 7), (false, None));
        // The reverse case: the task is still retained, but its key is free for a new task.
        let rule = hours(9, 1);
        keyed(&mut db, 2, "nightly", 8 * HOUR_MS);
        db.set_wall(10 * HOUR_MS);
        assert_eq!(db.by_key("nightly", &rule), None);
        keyed(&mut db, 1, "nightly", 10 * HOUR_MS);
        // The key belongs to the newer task regardless of the IDs, including after a replay.
        let mut again = replayed(&mut db);
        for db in [&mut db, &mut again] {
            db.set_wall(10 * HOUR_MS);
            assert!(db.get(second).is_some());
            assert_eq!(db.by_key("nightly", &rule).map(|(id, _)| id), Some(first));
        }
    }

    #[test]
    fn a_task_with_an_expired_key_does_not_hide_its_purged_successor() {
        let (mut db, rule, second) = (Database::default(), hours(20, 1), TaskId::from_u128(2));
        keyed(&mut db, 1, "nightly", HOUR_MS);
        keyed(&mut db, 2, "nightly", 10 * HOUR_MS);
        db.purge((10 * HOUR_MS, second), &rule, 10 * HOUR_MS);
        let mut db = replayed(&mut db);
        db.set_wall(10 * HOUR_MS);
        assert_eq!(db.by_key("nightly", &rule), Some((second, TaskState::Succeeded)));
    }

    #[test]
    fn other_callers_cannot_evict_the_keys_of_a_webhook() {
        let mut db = Database::default();
        let owners = [["webhook:quiet"; 2].as_slice(), &["webhook:busy"; 30], &["user:ada"; 30]].concat();
        for (owner, n) in owners.into_iter().zip(1_u64..) {
            let mut task = task(n.into(), TaskState::Succeeded, Some(n));
            task.spec.owner = Some(owner.into());
            // A key that only looks like that of a delivery gains nothing.
            task.spec.idempotency_key = Some(format!("webhook:{n}"));
            db.insert(task);
        }
        let rule = Retention { count: 0, idempotency_count: 100, ..hours(1, 1) };
        db.expire(&rule, 100, usize::MAX);
        let mut db = replayed(&mut db);
        let rule = Retention { idempotency_count: 10, ..rule };
        db.expire(&rule, 100, usize::MAX);
        let kept: Vec<_> = (1..=62).filter(|n| db.by_key(&format!("webhook:{n}"), &rule).is_some()).collect();
        assert_eq!(kept, (1..=2).chain(25..=32).chain(53..=62).collect::<Vec<_>>());
        db.expire(&rule, 2 * HOUR_MS, usize::MAX);
        assert!(db.kept_keys.is_empty());
    }

    #[test]
    fn keys_are_bounded() {
        let mut db = Database::default();
        for n in 1..=20 {
            keyed(&mut db, n, &format!("key-{n}"), n as u64);
        }
        let rule = Retention { count: 0, idempotency_count: 5, ..hours(1, 1) };
        db.expire(&rule, 30, usize::MAX);
        db.expire(&rule, 30, usize::MAX);
        assert_eq!(db.kept_keys.len(), 5);
        assert!(
            db.by_key("key-16", &rule).is_some() && db.by_key("key-15", &rule).is_none(),
            "the oldest go"
        );
        // A new task takes over the key of the purged one.
        keyed(&mut db, 99, "key-20", 31);
        assert_eq!(db.by_key("key-20", &rule).map(|(id, _)| id.as_u128()), Some(99));
        assert_eq!(replayed(&mut db).kept_keys.len(), 4);
    }
}
