//! The task database in memory: tasks and schedules with their indices, and the changes that are not yet in the log.

mod budget;
mod finished;
mod holds;
mod learn;
mod listing;
mod purged;
mod retention;
mod schedules;
mod settings;
mod usage;
mod writing;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use coord::log::KeyMap;
use proto::api::{ApiError, ApiErrorKind};
use proto::progress::Progress;
use proto::schedule::ScheduleName;
use proto::task::TaskState;
use proto::{AttemptId, Epoch, NodeId, TaskId};

use self::finished::Finished;
use self::purged::Purged;
use self::schedules::UnfinishedRuns;
use self::usage::Usage;
use crate::changes::Moved;
use crate::metrics::{Counted, Metrics, Tally};
use crate::record::{self, Key, Meta, Schedule, Task};
use crate::users;

pub(crate) use self::holds::{FRESH, READER, WAITER};
pub(crate) use self::listing::Cursor;
pub(crate) use self::settings::Settings;
pub(crate) use self::usage::Used;

/// Minimum number of digits in an abbreviated task id. Shorter prefixes would often match several tasks.
const PREFIX_DIGITS_MIN: usize = 4;

/// Number of tasks from which a database is freed on a separate thread, because that takes long.
const MANY: usize = 20_000;

/// Number of finished tasks that are examined to find those that ended last.
const ENDED_VISITS_MAX: usize = 20_000;

/// All tasks, schedules and operators' settings in memory, with indices.
#[derive(Debug, Default)]
pub(crate) struct Database {
    /// Tasks by id. They are boxed, because a map leaves up to half of its entries unused and tasks are large.
    tasks: KeyMap<Box<Task>>,
    keys: BTreeMap<String, TaskId>,
    /// Tasks in the order of submission.
    all: BTreeMap<u64, TaskId>,
    by_state: BTreeMap<TaskState, BTreeMap<u64, TaskId>>,
    finished: Finished,
    /// Latest submission time of all tasks, in milliseconds since 1970. Because the clocks of leaders differ, a task can have an
    /// earlier time than the task before it. `disorder_ms` is the largest such difference.
    newest_ms: u64,
    disorder_ms: u64,
    /// Idempotency keys whose tasks have been forgotten, by the key of their record in the log.
    kept_keys: BTreeMap<u128, Key>,
    kept_by_end: BTreeSet<(u64, u128)>,
    /// Keys of the records in `kept_keys`, by the id of their task.
    kept_by_task: KeyMap<u128>,
    /// Number of bytes that `kept_keys` occupy in the log.
    kept_bytes: u64,
    purged: Purged,
    term: holds::Term,
    keys_dirty: BTreeSet<u128>,
    keys_buried: Vec<(u128, u64)>,
    /// The present wall-clock time, in milliseconds since 1970.
    wall_ms: AtomicU64,
    /// Tasks that have finished since the last [`take_ended`](Self::take_ended), with their final state.
    ended: Vec<(TaskId, TaskState)>,
    /// Tasks that failed since the last [`take_failed`](Self::take_failed).
    failed: BTreeSet<TaskId>,
    /// Changes of tasks' states since the last [`take_moved`](Self::take_moved), each with its Unix time in milliseconds.
    moved: Vec<(u64, Moved)>,
    /// True if the configuration has a command to run after failures of tasks that name no command of their own.
    hook_for_all: bool,
    order_next: u64,
    /// Smallest revision number that a new record may get. It is higher than that of all deleted records.
    revision_first: u64,
    dirty: BTreeSet<TaskId>,
    /// Changed tasks whose records have to be written to the log before those of all other tasks.
    first: BTreeSet<TaskId>,
    buried: Vec<(TaskId, u64)>,
    /// Schedules by the key of their record in the log.
    schedules: BTreeMap<u128, Schedule>,
    schedule_names: BTreeMap<ScheduleName, u128>,
    unfinished_runs: UnfinishedRuns,
    schedules_dirty: BTreeSet<u128>,
    schedules_buried: Vec<(u128, u64)>,
    /// What operators have set: drained nodes, a pause, and quotas.
    settings: Settings,
    /// For each kind of task with a quota, the number of waiting tasks and the payload bytes of all unfinished tasks.
    usage: Usage,
    meta: Meta,
    meta_dirty: bool,
    /// Events since the last commit that the metrics have to count.
    tally: Tally,
    /// Number of calls of [`get`](Self::get); tests use it to measure the cost.
    #[cfg(test)]
    pub(crate) lookups: AtomicU64,
}

impl Database {
    /// Updates `newest_ms` and `disorder_ms` with the submission time of another task.
    fn accepted(&mut self, at_ms: u64) {
        self.disorder_ms = self.disorder_ms.max(self.newest_ms.saturating_sub(at_ms));
        self.newest_ms = self.newest_ms.max(at_ms);
    }

    /// Returns the latest time at which a task was submitted or has finished, in milliseconds since 1970. It lies in the future if
    /// an earlier leader's clock was ahead.
    pub(crate) fn newest_ms(&self) -> u64 {
        self.finished.range(..).next_back().map_or(0, |(at, _)| at).max(self.newest_ms)
    }

    /// Returns the wall-clock time that [`set_wall`](Self::set_wall) has stored, in milliseconds since 1970.
    pub(crate) fn wall_ms(&self) -> u64 {
        self.wall_ms.load(Ordering::Relaxed)
    }

    pub(crate) fn set_wall(&self, wall_ms: u64) {
        self.wall_ms.store(wall_ms, Ordering::Relaxed);
    }

    pub(crate) fn get(&self, id: TaskId) -> Option<&Task> {
        #[cfg(test)]
        self.lookups.fetch_add(1, Ordering::Relaxed);
        self.tasks.get(id.as_u128()).map(|task| &**task)
    }

    /// Stores the progress that a task's attempt reports. It is not written to the log.
    pub(crate) fn note_progress(&mut self, id: TaskId, progress: Progress) {
        if let Some(task) = self.tasks.get_mut(id.as_u128()) {
            task.progress = (!progress.is_empty()).then(|| Box::new(progress));
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Task> {
        self.tasks.iter().map(|(_, task)| &**task)
    }

    pub(crate) fn meta(&self) -> &Meta {
        &self.meta
    }

    /// Records for how long runners may usually go on without contact to the leader. A shorter time than the recorded one is
    /// ignored, because runners may still rely on the longer one.
    pub(crate) fn granted(&mut self, fence_after: Duration) {
        let ms = u64::try_from(fence_after.as_millis()).unwrap_or(u64::MAX);
        if fence_after > self.meta.usual() {
            self.meta.change(|usual, _| *usual = ms);
            self.meta_dirty = true;
        }
    }

    /// Records that the runner on `node` may go on for longer than usual without contact to the leader.
    pub(crate) fn extend(&mut self, node: &NodeId, right: Duration) {
        let ms = u64::try_from(right.as_millis()).unwrap_or(u64::MAX);
        if self.meta.extended().all(|(known, granted)| known != node || granted < right) {
            self.meta.change(|_, extended| {
                extended.insert(node.clone(), ms);
            });
            self.meta_dirty = true;
        }
    }

    /// Records which users and abilities a node offers to the commands that it runs.
    pub(crate) fn allowed(&mut self, offered: &[String], wall_ms: u64) {
        if users::remember(&mut self.meta.users, offered, wall_ms) {
            self.meta.revision += 1;
            self.meta_dirty = true;
        }
    }

    /// Records that a planned restart of the node is over, so that the usual time without contact to the leader applies to it
    /// again.
    pub(crate) fn end_extension(&mut self, node: &NodeId) {
        if self.meta.extended().any(|(known, _)| known == node) {
            self.meta.change(|_, extended| {
                extended.remove(node);
            });
            self.meta_dirty = true;
        }
    }

    /// Prepares the database for a new term of leadership. From now on, new records get higher revision numbers than all earlier
    /// ones, because the log ignores a record with a lower number.
    pub(crate) fn begin(&mut self, term: Epoch) {
        self.revision_first = self.revision_first.max(term.0 << 32);
        self.settings.begin(term);
        self.purged.begin(term);
    }

    /// Returns what operators have set: drained nodes, a pause, and quotas.
    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Changes what operators have set: drained nodes, a pause, and quotas.
    pub(crate) fn change_settings(&mut self, change: impl FnOnce(&mut Settings)) {
        change(&mut self.settings);
    }

    /// Counts anew how much of its quota each kind of task uses.
    pub(crate) fn recount_usage(&mut self) {
        self.usage.recount(
            self.settings.quotas().map(|(kind, _)| kind),
            self.tasks.iter().map(|(_, task)| &**task),
        );
    }

    /// Returns how much of its quota a kind of task uses. All numbers are zero if the kind has no quota.
    pub(crate) fn used(&self, kind: &str) -> Used {
        self.usage.of(kind)
    }

    /// Adds a new task behind all others in the order of submission.
    pub(crate) fn insert(&mut self, mut task: Task) {
        task.order = self.order_next;
        task.revision = task.revision.max(self.revision_first);
        task.begin_steps();
        self.accepted(task.submitted_ms);
        if let Some(key) = &task.spec.idempotency_key {
            self.free_key(record::key_key(key));
        }
        self.record_prerequisites(&task);
        self.dirty.insert(task.id);
        self.tally.accepted(&task);
        self.moved.push((self.wall_ms(), Moved::of(&task, None)));
        self.index(Box::new(task));
    }

    fn index(&mut self, task: Box<Task>) {
        self.order_next = self.order_next.max(task.order + 1);
        self.all.insert(task.order, task.id);
        self.by_state.entry(task.state).or_default().insert(task.order, task.id);
        if let Some(key) = &task.spec.idempotency_key {
            // A key that was free again may belong to a newer task, too.
            let older =
                |id: &TaskId| self.tasks.get(id.as_u128()).is_none_or(|other| other.order < task.order);
            if self.keys.get(key).is_none_or(older) {
                self.keys.insert(key.clone(), task.id);
            }
        }
        self.finished.insert(&task);
        self.unfinished_runs.update(&task);
        if task.state != TaskState::Succeeded {
            self.purged.protect(&task);
        }
        self.usage.reweigh(&task, Used::default());
        self.tasks.insert(task.id.as_u128(), task);
    }

    /// Changes a task, updates the indices, and marks the task to be written to the log. Returns none if it does not exist.
    pub(crate) fn change<R>(&mut self, id: TaskId, change: impl FnOnce(&mut Task) -> R) -> Option<R> {
        let task = self.tasks.get_mut(id.as_u128())?;
        let (state, finished) = (task.state, task.finished_ms);
        let used = self.usage.before(task);
        let result = change(task);
        self.usage.reweigh(task, used);
        task.revision += 1;
        if (task.state, task.finished_ms) != (state, finished) {
            task.hook_due = record::needs_hook(task, self.hook_for_all);
            if task.state.is_failure() {
                self.failed.insert(id);
            }
        }
        if task.state != state {
            let wall_ms = self.wall_ms.load(Ordering::Relaxed);
            self.moved.push((task.finished_ms.unwrap_or(wall_ms), Moved::of(task, Some(state))));
            task.step(state, finished, wall_ms);
            self.unfinished_runs.update(task);
            if task.state == TaskState::Succeeded {
                self.purged.release(task);
            }
            if let Some(ids) = self.by_state.get_mut(&state) {
                ids.remove(&task.order);
            }
            self.by_state.entry(task.state).or_default().insert(task.order, id);
        }
        if task.finished_ms != finished {
            if let Some(at) = finished {
                self.finished.remove((at, id));
            }
            if task.finished_ms.is_some() {
                self.finished.insert(task);
                self.finished.release(id);
                self.tally.ended(task);
                self.ended.push((id, task.state));
            }
        }
        // The last attempt can end after its task.
        if retention::purgeable(task).is_some() {
            self.finished.resolve(id);
        }
        self.dirty.insert(id);
        Some(result)
    }

    /// Stores when an attempt's process was started. The runner reports this time only together with the attempt's end.
    pub(crate) fn note_start(&mut self, attempt: AttemptId, started_ms: Option<u64>) {
        if let (Some(task), Some(ms)) = (self.tasks.get_mut(attempt.task.as_u128()), started_ms) {
            task.note_start(attempt.number, ms);
        }
    }

    /// Stores the leftover processes that were killed at the end of an attempt. They are committed with that end.
    pub(crate) fn note_leftovers(&mut self, attempt: AttemptId, leftovers: &proto::task::Leftovers) {
        if let Some(task) = self.tasks.get_mut(attempt.task.as_u128()) {
            task.note_leftovers(attempt.number, leftovers);
        }
    }

    /// Sets the metrics in which all later changes count.
    pub(crate) fn count_with(&mut self, metrics: Metrics) {
        self.tally = Tally::new(metrics);
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        self.tally.metrics()
    }

    /// Counts that a task's first attempt was started after `waited`.
    pub(crate) fn count_start(&mut self, waited: Duration) {
        self.tally.started(waited);
    }

    /// Returns what the metrics have to count once everything up to now has committed.
    pub(crate) fn take_counted(&mut self) -> Option<Counted> {
        self.tally.take()
    }

    /// Returns true if a task has finished since the last [`take_ended`](Self::take_ended).
    pub(crate) fn has_ended(&self) -> bool {
        !self.ended.is_empty()
    }

    /// Returns the tasks that have finished since the last call, with their final states. A returned task may have been queued
    /// again or forgotten in the meantime.
    pub(crate) fn take_ended(&mut self) -> Vec<(TaskId, TaskState)> {
        take(&mut self.ended)
    }

    /// Returns true if a task failed since the last [`take_failed`](Self::take_failed).
    pub(crate) fn has_failed(&self) -> bool {
        !self.failed.is_empty()
    }

    /// Returns the tasks that have failed since the last call. A returned task may have been queued again in the meantime.
    pub(crate) fn take_failed(&mut self) -> BTreeSet<TaskId> {
        take(&mut self.failed)
    }

    /// Returns the changes of tasks' states since the last call, oldest first, each with its Unix time in milliseconds.
    pub(crate) fn take_moved(&mut self) -> Vec<(u64, Moved)> {
        take(&mut self.moved)
    }

    /// Returns the tasks that ended last, oldest first: at most `count` that failed and `count` others.
    pub(crate) fn last_ended(&self, count: usize) -> Vec<&Task> {
        let (mut failed, mut others) = (0, 0);
        let newest = self.finished.range(..).rev().take(ENDED_VISITS_MAX).filter_map(|(_, id)| self.get(id));
        let mut ended: Vec<_> = newest
            .filter(|task| {
                let kind = if task.state.is_failure() { &mut failed } else { &mut others };
                *kind += 1;
                *kind <= count
            })
            .collect();
        ended.reverse();
        ended
    }

    /// Sets whether the configuration has a command to run after failures of tasks that name no command of their own.
    pub(crate) fn set_hook_for_all(&mut self, there_is: bool) {
        self.hook_for_all = there_is;
    }

    /// Returns the number of tasks in each state. States without tasks are left out.
    pub(crate) fn counts(&self) -> Vec<(TaskState, u64)> {
        let counts = self.by_state.iter().map(|(state, ids)| (*state, ids.len() as u64));
        counts.filter(|(_, count)| *count > 0).collect()
    }

    /// Returns the tasks that wait for a slot, in the order of their submission.
    pub(crate) fn queued(&self) -> impl Iterator<Item = &Task> {
        let queued = self.by_state.get(&TaskState::Queued).into_iter();
        queued.flat_map(BTreeMap::values).filter_map(|id| self.get(*id))
    }

    /// Returns the cancelled tasks that were submitted after the task with this `order`, oldest first.
    pub(crate) fn cancelled_after(&self, order: u64) -> impl Iterator<Item = &Task> {
        let cancelled = self.by_state.get(&TaskState::Cancelled).into_iter();
        cancelled.flat_map(move |ids| ids.range(order + 1..)).filter_map(|(_, id)| self.get(*id))
    }

    /// Returns the number of tasks that have not finished.
    pub(crate) fn open_len(&self) -> usize {
        self.tasks.len() - self.finished.len()
    }

    /// Returns the task whose id begins with `prefix`.
    ///
    /// # Errors
    /// The prefix is malformed, or no task or several tasks match.
    pub(crate) fn find(&self, prefix: &str) -> Result<&Task, ApiError> {
        let digits: String = prefix.chars().filter(|c| *c != '-').collect::<String>().to_ascii_lowercase();
        if digits.len() < PREFIX_DIGITS_MIN
            || digits.len() > 32
            || !digits.bytes().all(|b| b.is_ascii_hexdigit())
        {
            let shown: String = prefix.chars().take(80).collect();
            return Err(ApiError::new(
                ApiErrorKind::Invalid,
                format!("{shown:?} is not a task id: use 4 to 32 hexadecimal digits"),
            ));
        }
        let bits = u128::from_str_radix(&digits, 16).unwrap_or(0);
        let free = 4 * (32 - digits.len() as u32);
        let first = bits << free;
        let last = first | u128::MAX.checked_shr(128 - free).unwrap_or(0);
        let mut range = self.tasks.range(first..=last);
        match (range.next(), range.next()) {
            (None, _) => {
                let purged = self.state_of(TaskId::from_u128(first)).filter(|_| free == 0);
                let message = match purged {
                    Some(state) => format!(
                        "there is no task {digits} any more: its final state was {state}, and its details were purged by \
                         tasks.retention_*"
                    ),
                    None => format!(
                        "there is no task {digits}, or none any more: finished ones are forgotten by tasks.retention_*; \
                         see taskd task list"
                    ),
                };
                Err(ApiError::new(ApiErrorKind::NotFound, message))
            }
            (Some((_, task)), None) => Ok(task),
            (Some((_, first)), Some((_, second))) => Err(ApiError::new(
                ApiErrorKind::Ambiguous,
                format!(
                    "{digits} fits several tasks, {} and {} among them: give more digits",
                    first.id, second.id
                ),
            )),
        }
    }
}

/// Returns the id of the attempt with this number.
pub(crate) const fn attempt_id(task: TaskId, number: u32) -> AttemptId {
    AttemptId { task, number }
}

impl Drop for Database {
    /// Frees a large database on a separate thread, because this can take more than a second.
    fn drop(&mut self) {
        if self.tasks.len() < MANY {
            return;
        }
        let (tasks, keys, all) = (take(&mut self.tasks), take(&mut self.keys), take(&mut self.all));
        let (by_state, finished) = (take(&mut self.by_state), take(&mut self.finished));
        let kept = (take(&mut self.kept_keys), take(&mut self.kept_by_end));
        let freed = move || drop((tasks, keys, all, by_state, finished, kept));
        // The thread only frees memory, so it need not be joined. If it cannot start, the memory is freed here.
        drop(std::thread::Builder::new().name("taskd-free".to_owned()).spawn(freed));
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use proto::api::ListFilter;
    use proto::task::TaskSpec;

    use super::*;
    use crate::config::Retention;
    use crate::storage::Live;

    /// Returns the database that the next leader would read from the log.
    pub(super) fn replayed(database: &mut Database) -> Database {
        for id in database.iter().map(|task| task.id).collect::<Vec<_>>() {
            database.dirty.insert(id);
        }
        database.keys_dirty.extend(database.kept_keys.keys().copied());
        let changes = database.take_changes();
        let live = changes
            .into_iter()
            .filter_map(|c| Some(Live { key: c.key, revision: c.revision, body: c.body? }));
        Database::replay(live).expect("readable")
    }

    pub(crate) fn task(id: u128, state: TaskState, finished_ms: Option<u64>) -> Task {
        Task {
            id: TaskId::from_u128(id),
            revision: 1,
            order: 0,
            spec: TaskSpec::new("noop", vec![1, 2]),
            body: None,
            state,
            submitted_ms: 1,
            finished_ms,
            not_before_ms: None,
            attempt_count: 0,
            failed: 0,
            lost: 0,
            spared: crate::retry::Spared::default(),
            attempts: vec![],
            waits_for: vec![],
            checkpoint: None,
            left: None,
            hook_due: false,
            progress: None,
            held_until_ms: 0,
            note: None,
            history: None,
        }
    }

    #[test]
    fn prefixes_find_one_task_or_say_why_not() {
        let mut database = Database::default();
        for id in [0x1234_5678 << 96, 0x1234_9999 << 96, 0xffff_0000 << 96, 7] {
            database.insert(task(id, TaskState::Queued, None));
        }
        let find = |prefix: &str| database.find(prefix).map(|task| task.id.as_u128()).map_err(|e| e.kind);
        assert_eq!(find("1234"), Err(ApiErrorKind::Ambiguous));
        assert_eq!(find("12345"), Ok(0x1234_5678 << 96));
        assert_eq!(find("FFFF-0"), Ok(0xffff_0000 << 96));
        assert_eq!(find("00000000000000000000000000000007"), Ok(7));
        assert_eq!(find("aaaa"), Err(ApiErrorKind::NotFound));
        for bad in ["123", "", "12x4", "-----", &"0".repeat(33)] {
            assert_eq!(find(bad), Err(ApiErrorKind::Invalid), "{bad:?}");
        }
    }

    #[test]
    fn a_replay_of_what_was_written_is_the_same_database() {
        let mut database = Database::default();
        database.granted(Duration::from_secs(30));
        for id in 1..=5 {
            database.insert(task(id, TaskState::Queued, None));
        }
        database.change(TaskId::from_u128(3), |task| {
            task.state = TaskState::Failed;
            task.finished_ms = Some(9);
        });
        database.change(TaskId::from_u128(4), |task| {
            task.state = TaskState::Succeeded;
            task.finished_ms = Some(4);
        });
        let day = Retention { age: Duration::from_millis(1), ..Retention::default() };
        assert_eq!(database.expire(&day, 6, 10).len(), 1);
        let changes = database.take_changes();
        assert!(!database.is_dirty());
        let buried: Vec<_> = changes.iter().filter(|c| c.body.is_none()).map(|c| c.key).collect();
        assert_eq!(buried, [4], "it ended before the limit");
        let live = changes
            .into_iter()
            .filter_map(|c| Some(Live { key: c.key, revision: c.revision, body: c.body? }));
        let replayed = Database::replay(live).expect("readable");
        assert_eq!(replayed.meta(), database.meta());
        assert!(replayed.iter().eq(database.iter()));
        assert_eq!(replayed.counts(), [(TaskState::Queued, 4 - 1), (TaskState::Failed, 1)]);
        let filter = ListFilter { limit: Some(2), ..ListFilter::default() };
        let page = replayed.list(&filter).expect("listed").page;
        assert_eq!(page.tasks.iter().map(|t| t.id.as_u128()).collect::<Vec<_>>(), [5, 3]);
        assert_eq!(page.total, Some(4));
        assert!(page.tasks[0].spec.payload.is_empty(), "lists come without payloads");
    }

    #[test]
    fn a_forgotten_id_that_comes_back_is_newer_than_its_tombstone() {
        let mut database = Database::default();
        database.begin(Epoch(1));
        let mut newest = 0;
        for term in [1, 1, 2] {
            if term == 2 {
                // The next leader replays the log, and its tombstones are not among what lives.
                database = Database::replay(vec![]).expect("readable");
                database.begin(Epoch(term));
            }
            database.insert(task(7, TaskState::Queued, None));
            for _ in 0..9 {
                database.change(TaskId::from_u128(7), |task| task.finished_ms = Some(1));
            }
            for _ in 0..2 {
                let change = database.take_changes().pop().expect("something changed");
                assert!(change.revision > newest, "the log would skip {change:?} after {newest}");
                newest = change.revision;
                database.expire(&Retention { count: 0, ..Retention::default() }, 0, 9);
            }
            database.take_changes();
        }
    }

    #[test]
    fn damage_and_newer_formats_are_named() {
        let live = |body: Vec<u8>| vec![Live { key: 1, revision: 1, body: body.into() }];
        let error = Database::replay(live(vec![0xc1])).expect_err("damaged");
        assert!(error.to_string().contains("damaged") && !error.is_newer(), "{error}");
        let newer = rmp_serde::to_vec_named(&std::collections::BTreeMap::from([("v", 3)])).expect("encodes");
        let error = Database::replay(live(newer)).expect_err("newer");
        assert!(error.to_string().contains("upgrade this node") && error.is_newer(), "{error}");
    }
}
