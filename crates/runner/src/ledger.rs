//! The ledger of finished attempts: reports outcomes until a leader acknowledges them, then retains them for a while. Does no IO,
//! and all its collections are bounded.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::time::Duration;

use foldhash::fast::RandomState;
use proto::AttemptId;
use proto::runner::Outcome;
use proto::task::AttemptEnd;

use crate::readers::{Read, Readers};

/// Upper bound on the outcomes that no leader has acknowledged. At the limit the runner starts no new attempts, so that memory
/// stays bounded while there is no leader.
pub const UNACKNOWLEDGED_MAX: usize = 16_384;
/// Upper bound on the results and tails that no leader has acknowledged, in bytes. At the limit the runner starts no new attempts,
/// so only the attempts that are already running can exceed it.
const RETURNED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Upper bound on the checkpoints, results and tails in one message, in bytes. Keeps the message well below the size of a frame.
pub(crate) const REPORT_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Upper bound on the acknowledged attempts without a directory that stay in memory. They are retained so that a repeated start
/// does not run them again.
const RETAINED_IDS_MAX: usize = 16_384;
/// Upper bound on the attempts that are stored only because their output is not archived yet. Every boot reads all of them.
const HELD_MAX: usize = 50_000;

/// Limits on the stored output of acknowledged attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// Upper bound on the number of attempts.
    pub attempts_max: usize,
    /// Upper bound on the total size, in bytes.
    pub bytes_max: u64,
    /// Time after an attempt finishes at which its output is deleted, by this node's wall clock.
    pub age_max: Duration,
}

impl Default for Retention {
    /// Returns limits of 10,000 attempts, 1 GiB and 30 days.
    fn default() -> Self {
        let age_max = Duration::from_secs(30 * 24 * 60 * 60);
        Self { attempts_max: 10_000, bytes_max: 1 << 30, age_max }
    }
}

/// Returns the size of an outcome's result and tail, in bytes.
pub(crate) fn returned_bytes(outcome: &Outcome) -> usize {
    outcome.result.iter().chain(&outcome.tail).map(|text| text.len()).sum()
}

#[derive(Debug)]
struct Entry {
    /// The outcome. Its result and tail are dropped when a leader acknowledges it.
    outcome: Outcome,
    /// Position in the queue of outcomes to report; none once a leader has acknowledged the outcome.
    report: Option<u64>,
    on_disk: Option<u64>,
    /// Sort key among the attempts whose output is stored; none if this attempt's output is not.
    retained: Option<RetentionKey>,
    archiving: Archiving,
}

/// The reason why an attempt's directory must not be removed yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Archiving {
    /// The archive has the output, or does not need it.
    Done,
    Pending,
    /// The directory is stored only until its output is archived.
    Held {
        key: RetentionKey,
        is_purged: bool,
    },
}

/// Sort key of a stored attempt: whether it failed, then the order of acknowledgment.
type RetentionKey = (bool, u64);

/// The finished attempts of this node, and the pending work for each.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    retention: Retention,
    entries: HashMap<AttemptId, Entry, RandomState>,
    unacknowledged: BTreeMap<u64, AttemptId>,
    next_report: u64,
    retained_ids: VecDeque<AttemptId>,
    /// Attempts whose output is stored, with its size. Failed attempts sort last.
    retained: BTreeMap<RetentionKey, (AttemptId, u64)>,
    /// Number and total size of the stored attempts: first of those that did not fail, then of the failed ones.
    totals: [StoredTotal; 2],
    /// Attempts that retention has released but whose output is not archived yet, with their sizes.
    held: BTreeMap<RetentionKey, (AttemptId, u64)>,
    held_bytes: u64,
    /// Total size of the stored attempts that no leader has acknowledged, in bytes.
    unacknowledged_bytes: u64,
    /// Total size of the results and tails that no leader has acknowledged, in bytes.
    returned_bytes: usize,
    next_retained: u64,
    readers: Readers,
}

#[derive(Clone, Copy, Debug, Default)]
struct StoredTotal {
    attempts: usize,
    bytes: u64,
}

impl Ledger {
    pub(crate) fn new(retention: Retention) -> Self {
        Self { retention, ..Self::default() }
    }

    /// Adds a finished attempt. `on_disk` is the size of its directory, if it has one.
    pub(crate) fn ended(&mut self, outcome: Outcome, on_disk: Option<u64>) {
        let report = self.queue(outcome.attempt);
        self.unacknowledged_bytes += on_disk.unwrap_or(0);
        self.returned_bytes += returned_bytes(&outcome);
        self.entries.insert(
            outcome.attempt,
            Entry { outcome, report: Some(report), on_disk, retained: None, archiving: Archiving::Done },
        );
    }

    /// Adds an acknowledged attempt of an earlier daemon, read from the disk. Must be called in the order of acknowledgment.
    pub(crate) fn retain(&mut self, outcome: Outcome, bytes: u64) {
        let attempt = outcome.attempt;
        let entry =
            Entry { outcome, report: None, on_disk: Some(bytes), retained: None, archiving: Archiving::Done };
        self.entries.insert(attempt, entry);
        self.keep(attempt, bytes);
    }

    /// Keeps an attempt's directory until it is [`archived`](Self::archived), within the limit of bytes and [`HELD_MAX`].
    pub(crate) fn await_archive(&mut self, attempt: AttemptId) {
        if let Some(entry) = self.entries.get_mut(&attempt) {
            entry.archiving = Archiving::Pending;
        }
    }

    /// Records that the output of attempts is archived. Returns those whose directories are to be removed.
    pub(crate) fn archived(&mut self, mut attempts: Vec<AttemptId>) -> Vec<AttemptId> {
        attempts.retain(|attempt| self.release(*attempt));
        attempts
    }

    /// Returns true if output is stored only because it is not archived yet.
    pub(crate) fn awaits_archive(&self) -> bool {
        !self.held.is_empty()
    }

    /// Returns true if an attempt's task was purged, and its output is stored only for the archive.
    pub(crate) fn is_purged(&self, attempt: AttemptId) -> bool {
        let archiving = self.entries.get(&attempt).map(|entry| entry.archiving);
        matches!(archiving, Some(Archiving::Held { is_purged: true, .. }))
    }

    pub(crate) fn get(&self, attempt: AttemptId) -> Option<&Outcome> {
        self.entries.get(&attempt).map(|entry| &entry.outcome)
    }

    /// Records a read of an attempt's output. The attempt may still run.
    pub(crate) fn read(&mut self, attempt: AttemptId, read: Read, now_ms: u64) {
        self.readers.read(attempt, read, now_ms);
    }

    pub(crate) fn is_full(&self) -> bool {
        self.unacknowledged.len() >= UNACKNOWLEDGED_MAX || self.holds_too_many_results()
    }

    pub(crate) fn holds_too_many_results(&self) -> bool {
        self.returned_bytes >= RETURNED_BYTES_MAX
    }

    pub(crate) fn unacknowledged(&self) -> usize {
        self.unacknowledged.len()
    }

    /// Returns true if the attempt has finished and no leader has acknowledged its outcome.
    pub(crate) fn is_unacknowledged(&self, attempt: AttemptId) -> bool {
        self.entries.get(&attempt).is_some_and(|entry| entry.report.is_some())
    }

    /// Returns the attempts whose outcomes no leader has acknowledged, oldest first.
    pub(crate) fn unacknowledged_attempts(&self) -> impl Iterator<Item = AttemptId> {
        self.unacknowledged.values().copied()
    }

    /// Returns the unacknowledged outcomes that exist only in memory, oldest first.
    pub(crate) fn unstored(&self) -> impl Iterator<Item = &Outcome> {
        let entries = self.unacknowledged.values().filter_map(|attempt| self.entries.get(attempt));
        entries.filter(|entry| entry.on_disk.is_none()).map(|entry| &entry.outcome)
    }

    /// Returns the total stored size of finished attempts, in bytes.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.unacknowledged_bytes + self.held_bytes + self.totals.iter().map(|total| total.bytes).sum::<u64>()
    }

    /// Returns up to `count` unacknowledged outcomes, oldest first.
    pub(crate) fn to_report(&self, count: usize) -> Vec<Outcome> {
        let mut room = REPORT_BYTES_MAX;
        let fits = |outcome: &&Outcome| {
            let bytes = outcome.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.as_bytes().len());
            let left = room.checked_sub(bytes + returned_bytes(outcome));
            room = left.unwrap_or(0);
            left.is_some()
        };
        let outcomes = self.unacknowledged.values().take(count).filter_map(|attempt| self.get(*attempt));
        outcomes.take_while(fits).cloned().collect()
    }

    /// Processes a leader's response to a report of `reported`. Outcomes missing from `acknowledged` move to the back of the
    /// queue. Returns the acknowledged attempts that have a directory, so that the caller can remove all files but the output
    /// from it.
    pub(crate) fn acknowledged(
        &mut self,
        reported: &[AttemptId],
        acknowledged: &[AttemptId],
    ) -> Vec<AttemptId> {
        let mut tidy = Vec::new();
        for attempt in acknowledged {
            let Some(entry) = self.entries.get_mut(attempt) else { continue };
            let Some(report) = entry.report.take() else { continue };
            let on_disk = entry.on_disk;
            self.returned_bytes = self.returned_bytes.saturating_sub(returned_bytes(&entry.outcome));
            (entry.outcome.result, entry.outcome.tail) = (None, None);
            self.unacknowledged.remove(&report);
            self.unacknowledged_bytes = self.unacknowledged_bytes.saturating_sub(on_disk.unwrap_or(0));
            match on_disk {
                Some(bytes) => {
                    self.keep(*attempt, bytes);
                    tidy.push(*attempt);
                }
                None => self.retain_id(*attempt),
            }
        }
        if reported == acknowledged {
            return tidy;
        }
        for attempt in reported {
            if let Some(report) = self.entries.get(attempt).and_then(|entry| entry.report) {
                self.unacknowledged.remove(&report);
                let last = self.queue(*attempt);
                if let Some(entry) = self.entries.get_mut(attempt) {
                    entry.report = Some(last);
                }
            }
        }
        tidy
    }

    /// Returns attempts above the retention limits, whose directories are to be removed. They stay in memory for a while, because
    /// a repeated start may arrive late.
    ///
    /// The oldest successful attempts are removed first, and then the oldest failed ones. Once failed attempts use more than half
    /// of a limit, the oldest attempt of both kinds is removed first. Output that is being read is exempt from count and age, and
    /// is removed last for the limit of bytes. Unarchived output is removed only after all other output.
    pub(crate) fn surplus(&mut self, now_ms: u64) -> Vec<AttemptId> {
        let Retention { attempts_max, bytes_max, age_max } = self.retention;
        let age_ms = proto::millis(age_max);
        let mut surplus = Vec::new();
        self.readers.expire(now_ms);
        let stored = |attempt| self.entries.get(&attempt)?.retained;
        let mut being_read: BTreeSet<RetentionKey> = self.readers.iter().filter_map(stored).collect();
        loop {
            let oldest = [false, true].map(|failed| self.oldest(failed, &being_read));
            let is_old = |key: &RetentionKey| {
                let outcome = self.retained.get(key).and_then(|(attempt, _)| self.get(*attempt));
                outcome.is_some_and(|outcome| outcome.ended_ms.saturating_add(age_ms) < now_ms)
            };
            let [others, failures] = self.totals;
            let many = others.attempts + failures.attempts - being_read.len() > attempts_max;
            let large = others.bytes + failures.bytes + self.held_bytes > bytes_max;
            let alike =
                many && failures.attempts > attempts_max / 2 || large && failures.bytes > bytes_max / 2;
            let mut candidates = oldest.into_iter().flatten();
            let next = match candidates.clone().find(is_old) {
                Some(old) => Some(old),
                None if !many && !large => None,
                None if alike => candidates.min_by_key(|(_, order)| *order),
                None => candidates.next(),
            };
            let next = next.or_else(|| large.then(|| being_read.pop_first()).flatten());
            let Some((attempt, _)) = next.and_then(|key| self.retained.get(&key)).copied() else { break };
            if self.give_up(attempt) {
                surplus.push(attempt);
            }
        }
        while self.held_bytes > bytes_max || self.held.len() > HELD_MAX {
            let Some((attempt, _)) = self.held.values().next().copied() else { break };
            if !self.release(attempt) {
                break;
            }
            surplus.push(attempt);
        }
        surplus
    }

    /// Drops attempts whose tasks the leader has deleted. Returns those whose directories are to be removed.
    pub(crate) fn purge(&mut self, mut attempts: Vec<AttemptId>) -> Vec<AttemptId> {
        attempts.retain(|attempt| {
            let is_removable = self.give_up(*attempt);
            if let Some(Entry { archiving: Archiving::Held { is_purged, .. }, .. }) =
                self.entries.get_mut(attempt)
            {
                *is_purged = true;
            }
            is_removable
        });
        attempts
    }

    fn oldest(&self, failed: bool, except: &BTreeSet<RetentionKey>) -> Option<RetentionKey> {
        self.retained
            .range((failed, 0)..=(failed, u64::MAX))
            .map(|(key, _)| *key)
            .find(|key| !except.contains(key))
    }

    /// Adds an attempt to those whose output is stored, until a retention limit is reached.
    fn keep(&mut self, attempt: AttemptId, bytes: u64) {
        let Some(entry) = self.entries.get_mut(&attempt) else { return };
        let failed = !entry.outcome.end.is_success() && entry.outcome.end != AttemptEnd::Cancelled;
        let key = (failed, self.next_retained);
        self.next_retained += 1;
        entry.retained = Some(key);
        self.retained.insert(key, (attempt, bytes));
        let sum = &mut self.totals[usize::from(failed)];
        (sum.attempts, sum.bytes) = (sum.attempts + 1, sum.bytes + bytes);
    }

    /// Removes an attempt from those whose output is stored. Returns true if its directory is to be removed.
    fn give_up(&mut self, attempt: AttemptId) -> bool {
        let Some(entry) = self.entries.get_mut(&attempt) else { return false };
        let Some(key) = entry.retained.take() else { return false };
        if let Some((_, bytes)) = self.retained.remove(&key) {
            let sum = &mut self.totals[usize::from(key.0)];
            (sum.attempts, sum.bytes) = (sum.attempts - 1, sum.bytes - bytes);
            if entry.archiving == Archiving::Pending {
                // The entry stays, so a task that reuses the ID cannot get this attempt's number and directory.
                entry.archiving = Archiving::Held { key, is_purged: false };
                self.held.insert(key, (attempt, bytes));
                self.held_bytes += bytes;
                return false;
            }
        }
        entry.on_disk = None;
        self.retain_id(attempt);
        true
    }

    /// Stops waiting for the archive. Returns true if the attempt's directory is to be removed.
    fn release(&mut self, attempt: AttemptId) -> bool {
        let Some(entry) = self.entries.get_mut(&attempt) else { return false };
        let Archiving::Held { key, .. } = std::mem::replace(&mut entry.archiving, Archiving::Done) else {
            return false;
        };
        entry.on_disk = None;
        self.held_bytes -= self.held.remove(&key).map_or(0, |(_, bytes)| bytes);
        self.retain_id(attempt);
        true
    }

    fn retain_id(&mut self, attempt: AttemptId) {
        self.retained_ids.push_back(attempt);
        while self.retained_ids.len() > RETAINED_IDS_MAX {
            if let Some(oldest) = self.retained_ids.pop_front() {
                self.entries.remove(&oldest);
            }
        }
    }

    fn queue(&mut self, attempt: AttemptId) -> u64 {
        let report = self.next_report;
        self.next_report += 1;
        self.unacknowledged.insert(report, attempt);
        report
    }
}

#[cfg(test)]
mod tests {
    use proto::TaskId;

    use super::*;

    fn id(n: u128) -> AttemptId {
        AttemptId { task: TaskId::from_u128(n), number: 1 }
    }

    fn outcome(n: u128) -> Outcome {
        let end = AttemptEnd::Exited { code: 0 };
        let attempt = id(n);
        Outcome {
            attempt,
            end,
            started_ms: None,
            ended_ms: 0,
            output_bytes: 0,
            checkpoint: None,
            node_failed: false,
            leftovers: None,
            usage: None,
            result: None,
            tail: None,
            output_line: None,
        }
    }

    fn order(ledger: &Ledger) -> Vec<u128> {
        ledger.to_report(99).iter().map(|outcome| outcome.attempt.task.as_u128()).collect()
    }

    #[test]
    fn reported_until_acknowledged_and_the_stuck_hold_up_nobody() {
        let mut ledger = Ledger::new(Retention::default());
        (1..=4).for_each(|n| ledger.ended(outcome(n), None));
        assert_eq!(order(&ledger), [1, 2, 3, 4]);
        let tidy = ledger.acknowledged(&[id(1), id(2)], &[id(2), id(77)]);
        assert_eq!((tidy, order(&ledger)), (vec![], vec![3, 4, 1]));
        assert_eq!(ledger.get(id(2)), Some(&outcome(2)), "a repeated start must not run it again");
    }

    #[test]
    fn large_results_are_reported_in_parts_and_stop_new_starts() {
        let mut ledger = Ledger::new(Retention::default());
        let result: Box<str> = "7".repeat(proto::worker::RESULT_BYTES_MAX).into();
        let count = RETURNED_BYTES_MAX / result.len();
        for n in 0..count {
            assert!(!ledger.is_full());
            ledger.ended(Outcome { result: Some(result.clone()), ..outcome(n as u128) }, None);
        }
        assert!(ledger.is_full());
        let reported: Vec<_> = ledger.to_report(count).iter().map(|outcome| outcome.attempt).collect();
        assert_eq!(reported.len(), REPORT_BYTES_MAX / result.len());
        ledger.acknowledged(&reported, &reported);
        assert!(!ledger.is_full());
        assert_eq!(ledger.get(id(0)), Some(&outcome(0)), "an acknowledged result is dropped");
    }

    #[test]
    fn directories_are_kept_within_the_retention() {
        let mut ledger =
            Ledger::new(Retention { attempts_max: 3, bytes_max: 100, age_max: Duration::from_millis(7) });
        ledger.retain(outcome(1), 10);
        (2..=4).for_each(|n| ledger.ended(outcome(n), Some(10)));
        assert_eq!(ledger.acknowledged(&[id(2)], &[id(2), id(3), id(4)]), [id(2), id(3), id(4)]);
        assert_eq!(ledger.surplus(7), [id(1)], "too many");
        ledger.ended(outcome(5), Some(85));
        assert_eq!(ledger.surplus(7), [], "what nobody has acknowledged is no surplus");
        ledger.acknowledged(&[], &[id(5)]);
        assert_eq!(ledger.surplus(7), [id(2), id(3)], "too many, and then too large");
        assert_eq!(ledger.surplus(8), [id(4), id(5)], "too old");
        assert_eq!(ledger.unacknowledged(), 0);
        assert!(ledger.get(id(2)).is_some(), "a repeated start must not run it again");
    }

    #[test]
    fn the_output_of_failures_outlives_that_of_successes_and_no_task() {
        let retention = Retention { attempts_max: 4, bytes_max: 1_000, ..Retention::default() };
        let mut ledger = Ledger::new(retention);
        let failed = |n| Outcome { end: AttemptEnd::Exited { code: 1 }, ..outcome(n) };
        ledger.retain(failed(1), 10);
        (2..=9).for_each(|n| ledger.retain(outcome(n), 10));
        assert_eq!(ledger.surplus(0), [2, 3, 4, 5, 6].map(id));
        (10..=12).for_each(|n| ledger.retain(failed(n), 10));
        assert_eq!(ledger.surplus(0), [1, 7, 8].map(id), "they have more than half of the room");
        ledger.retain(failed(13), 990);
        assert_eq!(ledger.surplus(0), [9, 10, 11].map(id), "in bytes too");
        ledger.ended(outcome(14), Some(10));
        let forgotten = ledger.purge([12, 12, 14, 99].map(id).to_vec());
        assert_eq!(forgotten, [id(12)], "once, and not what has yet to be reported");
        assert_eq!(ledger.retained.len(), 1);
    }

    #[test]
    fn output_that_is_being_read_is_exempt_from_the_count_but_not_from_the_bytes() {
        let mut ledger = Ledger::new(Retention { attempts_max: 1, bytes_max: 100, ..Retention::default() });
        (1..=5).for_each(|n| ledger.retain(outcome(n), 10));
        ledger.read(id(1), Read::Part, 0);
        ledger.read(id(2), Read::Paused, 0);
        ledger.read(id(3), Read::Last, 0);
        assert_eq!(ledger.surplus(1), [3, 4].map(id), "3 was read to its end");
        ledger.read(id(1), Read::Last, 1);
        ledger.read(id(2), Read::Last, 1);
        assert_eq!(ledger.surplus(2), [id(1)], "another reader of 2 is blocked");
        assert_eq!(ledger.surplus(60_000), [id(2)], "that reader is gone");
        ledger.read(id(5), Read::Paused, 60_000);
        ledger.retain(outcome(6), 95);
        ledger.read(id(6), Read::Paused, 60_000);
        assert_eq!(ledger.surplus(60_001), [id(5)]);
    }

    #[test]
    fn unarchived_output_is_exempt_from_purges_count_and_age_but_not_from_the_bytes() {
        let mut ledger =
            Ledger::new(Retention { attempts_max: 2, bytes_max: 100, age_max: Duration::from_millis(7) });
        (1..=5).for_each(|n| ledger.retain(outcome(n), 10));
        [1, 2, 4, 5].into_iter().for_each(|n| ledger.await_archive(id(n)));
        assert_eq!(ledger.purge(vec![id(1)]), []);
        assert_eq!(ledger.surplus(0), [id(3)]);
        assert_eq!([1, 2].map(|n| ledger.is_purged(id(n))), [true, false]);
        assert_eq!(ledger.archived(vec![id(2), id(5)]), [id(2)], "5 is within the limits");
        assert_eq!((ledger.surplus(8), ledger.stored_bytes()), (vec![id(5)], 20));

        ledger.retain(Outcome { ended_ms: 8, ..outcome(6) }, 85);
        ledger.retain(Outcome { ended_ms: 8, ..outcome(7) }, 1);
        ledger.await_archive(id(6));
        assert_eq!(ledger.surplus(8), [id(7), id(1)], "archived output goes first");
        assert_eq!(ledger.archived(vec![id(1), id(4), id(6)]), [id(4), id(6)]);
        assert!(!ledger.awaits_archive() && ledger.stored_bytes() == 0);
    }

    #[test]
    fn the_attempts_that_wait_for_the_archive_are_bounded() {
        let mut ledger = Ledger::new(Retention { attempts_max: 0, ..Retention::default() });
        for n in 0..=HELD_MAX as u128 {
            ledger.retain(outcome(n), 1);
            ledger.await_archive(id(n));
        }
        assert_eq!(ledger.surplus(0), [id(0)]);
    }

    #[test]
    fn memory_of_what_left_no_trace_on_disk_is_bounded() {
        let mut ledger = Ledger::new(Retention::default());
        for n in 0..3 * RETAINED_IDS_MAX as u128 {
            ledger.ended(outcome(n), None);
            ledger.acknowledged(&[id(n)], &[id(n)]);
        }
        assert_eq!(ledger.entries.len(), RETAINED_IDS_MAX);
    }
}
