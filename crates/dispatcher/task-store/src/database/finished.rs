//! The index of finished tasks by finish time, and the order in which they are purged.
//!
//! There are three groups. Each purges its oldest task first, unless that task's kind is within its [share](EvictionQueue):
//!
//! - *Runs*: the newest runs of each existing schedule.
//! - *Failures*.
//! - *Others*, to which the general limits apply. Worker tasks are exempt from the count limit, because their results would
//!   otherwise last only seconds on a busy cluster.
//!
//! A run that is no longer among the newest moves to the failures or the others. A failure beyond the failures' limits moves to
//! the others. The first two groups therefore never shorten a task's retention. Groups are not persisted: they are derived from
//! the tasks' records.
//!
//! A task that exceeds the limits and has a [`Hold`] leaves the others until the hold ends. It then counts toward the byte limit
//! only, or with [`Hold::Pending`], [`Hold::Archive`] or [`Hold::Leftover`] toward no limit.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{RangeBounds, RangeInclusive};

use proto::TaskId;
use proto::schedule::ScheduleName;

use super::holds::Hold;
use crate::record::{Account, Task};
use crate::retention::Retention;
use crate::shares::EvictionQueue;

/// Divisor for the bytes of finished tasks; 2 means that failed tasks and runs of schedules may occupy one half. The rest is for
/// successful tasks, so that clients that wait for a task can still see its result.
const OUTLIVING_SHARE: u64 = 2;

/// Divisor for the bytes of finished tasks; 4 means that tasks that are retained with others may occupy a quarter, once the limit
/// is reached.
const ATTACHED_SHARE: u64 = 4;

/// Divisor for the bytes of finished tasks; 2 means that worker tasks yield to other tasks while they occupy more than one half.
const RESULTS_SHARE: u64 = 2;

/// The sort key of a finished task: its finish time in Unix milliseconds, and its ID.
pub(super) type End = (u64, TaskId);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Group {
    Run {
        schedule: ScheduleName,
        failed: bool,
    },
    Failure,
    Other,
    Held(Hold),
    /// One of the others that the current purge has to skip.
    Skipped,
}

#[derive(Debug)]
struct Entry {
    /// Bytes that the task occupies in the log. Zero until its final state is written.
    bytes: u64,
    /// Position of the task in the order of submission.
    order: u64,
    is_for_worker: bool,
    account: Account,
    group: Group,
}

impl Entry {
    /// Returns the bytes that count toward the byte limit.
    fn counted_bytes(&self) -> u64 {
        if self.is_pending() { 0 } else { self.bytes }
    }

    /// Returns true if no limit of retention can purge the task.
    const fn is_pending(&self) -> bool {
        matches!(self.group, Group::Held(Hold::Pending(_) | Hold::Archive | Hold::Leftover))
    }
}

/// The index of all finished tasks, which determines the order in which they are purged.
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
    /// The failures, weighted by count and by bytes.
    failures: EvictionQueue<End>,
    failure_bytes: EvictionQueue<End>,
    /// The others, except for worker tasks, weighted by count.
    others: EvictionQueue<End>,
    /// All others, followed by the tasks in `awaited` with the end of their hold, weighted by bytes.
    evictable: EvictionQueue<(Option<u64>, End)>,
    /// The worker tasks among the others, and their bytes.
    results: BTreeSet<End>,
    result_bytes: u64,
    /// Tasks that clients hold, by the time at which the hold ends.
    awaited: BTreeSet<(u64, End)>,
    /// Tasks that are retained with another task: in the order of submission and weighted by bytes, and by that other task.
    attached: EvictionQueue<(u64, End)>,
    attached_to: BTreeSet<(TaskId, End)>,
    /// Bytes of the tasks with [`Hold::Archive`].
    unarchived_bytes: u64,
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
    /// [`Hold::Pending`], [`Hold::Archive`] or [`Hold::Leftover`] are left out.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the number of bytes that a finished task occupies in the log.
    pub(super) fn bytes_of(&self, task: &Task) -> u64 {
        task.finished_ms.and_then(|at| self.all.get(&(at, task.id))).map_or(0, |entry| entry.bytes)
    }

    pub(super) const fn others_len(&self) -> usize {
        self.others.weight() as usize
    }

    pub(super) const fn failures_len(&self) -> usize {
        self.failures.weight() as usize
    }

    pub(super) const fn unarchived_bytes(&self) -> u64 {
        self.unarchived_bytes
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
        let failed = task.state().is_failure() || task.has_lost_result();
        let group = match task.regular_origin() {
            Some(origin) => Group::Run { schedule: origin.schedule.clone(), failed },
            None if failed => Group::Failure,
            None => Group::Other,
        };
        self.put(
            (at, task.id),
            Entry {
                bytes: 0,
                order: task.order,
                is_for_worker: task.is_for_worker(),
                account: Account::of(task),
                group,
            },
        );
    }

    pub(super) fn remove(&mut self, end: End) {
        self.take(end);
    }

    /// Sets the number of bytes that a finished task occupies in the log.
    pub(super) fn weigh(&mut self, end: End, bytes: u64) {
        // Every task passes through this group, so it is updated in place.
        if let Some(entry) = self.all.get_mut(&end).filter(|entry| entry.group == Group::Other) {
            let before = std::mem::replace(&mut entry.bytes, bytes);
            self.bytes = self.bytes.saturating_sub(before) + bytes;
            if entry.is_for_worker {
                self.result_bytes = self.result_bytes.saturating_sub(before) + bytes;
            }
            self.evictable.reweigh(entry.account, before, bytes);
        } else if let Some(entry) = self.take(end) {
            self.put(end, Entry { bytes, ..entry });
        }
    }

    /// Charges a task to the account of a related task.
    pub(super) fn charge_with(&mut self, end: End, related: End) {
        if let Some(account) = self.all.get(&related).map(|entry| entry.account)
            && let Some(entry) = self.take(end)
        {
            self.put(end, Entry { account, ..entry });
        }
    }

    /// Excludes a task from [`surplus`](Self::surplus) until [`pass_on`](Self::pass_on) is called for it.
    pub(super) fn skip(&mut self, end: End) {
        if let Some(entry) = self.take(end) {
            self.put(end, Entry { group: Group::Skipped, ..entry });
        }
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
                // Prevents repeated, useless checks of the tasks that are pending on this one.
                self.resolved.remove(&end.1);
            }
            self.put(end, entry);
        }
    }

    /// Ends a task's hold, if it has this one.
    pub(super) fn end_hold(&mut self, end: End, hold: Hold) {
        if self.all.get(&end).is_some_and(|entry| entry.group == Group::Held(hold)) {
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

    /// Returns true if the task has [`Hold::Pending`], [`Hold::Archive`] or [`Hold::Leftover`].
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

    /// Handles the removal of a schedule, whose runs then lose their extended retention.
    pub(super) fn schedule_removed(&mut self, schedule: &ScheduleName) {
        if self.runs_of.contains_key(schedule) {
            self.unsettled.insert(schedule.clone());
        }
    }

    /// Ends expired holds, and the extended retention of failures and scheduled runs that exceed their limits. Changes at most
    /// `limit` tasks of each group.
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
        let failed_before_ms = now_ms.saturating_sub(proto::millis(retention.failed_age));
        for _ in 0..limit {
            let Some(oldest) = self.failures.surplus(retention.failed_count, failed_before_ms) else { break };
            self.pass_on(oldest);
        }
        for _ in 0..limit {
            let Some(oldest) = self.failure_bytes.victim().or(self.runs.first().copied()) else { break };
            if self.outliving_bytes <= retention.bytes / OUTLIVING_SHARE {
                break;
            }
            self.pass_on(oldest);
        }
    }

    /// Returns true if the byte limit requires a purge. Failures and runs beyond their share do not count, because they become
    /// purgeable as soon as [`settle`](Self::settle) reaches them.
    fn is_full(&self, retention: &Retention) -> bool {
        let unsettled = self.outliving_bytes.saturating_sub(retention.bytes / OUTLIVING_SHARE);
        self.bytes.saturating_sub(unsettled) > retention.bytes
    }

    /// Returns the next task without a hold that exceeds the limits. Only the byte limit applies to tasks that finished within
    /// `fresh`.
    pub(super) fn surplus(
        &self,
        retention: &Retention,
        before_ms: u64,
        fresh: &RangeInclusive<u64>,
    ) -> Option<End> {
        let other = self.others.surplus(retention.count, before_ms);
        let result = self.oldest_result().filter(|(at, _)| *at < before_ms);
        let expired = other.into_iter().chain(result).filter(|(at, _)| !fresh.contains(at)).min();
        if expired.is_some() || !self.is_full(retention) {
            return expired;
        }
        let results_yield = self.result_bytes > retention.bytes / RESULTS_SHARE;
        let unheld = self.evictable.candidates().filter(|(until, _)| until.is_none()).map(|(_, end)| end);
        unheld.min_by_key(|end| (results_yield && !self.results.contains(end), *end))
    }

    /// Returns a task whose hold must be overridden because the byte limit is exceeded. `last_resort` is true if there is no
    /// [`surplus`](Self::surplus).
    ///
    /// Of the tasks that are retained with others, this is the one that was submitted first in its account. A prerequisite
    /// precedes its dependents, so none of that task's prerequisites is in that account.
    pub(super) fn excess(&self, retention: &Retention, last_resort: bool) -> Option<End> {
        if !self.is_full(retention) {
            return None;
        }
        if self.attached.weight() <= retention.bytes / ATTACHED_SHARE {
            return self.evictable.victim().filter(|_| last_resort).map(|(_, end)| end);
        }
        self.attached.victim().map(|(_, end)| end)
    }

    /// Moves a task to the others, or a failed run to the failures.
    pub(super) fn pass_on(&mut self, end: End) {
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
                self.failures.insert(entry.account, end, 1);
                self.failure_bytes.insert(entry.account, end, entry.bytes);
            }
            Group::Other if entry.is_for_worker => {
                self.result_bytes += entry.bytes;
                self.results.insert(end);
                self.evictable.insert(entry.account, (None, end), entry.bytes);
            }
            Group::Other => {
                self.others.insert(entry.account, end, 1);
                self.evictable.insert(entry.account, (None, end), entry.bytes);
            }
            Group::Held(Hold::Until(until_ms)) => {
                self.awaited.insert((*until_ms, end));
                self.evictable.insert(entry.account, (Some(*until_ms), end), entry.bytes);
            }
            Group::Held(Hold::With(owner)) => {
                self.attached.insert(entry.account, (entry.order, end), entry.bytes);
                self.attached_to.insert((*owner, end));
            }
            Group::Held(Hold::Pending(on)) => _ = self.pending_on.insert((*on, end)),
            Group::Held(Hold::Archive) => self.unarchived_bytes += entry.bytes,
            Group::Held(Hold::Leftover) | Group::Skipped => {}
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
                self.failures.remove(entry.account, end, 1);
                self.failure_bytes.remove(entry.account, end, entry.bytes);
            }
            Group::Other if entry.is_for_worker => {
                self.result_bytes = self.result_bytes.saturating_sub(entry.bytes);
                self.results.remove(&end);
                self.evictable.remove(entry.account, (None, end), entry.bytes);
            }
            Group::Other => {
                self.others.remove(entry.account, end, 1);
                self.evictable.remove(entry.account, (None, end), entry.bytes);
            }
            Group::Held(Hold::Until(until_ms)) => {
                self.awaited.remove(&(*until_ms, end));
                self.evictable.remove(entry.account, (Some(*until_ms), end), entry.bytes);
            }
            Group::Held(Hold::With(owner)) => {
                self.attached.remove(entry.account, (entry.order, end), entry.bytes);
                self.attached_to.remove(&(*owner, end));
            }
            Group::Held(Hold::Pending(on)) => _ = self.pending_on.remove(&(*on, end)),
            Group::Held(Hold::Archive) => self.unarchived_bytes -= entry.bytes,
            Group::Held(Hold::Leftover) | Group::Skipped => {}
        }
        Some(entry)
    }
}

/// Returns the first task that is indexed under `owner`.
fn first_of(held: &BTreeSet<(TaskId, End)>, owner: TaskId) -> Option<End> {
    let (id, end) = held.range((owner, (0, TaskId::from_u128(0)))..).next()?;
    (*id == owner).then_some(*end)
}
