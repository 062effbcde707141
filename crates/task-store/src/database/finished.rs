//! Final tasks in the order of their ends, and the rules by which some outlive others.
//!
//! There are three groups, and in each the oldest task goes first:
//!
//! - *Runs*: the newest runs of each existing schedule.
//! - *Failures*.
//! - *Others*, to which the general limits apply. Worker tasks are exempt from the limit of count, because their results would
//!   otherwise last only seconds on a busy cluster.
//!
//! A run that is no longer among the newest joins the failures or the others. A failure beyond the failures' limits joins the
//! others. So no task is forgotten earlier than it would be without the first two groups. Nothing of this is written down: a
//! task's record tells its group.
//!
//! A task that exceeds the limits and has a [`Hold`] leaves the others until the hold ends. It then counts towards the limit of
//! bytes only, or with [`Hold::Pending`] or [`Hold::Archive`] towards no limit.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{RangeBounds, RangeInclusive};

use proto::TaskId;
use proto::schedule::ScheduleName;

use super::holds::Hold;
use crate::record::Task;
use crate::retention::Retention;

/// Divisor for the bytes of finished tasks; 2 means that failed tasks and runs of schedules may occupy one half. The rest is for
/// successful tasks, so that clients that wait for a task can still see its result.
const OUTLIVING_SHARE: u64 = 2;

/// Divisor for the bytes of finished tasks; 4 means that tasks that are retained with others may occupy a quarter, once the limit
/// is reached.
const ATTACHED_SHARE: u64 = 4;

/// Divisor for the bytes of finished tasks; 2 means that worker tasks yield to other tasks while they occupy more than one half.
const RESULTS_SHARE: u64 = 2;

/// Time at which a task finished, in milliseconds since 1970, and the task. Finished tasks are sorted by this.
pub(super) type End = (u64, TaskId);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Group {
    Run { schedule: ScheduleName, failed: bool },
    Failure,
    Other,
    Held(Hold),
}

#[derive(Debug)]
struct Entry {
    /// Bytes that the task occupies in the log. Zero until its final state is written.
    bytes: u64,
    /// Position of the task in the order of submission.
    order: u64,
    is_for_worker: bool,
    group: Group,
}

impl Entry {
    /// Returns the bytes that count towards the limit of bytes.
    fn counted_bytes(&self) -> u64 {
        if self.is_pending() { 0 } else { self.bytes }
    }

    /// Returns true if no limit of retention can purge the task.
    const fn is_pending(&self) -> bool {
        matches!(self.group, Group::Held(Hold::Pending(_) | Hold::Archive))
    }
}

/// Index of all finished tasks, which decides which of them are forgotten first.
#[derive(Debug, Default)]
pub(super) struct Finished {
    all: BTreeMap<End, Entry>,
    bytes: u64,
    /// Bytes of the failed tasks and the runs of schedules that are kept for longer than other tasks.
    outliving_bytes: u64,
    runs: BTreeSet<End>,
    runs_of: BTreeMap<ScheduleName, BTreeSet<End>>,
    /// Schedules of which more runs may be kept than the limit allows.
    unsettled: BTreeSet<ScheduleName>,
    failures: BTreeSet<End>,
    /// The others, except for worker tasks.
    others: BTreeSet<End>,
    /// The worker tasks among the others, and their bytes.
    results: BTreeSet<End>,
    result_bytes: u64,
    /// Tasks that clients hold, by the time at which the hold ends.
    awaited: BTreeSet<(u64, End)>,
    /// Tasks that are retained with another task: in the order of submission, by that other task, and their bytes.
    attached: BTreeSet<(u64, End)>,
    attached_to: BTreeSet<(TaskId, End)>,
    attached_bytes: u64,
    /// Tasks with [`Hold::Pending`], by the prerequisite that cannot be purged.
    pending_on: BTreeSet<(TaskId, End)>,
    /// Prerequisites in `pending_on` that may have become purgeable.
    resolved: BTreeSet<TaskId>,
}

impl Finished {
    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    /// Returns the number of bytes that finished tasks occupy in the log, including large payloads. Tasks with
    /// [`Hold::Pending`] or [`Hold::Archive`] are left out.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn range(&self, range: impl RangeBounds<End>) -> impl DoubleEndedIterator<Item = End> {
        self.all.range(range).map(|(end, _)| *end)
    }

    /// Returns all finished tasks with the bytes that they occupy in the log.
    pub(super) fn sizes(&self) -> impl Iterator<Item = (End, u64)> {
        self.all.iter().map(|(end, entry)| (*end, entry.bytes))
    }

    /// Returns the newest runs of a schedule, which are kept for longer than other tasks, oldest first.
    pub(super) fn runs_of(&self, schedule: &ScheduleName) -> impl DoubleEndedIterator<Item = TaskId> {
        self.runs_of.get(schedule).into_iter().flatten().map(|(_, id)| *id)
    }

    pub(super) fn oldest_result(&self) -> Option<End> {
        self.results.first().copied()
    }

    /// Adds the task to the index if it is finished.
    pub(super) fn insert(&mut self, task: &Task) {
        let Some(at) = task.finished_ms else { return };
        let failed = task.state.is_failure();
        let group = match task.spec.origin.as_deref() {
            Some(origin) => Group::Run { schedule: origin.schedule.clone(), failed },
            None if failed => Group::Failure,
            None => Group::Other,
        };
        self.put(
            (at, task.id),
            Entry { bytes: 0, order: task.order, is_for_worker: task.is_for_worker(), group },
        );
    }

    pub(super) fn remove(&mut self, end: End) {
        self.take(end);
    }

    /// Sets the number of bytes that a finished task occupies in the log.
    pub(super) fn weigh(&mut self, end: End, bytes: u64) {
        let Some(entry) = self.all.get_mut(&end) else { return };
        let before = entry.counted_bytes();
        entry.bytes = bytes;
        self.bytes = self.bytes.saturating_sub(before) + entry.counted_bytes();
        let share = match entry.group {
            Group::Run { .. } | Group::Failure => &mut self.outliving_bytes,
            Group::Held(Hold::With(_)) => &mut self.attached_bytes,
            Group::Other if entry.is_for_worker => &mut self.result_bytes,
            Group::Other | Group::Held(Hold::Until(_) | Hold::Pending(_) | Hold::Archive) => return,
        };
        *share = share.saturating_sub(before) + bytes;
    }

    /// Increases the number of bytes that a finished task occupies in the log.
    pub(super) fn add_bytes(&mut self, end: End, bytes: u64) {
        if let Some(before) = self.all.get(&end).map(|entry| entry.bytes) {
            self.weigh(end, before + bytes);
        }
    }

    /// Exempts a task from the limits of count and age until its hold ends.
    pub(super) fn hold(&mut self, end: End, hold: Hold) {
        if let Some(entry) = self.take(end) {
            let entry = Entry { group: Group::Held(hold), ..entry };
            if entry.is_pending() {
                // The tasks that are pending on this one would be examined in vain, again and again.
                self.resolved.remove(&end.1);
            }
            self.put(end, entry);
        }
    }

    /// Ends a task's [`Hold::Archive`], if it has one.
    pub(super) fn archived(&mut self, end: End) {
        if self.all.get(&end).is_some_and(|entry| entry.group == Group::Held(Hold::Archive)) {
            self.pass_on(end);
            self.resolve(end.1);
        }
    }

    /// Ends the holds of the tasks that are retained with `owner`, because it has finished or was purged.
    pub(super) fn release(&mut self, owner: TaskId) {
        while let Some(end) = first_of(&self.attached_to, owner) {
            self.pass_on(end);
        }
        self.resolve(owner);
    }

    /// Returns true if the task has [`Hold::Pending`] or [`Hold::Archive`].
    pub(super) fn is_pending(&self, end: End) -> bool {
        self.all.get(&end).is_some_and(Entry::is_pending)
    }

    /// Makes [`next_resolved`](Self::next_resolved) return the tasks that are pending on `prerequisite`.
    pub(super) fn resolve(&mut self, prerequisite: TaskId) {
        if first_of(&self.pending_on, prerequisite).is_some() {
            self.resolved.insert(prerequisite);
        }
    }

    /// Ends the hold of one task whose prerequisite was [resolved](Self::resolve), and returns that task.
    pub(super) fn next_resolved(&mut self) -> Option<End> {
        loop {
            if let Some(end) = first_of(&self.pending_on, *self.resolved.first()?) {
                self.pass_on(end);
                return Some(end);
            }
            self.resolved.pop_first();
        }
    }

    /// Handles the removal of a schedule: its runs need not be kept for longer than other tasks any more.
    pub(super) fn schedule_removed(&mut self, schedule: &ScheduleName) {
        if self.runs_of.contains_key(schedule) {
            self.unsettled.insert(schedule.clone());
        }
    }

    /// Finds failed tasks and runs of schedules that have been kept for long enough. From now on, these are treated like other
    /// finished tasks. At most `limit` tasks of each group are changed.
    pub(super) fn settle(
        &mut self,
        retention: &Retention,
        now_ms: u64,
        is_there: impl Fn(&ScheduleName) -> bool,
        limit: usize,
    ) {
        for _ in 0..limit {
            let Some(&(_, end)) = self.awaited.first().filter(|(until_ms, _)| *until_ms <= now_ms) else {
                break;
            };
            self.pass_on(end);
        }
        let mut left = limit;
        while left > 0
            && let Some(schedule) = self.unsettled.pop_first()
        {
            let last = if is_there(&schedule) { retention.schedule_count } else { 0 };
            let surplus = self.runs_of.get(&schedule).map_or(0, BTreeSet::len).saturating_sub(last);
            let oldest = self.runs_of.get(&schedule).into_iter().flatten().take(surplus.min(left)).copied();
            for end in oldest.collect::<Vec<_>>() {
                self.pass_on(end);
            }
            if surplus > left {
                self.unsettled.insert(schedule);
            }
            left = left.saturating_sub(surplus.max(1));
        }
        let failed_before_ms = now_ms.saturating_sub(super::retention::millis(retention.failed_age));
        for _ in 0..limit {
            let Some(oldest) = self.failures.first().copied() else { break };
            if self.failures.len() <= retention.failed_count && oldest.0 >= failed_before_ms {
                break;
            }
            self.pass_on(oldest);
        }
        for _ in 0..limit {
            let Some(oldest) = self.failures.first().or(self.runs.first()).copied() else { break };
            if self.outliving_bytes <= retention.bytes / OUTLIVING_SHARE {
                break;
            }
            self.pass_on(oldest);
        }
    }

    /// Returns the next finished task that exceeds the limits; none if all are within them. `after` is the task that was returned
    /// before, if that has to be retained. Only the limit of bytes applies to tasks that finished within `fresh`.
    pub(super) fn surplus(
        &self,
        retention: &Retention,
        before_ms: u64,
        fresh: &RangeInclusive<u64>,
        after: Option<End>,
    ) -> Option<End> {
        use std::ops::Bound::{Excluded, Unbounded};
        let is_full = self.bytes > retention.bytes;
        let oldest = |tasks: &BTreeSet<End>, count_max: usize| {
            let oldest = *tasks.range((after.map_or(Unbounded, Excluded), Unbounded)).next()?;
            let exceeds = tasks.len() > count_max || oldest.0 < before_ms;
            (is_full || exceeds && !fresh.contains(&oldest.0)).then_some(oldest)
        };
        let (other, result) = (oldest(&self.others, retention.count), oldest(&self.results, usize::MAX));
        if is_full && self.result_bytes > retention.bytes / RESULTS_SHARE {
            return result.or(other);
        }
        other.into_iter().chain(result).min()
    }

    /// Returns a task whose hold has to yield, because the limit of bytes is exceeded. `last_resort` tells that no task without a
    /// hold is left.
    ///
    /// Of the tasks that are retained with others, this is the one that was submitted first. A prerequisite precedes its
    /// dependents, so none of that task's prerequisites is among them.
    pub(super) fn excess(&self, retention: &Retention, last_resort: bool) -> Option<End> {
        if self.bytes <= retention.bytes {
            return None;
        }
        if self.attached_bytes <= retention.bytes / ATTACHED_SHARE {
            return self.awaited.first().filter(|_| last_resort).map(|(_, end)| *end);
        }
        self.attached.first().map(|(_, end)| *end)
    }

    /// Ends the special treatment of a task. A failed run is treated like other failed tasks first.
    fn pass_on(&mut self, end: End) {
        if let Some(entry) = self.take(end) {
            let group = match entry.group {
                Group::Run { failed: true, .. } => Group::Failure,
                _ => Group::Other,
            };
            self.put(end, Entry { group, ..entry });
        }
    }

    fn put(&mut self, end: End, entry: Entry) {
        self.bytes += entry.counted_bytes();
        match &entry.group {
            Group::Run { schedule, .. } => {
                self.outliving_bytes += entry.bytes;
                self.runs.insert(end);
                self.runs_of.entry(schedule.clone()).or_default().insert(end);
                self.unsettled.insert(schedule.clone());
            }
            Group::Failure => {
                self.outliving_bytes += entry.bytes;
                self.failures.insert(end);
            }
            Group::Other if entry.is_for_worker => {
                self.result_bytes += entry.bytes;
                self.results.insert(end);
            }
            Group::Other => _ = self.others.insert(end),
            Group::Held(Hold::Until(until_ms)) => _ = self.awaited.insert((*until_ms, end)),
            Group::Held(Hold::With(owner)) => {
                self.attached_bytes += entry.bytes;
                self.attached.insert((entry.order, end));
                self.attached_to.insert((*owner, end));
            }
            Group::Held(Hold::Pending(on)) => _ = self.pending_on.insert((*on, end)),
            Group::Held(Hold::Archive) => {}
        }
        self.all.insert(end, entry);
    }

    fn take(&mut self, end: End) -> Option<Entry> {
        let entry = self.all.remove(&end)?;
        self.bytes = self.bytes.saturating_sub(entry.counted_bytes());
        match &entry.group {
            Group::Run { schedule, .. } => {
                self.outliving_bytes = self.outliving_bytes.saturating_sub(entry.bytes);
                self.runs.remove(&end);
                if let Some(runs) = self.runs_of.get_mut(schedule) {
                    runs.remove(&end);
                    if runs.is_empty() {
                        self.runs_of.remove(schedule);
                    }
                }
            }
            Group::Failure => {
                self.outliving_bytes = self.outliving_bytes.saturating_sub(entry.bytes);
                self.failures.remove(&end);
            }
            Group::Other if entry.is_for_worker => {
                self.result_bytes = self.result_bytes.saturating_sub(entry.bytes);
                self.results.remove(&end);
            }
            Group::Other => _ = self.others.remove(&end),
            Group::Held(Hold::Until(until_ms)) => _ = self.awaited.remove(&(*until_ms, end)),
            Group::Held(Hold::With(owner)) => {
                self.attached_bytes = self.attached_bytes.saturating_sub(entry.bytes);
                self.attached.remove(&(entry.order, end));
                self.attached_to.remove(&(*owner, end));
            }
            Group::Held(Hold::Pending(on)) => _ = self.pending_on.remove(&(*on, end)),
            Group::Held(Hold::Archive) => {}
        }
        Some(entry)
    }
}

/// Returns the first task that is filed under `owner`.
fn first_of(held: &BTreeSet<(TaskId, End)>, owner: TaskId) -> Option<End> {
    let (id, end) = held.range((owner, (0, TaskId::from_u128(0)))..).next()?;
    (*id == owner).then_some(*end)
}
