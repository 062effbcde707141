//! The finished tasks that wait for the archive.
//!
//! A task gets the next *archive number* when it finishes, and a new one whenever its outcome changes. One entry stores the number
//! through which tasks are archived, so archiving a task does not rewrite its record. The same entry stores the range and the ID of
//! the open batch, so the next leader repeats that batch under the same name instead of forming another one.
//!
//! Tasks that finished under a leader without an archive have the number 0. They are numbered a few at a time.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use proto::archive::{Backlog, BatchId, Gap, Identity};
use proto::{ClusterId, Epoch, TaskId};
use serde::{Deserialize, Serialize};

use super::Database;
use super::holds::Hold;
use super::retention::purgeable;
use super::table::Summary;
use crate::record::{Account, Owner, Task};
use crate::shares::Shares;

/// The maximum number of tasks in a batch.
const BATCH_TASKS_MAX: usize = 10_000;
/// The size in the log from which no further task is added to a batch, in bytes.
const BATCH_BYTES_MAX: u64 = 4 << 20;
/// The size in the log of the tasks that are rewritten with a number for one batch, in bytes.
const RENUMBERED_BYTES_MAX: u64 = 1 << 20;
/// The minimum time between two batches that are formed early because retention is waiting, in milliseconds.
const HELD_INTERVAL_MS: u64 = 1_000;
/// The number of predecessors that are stored. The archive itself records the predecessors of each of them.
const PREDECESSORS_MAX: usize = 16;
/// Divisor of the backlog's limit for the space above it, which only kinds with a small backlog may use.
const HEADROOM_SHARE: u64 = 8;
/// The name of the entry.
const ENTRY: &str = "progress";
/// The name of the entry with the identities. It is separate because a 0.3 leader drops unknown fields, but keeps unknown entries.
const IDENTITIES: &str = "identities";
/// The number of locations whose identities are stored. Leaders alternate between locations during a rolling change.
const IDENTITIES_MAX: usize = 8;

/// The stored progress of archiving.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Progress {
    /// The cluster that wrote the entry. It differs from the present one after the restore of a snapshot.
    cluster: Option<ClusterId>,
    predecessors: Vec<ClusterId>,
    /// The position in the order of submission before which tasks come from a snapshot.
    restored_before: u64,
    /// The number through which tasks are archived.
    through: u64,
    open: Option<OpenBatch>,
    /// The purged tasks that no batch has reported yet.
    gap: Option<Gap>,
    outdated: Option<Outdated>,
    /// The time since which `outdated` is complete, in Unix milliseconds. A 0.3 leader drops both fields when it records a gap.
    tracked_since_ms: Option<u64>,
}

/// Bounds on the retried tasks whose new outcomes were lost in a gap, so that the archive still shows their earlier failures. The
/// times are in Unix milliseconds.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Outdated {
    submitted_min_ms: u64,
    submitted_max_ms: u64,
    finished_max_ms: u64,
}

/// A batch that has been formed and not yet confirmed.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct OpenBatch {
    id: BatchId,
    /// The highest number in the batch.
    last: u64,
    gap: Option<Gap>,
}

/// The tasks of the open batch.
#[derive(Debug, PartialEq, Eq)]
pub struct Selection {
    /// The identity of the batch.
    pub id: BatchId,
    /// Whether the batch was already open.
    pub is_repeated: bool,
    /// The tasks, in the order of their numbers.
    pub tasks: Vec<TaskId>,
    /// The tasks that were purged before they could be archived.
    pub gap: Option<Gap>,
}

/// A task in the backlog. It has all that the confirmation of a batch needs, because loading thousands of tasks delays dispatch.
#[derive(Clone, Copy, Debug)]
struct Waiting {
    /// The size of the task in the log.
    bytes: u64,
    account: Account,
    finished_ms: u64,
}

/// The backlog of a leader that has an archive.
#[derive(Debug)]
pub(super) struct Unarchived {
    bytes_max: u64,
    /// The tasks, by their numbers and IDs.
    tasks: BTreeMap<(u64, TaskId), Waiting>,
    bytes: Shares,
    next: u64,
    progress: Progress,
    /// The time of the latest batch of this term, in Unix milliseconds.
    batch_ms: u64,
    /// Whether retention has held a task since the latest batch was formed.
    is_holding: bool,
    is_gap_unsaved: bool,
    /// False while the log has no space for a larger backlog.
    has_space: bool,
    /// True while retention waits even for the tasks beyond the limit.
    has_grace: bool,
}

impl Unarchived {
    /// Numbers and adds a task, unless it has a number, may still run or is a decision.
    pub(super) fn add(&mut self, task: &mut Task) {
        if let Some(finished_ms) = task.finished_ms.filter(|_| needs_number(task)) {
            self.remove(task);
            task.archive = self.next;
            self.next += 1;
            let waiting = Waiting { bytes: 0, account: Account::of(task), finished_ms };
            self.tasks.insert((task.archive, task.id), waiting);
        }
    }

    /// Removes a task. Returns true if it was waiting.
    pub(super) fn remove(&mut self, task: &Task) -> bool {
        let Some(waiting) = self.tasks.remove(&(task.archive, task.id)) else { return false };
        self.bytes.remove(waiting.account, waiting.bytes as usize);
        true
    }

    pub(super) fn contains(&self, task: &Task) -> bool {
        self.tasks.contains_key(&(task.archive, task.id))
    }

    /// Sets the size of a task in the log, if the task is waiting.
    pub(super) fn weigh(&mut self, task: &Task, bytes: u64) {
        if let Some(waiting) = self.tasks.get_mut(&(task.archive, task.id)) {
            self.bytes.add(waiting.account, bytes as usize);
            self.bytes.remove(waiting.account, waiting.bytes as usize);
            waiting.bytes = bytes;
        }
    }

    const fn bytes(&self) -> u64 {
        self.bytes.total() as u64
    }

    /// Returns true if retention has to wait until the task is archived. It already waits for tasks of `held_bytes`.
    pub(super) fn holds(&mut self, task: &Task, held_bytes: u64) -> bool {
        let headroom =
            (self.bytes_max / HEADROOM_SHARE).saturating_sub(held_bytes.saturating_sub(self.bytes_max));
        let has_room =
            self.bytes() <= self.bytes_max || self.bytes.used(Account::of(task)) as u64 <= headroom;
        let holds = self.has_space && has_room && self.contains(task);
        self.is_holding |= holds;
        holds
    }

    /// Counts a purged task in the gap, if it was waiting.
    pub(super) fn purged(&mut self, task: &Task, finished_ms: u64) {
        if self.remove(task) {
            let gap = proto::archive::gap(1, 0, finished_ms..=finished_ms);
            self.progress.gap = Some(proto::archive::merge_gaps(gap, self.progress.gap));
            self.is_gap_unsaved = true;
            if (task.reopened || task.was_retried()) && task.is_for_worker() {
                let empty = Outdated { submitted_min_ms: u64::MAX, submitted_max_ms: 0, finished_max_ms: 0 };
                let bounds = self.progress.outdated.get_or_insert(empty);
                bounds.submitted_min_ms = bounds.submitted_min_ms.min(task.submitted_ms);
                bounds.submitted_max_ms = bounds.submitted_max_ms.max(task.submitted_ms);
                bounds.finished_max_ms = bounds.finished_max_ms.max(finished_ms);
            }
        }
    }

    fn numbered(&self, numbers: RangeInclusive<u64>) -> impl Iterator<Item = ((u64, TaskId), u64)> {
        let tasks = self.tasks.range((*numbers.start(), TaskId::from_u128(0))..);
        tasks.map(|(key, it)| (*key, it.bytes)).take_while(move |((number, _), _)| number <= numbers.end())
    }

    /// Returns the first tasks with these numbers that fit into a batch of `bytes_max`, and at least one if there is any.
    fn first(&self, numbers: RangeInclusive<u64>, bytes_max: u64) -> impl Iterator<Item = (u64, TaskId)> {
        self.numbered(numbers).take(BATCH_TASKS_MAX).scan(0, move |total, (key, bytes)| {
            let has_room = *total < bytes_max;
            *total += bytes;
            has_room.then_some(key)
        })
    }
}

fn needs_number(task: &Task) -> bool {
    task.archive == 0 && purgeable(task).is_some() && !task.is_decision()
}

impl Database {
    /// Makes retention wait for the archive while the backlog is at most `bytes_max`. Requires level 3, and does nothing if it was
    /// called before.
    pub fn enable_archive(&mut self, cluster: ClusterId, bytes_max: u64) {
        if self.unarchived.is_some() {
            return;
        }
        let mut progress: Progress = self.entry(Owner::Archive, ENTRY).unwrap_or_default();
        let previous = progress.cluster.replace(cluster);
        if let Some(previous) = previous.filter(|previous| *previous != cluster) {
            progress.predecessors.push(previous);
            progress.predecessors.drain(..progress.predecessors.len().saturating_sub(PREDECESSORS_MAX));
            progress.restored_before = self.order_next;
        }
        let is_new = previous != Some(cluster) || progress.tracked_since_ms.is_none();
        if is_new {
            progress.tracked_since_ms = Some(self.wall_ms);
        }
        let is_archived = |id: TaskId| match self.tasks.record(id.as_u128()) {
            Some((_, Summary::Finished { archive, .. })) => (1..=progress.through).contains(archive),
            _ => false,
        };
        let finished = self.finished.sizes().filter(|((_, id), _)| !is_archived(*id));
        let finished = finished.filter_map(|((at, id), bytes)| Some((self.get(id)?, at, bytes)));
        let mut shares = Shares::default();
        let tasks: BTreeMap<_, _> = finished
            .filter(|(task, ..)| task.archive > progress.through || needs_number(task))
            .map(|(task, finished_ms, bytes)| {
                ((task.archive, task.id), Waiting { bytes, account: Account::of(task), finished_ms })
            })
            .inspect(|(_, waiting)| shares.add(waiting.account, waiting.bytes as usize))
            .collect();
        let highest = tasks.last_key_value().map_or(0, |((number, _), _)| *number);
        self.unarchived = Some(Box::new(Unarchived {
            bytes_max,
            bytes: shares,
            tasks,
            next: highest.max(progress.open.map_or(progress.through, |open| open.last)) + 1,
            progress,
            batch_ms: 0,
            is_holding: false,
            is_gap_unsaved: false,
            has_space: true,
            has_grace: false,
        }));
        if is_new {
            self.save_progress();
        }
    }

    /// Sets whether the log has space for a larger backlog. If it has none, retention does not wait for the archive.
    pub fn set_archive_has_space(&mut self, has_space: bool) {
        self.unarchived.iter_mut().for_each(|backlog| backlog.has_space = has_space);
    }

    /// Sets whether retention pauses at an unarchived task beyond the backlog's limit, instead of purging it.
    pub fn set_archive_has_grace(&mut self, has_grace: bool) {
        self.unarchived.iter_mut().for_each(|backlog| backlog.has_grace = has_grace);
    }

    pub(super) fn has_archive_grace(&self, id: TaskId) -> bool {
        let backlog = self.unarchived.as_deref().filter(|it| it.has_grace && it.has_space);
        backlog.is_some_and(|it| self.get(id).is_some_and(|task| it.tasks.contains_key(&(task.archive, id))))
    }

    /// Returns the backlog, or `None` if the archive is not enabled.
    pub fn archive_backlog(&self) -> Option<Backlog> {
        let backlog = self.unarchived.as_deref()?;
        let Progress { open, gap, predecessors, .. } = &backlog.progress;
        let is_full = backlog.tasks.len() >= BATCH_TASKS_MAX
            || backlog.bytes() >= BATCH_BYTES_MAX.min(backlog.bytes_max / 4).max(1);
        let is_awaited = backlog.is_holding && self.wall_ms.abs_diff(backlog.batch_ms) >= HELD_INTERVAL_MS;
        let reported = open.and_then(|open| open.gap);
        Some(Backlog {
            tasks: backlog.tasks.len() as u64,
            bytes: backlog.bytes(),
            bytes_max: backlog.bytes_max,
            is_urgent: open.is_some() || is_full || is_awaited || backlog.numbered(0..=0).next().is_some(),
            gap: gap.map(|gap| proto::archive::merge_gaps(gap, reported)).or(reported),
            predecessors: predecessors.clone(),
            identities: self.entry(Owner::Archive, IDENTITIES).unwrap_or_default(),
            has_archived: backlog.progress.through > 0 || open.is_some(),
        })
    }

    /// Records the archive at a location, in place of any earlier one. Requires level 3.
    pub fn identify_archive(&mut self, identity: Identity) {
        let mut identities: Vec<Identity> = self.entry(Owner::Archive, IDENTITIES).unwrap_or_default();
        identities.retain(|known| known.location != identity.location);
        identities.push(identity);
        identities.drain(..identities.len().saturating_sub(IDENTITIES_MAX));
        self.put_entry(Owner::Archive, IDENTITIES, &identities);
    }

    /// Returns the open batch, and forms one first if there is none. Returns `None` if nothing waits for the archive. The caller
    /// must not release the batch before the changes have committed.
    pub fn open_batch(&mut self, epoch: Epoch) -> Option<Selection> {
        let is_repeated = self.unarchived.as_deref()?.progress.open.is_some();
        if !is_repeated {
            self.form_batch(epoch)?;
        }
        let backlog = self.unarchived.as_deref()?;
        let OpenBatch { id, last, gap } = backlog.progress.open?;
        let tasks = backlog.numbered(1..=last).map(|((_, id), _)| id).collect();
        Some(Selection { id, is_repeated, tasks, gap })
    }

    /// Returns true if the task, with its present outcome, belongs to the open batch.
    pub fn is_in_open_batch(&self, task: &Task) -> bool {
        let last = self.unarchived.as_deref().and_then(|it| it.progress.open).map_or(0, |open| open.last);
        (1..=last).contains(&task.archive)
    }

    fn form_batch(&mut self, epoch: Epoch) -> Option<()> {
        let unnumbered: Vec<_> = self.unarchived.as_deref()?.first(0..=0, RENUMBERED_BYTES_MAX).collect();
        for (_, id) in unnumbered {
            self.change(id, |_| ());
        }
        let backlog = self.unarchived.as_deref_mut()?;
        let last = backlog.first(1..=u64::MAX, BATCH_BYTES_MAX).last().map(|(number, _)| number);
        let last = last.or(backlog.progress.gap.map(|_| backlog.progress.through))?;
        backlog.batch_ms = self.wall_ms.max(backlog.batch_ms + 1);
        backlog.is_holding = backlog.is_holding && backlog.numbered(last + 1..=u64::MAX).next().is_some();
        let id = BatchId { at_ms: backlog.batch_ms, epoch };
        backlog.progress.open = Some(OpenBatch { id, last, gap: backlog.progress.gap.take() });
        self.save_progress();
        Some(())
    }

    /// Counts the tasks of the open batch that the storage has rejected in the gap. The batch must be confirmed next.
    pub fn exclude_from_batch(&mut self, id: BatchId, rejected: &[TaskId]) {
        let Some(backlog) = self.unarchived.as_deref_mut() else { return };
        let Some(open) = backlog.progress.open.filter(|open| open.id == id) else { return };
        for id in rejected {
            // A task that has changed in the meantime belongs to a later batch.
            if let Some(task) = self.tasks.get(id.as_u128())
                && (1..=open.last).contains(&task.archive)
                && let Some(end) = purgeable(task)
            {
                backlog.purged(task, task.finished_ms.unwrap_or(self.wall_ms));
                self.finished.end_hold(end, Hold::Archive);
            }
        }
    }

    /// Records that a batch is in the archive, so that retention can purge its tasks. Does nothing unless it is the open batch.
    pub fn confirm_batch(&mut self, id: BatchId) {
        let Some(backlog) = self.unarchived.as_deref_mut() else { return };
        let Some(open) = backlog.progress.open.take_if(|open| open.id == id) else { return };
        backlog.progress.through = open.last;
        let numbers = (1, TaskId::from_u128(0))..(open.last + 1, TaskId::from_u128(0));
        for ((_, id), waiting) in backlog.tasks.extract_if(numbers, |_, _| true) {
            backlog.bytes.remove(waiting.account, waiting.bytes as usize);
            self.finished.end_hold((waiting.finished_ms, id), Hold::Archive);
        }
        backlog.is_holding &= !backlog.tasks.is_empty();
        self.save_progress();
    }

    /// Returns true if the archive may have another record of this task.
    pub fn is_revised(&self, task: &Task) -> bool {
        let restored_before = self.unarchived.as_deref().map_or(0, |it| it.progress.restored_before);
        task.reopened || task.was_retried() || task.acknowledged.is_some() || task.order < restored_before
    }

    /// Returns true if a task that was read from the archive may have had a later outcome that was never archived.
    pub fn may_be_outdated(&self, archived: &Task) -> bool {
        let bounds = self.unarchived.as_deref().and_then(|it| it.progress.outdated);
        self.state_of(archived.id).is_some_and(|state| state != archived.state())
            || bounds.is_some_and(|it| {
                (it.submitted_min_ms..=it.submitted_max_ms).contains(&archived.submitted_ms)
                    && archived.finished_ms <= Some(it.finished_max_ms)
            })
    }

    /// Returns true if an archived task finished before the end of a gap for which no leader recorded the lost retries. `gaps`
    /// are those that the archive has stored.
    pub fn precedes_untracked_gap(&self, archived: &Task, gaps: &[Gap]) -> bool {
        let Some(Unarchived { progress, .. }) = self.unarchived.as_deref() else { return false };
        let since_ms = progress.tracked_since_ms.unwrap_or(u64::MAX);
        let mut gaps =
            gaps.iter().copied().chain(progress.gap).chain(progress.open.and_then(|open| open.gap));
        gaps.any(|gap| {
            gap.tasks > 0
                && gap.from_ms < since_ms
                && archived.finished_ms <= Some(gap.until_ms.min(since_ms))
        })
    }

    /// Returns true if the leader has no archive, and is known to have purged a task in this state.
    pub fn has_discarded(&self, state: proto::task::TaskState) -> bool {
        self.unarchived.is_none() && self.purged.has_seen(state)
    }

    /// Stores the gap if it has grown. Entries precede tombstones in the log, so no task disappears without being counted.
    pub(super) fn save_gap(&mut self) {
        if self.unarchived.as_deref().is_some_and(|backlog| backlog.is_gap_unsaved) {
            self.save_progress();
        }
    }

    fn save_progress(&mut self) {
        if let Some(mut backlog) = self.unarchived.take() {
            self.put_entry(Owner::Archive, ENTRY, &backlog.progress);
            backlog.is_gap_unsaved = false;
            self.unarchived = Some(backlog);
        }
    }
}
