//! The upload state of each attempt. Does no IO.
//!
//! The queue has an entry for each running attempt, and for each finished attempt with unarchived output. The ledger bounds the
//! latter.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;

use proto::AttemptId;
use proto::archive::{Gap, OutputBacklog};
use proto::runner::Outcome;
use proto::task::AttemptEnd;
use serde::{Deserialize, Serialize};

/// Size of the unarchived output that triggers an upload before the flush interval has passed, in bytes.
const URGENT_BYTES: u64 = 4 << 20;
/// Number of finished attempts that triggers such an upload.
const URGENT_ATTEMPTS: usize = 1_024;
/// Size that the retention limit charges for each attempt in addition to its output, in bytes.
const ATTEMPT_BYTES: u64 = 4_096;

/// The part of an attempt's output that is in the archive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// The start time in the attempt's pieces, in Unix milliseconds. It does not change after a piece was read.
    pub(super) started_ms: Option<u64>,
    /// The offset after the last byte.
    pub(super) offset: u64,
    /// Whether the last piece is included.
    pub(super) is_complete: bool,
}

/// The upload of one attempt's output.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Upload {
    pub(super) archived: Progress,
    /// The furthest point that pieces were returned for.
    pub(super) offered: Progress,
    /// The known size of the output, in bytes. It is final once the attempt has finished.
    pub(super) end: u64,
    /// Whether the task belongs to neither a schedule nor a run and, once the attempt has finished, it has not failed.
    pub(super) is_bulk: bool,
    /// The attempt's end time in Unix milliseconds, and its key in [`Queue::ended`].
    pub(super) ended: Option<(u64, u64)>,
    /// The number of reads that have failed.
    pub(super) failures: u32,
    /// Whether the attempt was counted in a gap.
    is_in_gap: bool,
}

impl Upload {
    pub(crate) fn new(is_standalone: bool) -> Self {
        Self { is_bulk: is_standalone, ..Self::default() }
    }

    pub(super) fn resume(is_standalone: bool, archived: Progress, end: u64) -> Self {
        Self { archived, offered: archived, end, ..Self::new(is_standalone) }
    }

    pub(super) fn pending_bytes(&self) -> u64 {
        self.end.saturating_sub(self.archived.offset)
    }
}

/// The attempts whose output may have to be archived.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    uploads: HashMap<AttemptId, Upload>,
    running: BTreeSet<AttemptId>,
    /// The running checks of polling tasks, each with the exit codes after which its output is not archived.
    checks: HashMap<AttemptId, Vec<i32>>,
    /// The running attempt that was measured last.
    measured_last: Option<AttemptId>,
    /// The finished attempts, oldest first.
    ended: BTreeMap<u64, AttemptId>,
    next_ended: u64,
    /// The attempts whose output was archived completely, until the owner loop takes them.
    archived: Vec<AttemptId>,
    gap: Option<Gap>,
    /// Whether retention is waiting for the archive.
    is_awaited: bool,
    output_bytes_max: u64,
    retention_bytes_max: u64,
}

impl Queue {
    /// Creates a queue for a runner with these limits on the output of one attempt and of all finished attempts.
    pub(crate) fn new(output_bytes_max: u64, retention_bytes_max: u64) -> Self {
        Self { output_bytes_max, retention_bytes_max, ..Self::default() }
    }

    pub(crate) fn started(&mut self, attempt: AttemptId, upload: Upload) {
        self.uploads.insert(attempt, upload);
        self.running.insert(attempt);
    }

    /// Withholds the output of a running attempt until it has finished with none of these exit codes, if
    /// there are any.
    pub(crate) fn set_not_yet_codes(&mut self, attempt: AttemptId, codes: Vec<i32>) {
        if !codes.is_empty() {
            self.checks.insert(attempt, codes);
        }
    }

    /// Records that an attempt has finished. Returns true if it has output to archive.
    pub(crate) fn ended(&mut self, outcome: &Outcome, has_directory: bool) -> bool {
        let attempt = outcome.attempt;
        let not_yet_codes = self.checks.remove(&attempt).unwrap_or_default();
        let is_repeated = matches!(outcome.end, AttemptEnd::Exited { code } if not_yet_codes.contains(&code));
        if !self.running.remove(&attempt) {
            return false;
        }
        let Some(mut upload) = self.uploads.remove(&attempt) else { return false };
        upload.end = upload.end.max(outcome.output_bytes).max(upload.archived.offset);
        if is_repeated || !has_directory || upload.end == 0 || upload.archived.is_complete {
            return false;
        }
        if upload.is_bulk && !outcome.end.is_success() && outcome.end != AttemptEnd::Cancelled {
            // The output so far is in bulk files, which the size limit deletes first. It is uploaded again.
            (upload.is_bulk, upload.archived.offset, upload.offered.offset) = (false, 0, 0);
        }
        upload.offered.started_ms = upload.offered.started_ms.or(outcome.started_ms);
        upload.ended = Some((outcome.ended_ms, self.next_ended));
        self.ended.insert(self.next_ended, attempt);
        self.next_ended += 1;
        self.uploads.insert(attempt, upload);
        true
    }

    pub(crate) fn is_bulk(&self, attempt: AttemptId) -> bool {
        self.uploads.get(&attempt).is_some_and(|upload| upload.is_bulk)
    }

    /// Records that an attempt's directory is being removed. Unarchived output in it is counted in the gap.
    pub(crate) fn dropped(&mut self, attempt: AttemptId) {
        self.lost(attempt);
        self.remove(attempt);
    }

    /// Counts a finished attempt in the gap, once.
    pub(super) fn lost(&mut self, attempt: AttemptId) {
        if let Some(upload) = self.uploads.get_mut(&attempt)
            && let Some((at_ms, _)) = upload.ended
            && !std::mem::replace(&mut upload.is_in_gap, true)
        {
            self.gap = Some(proto::archive::merge_gaps(proto::archive::gap(0, 1, at_ms..=at_ms), self.gap));
        }
    }

    fn remove(&mut self, attempt: AttemptId) {
        if let Some((_, key)) = self.uploads.get(&attempt).and_then(|upload| upload.ended) {
            self.ended.remove(&key);
            self.uploads.remove(&attempt);
        }
    }

    pub(crate) fn take_gap(&mut self) -> Option<Gap> {
        self.gap.take()
    }

    pub(crate) fn take_archived(&mut self) -> Vec<AttemptId> {
        std::mem::take(&mut self.archived)
    }

    pub(crate) fn set_awaited(&mut self, is_awaited: bool) {
        self.is_awaited = is_awaited;
    }

    /// Returns up to `count` running attempts, starting after those of the previous call.
    pub(super) fn next_running(&mut self, count: usize) -> Vec<AttemptId> {
        let after = self.measured_last.map_or(Bound::Unbounded, Bound::Excluded);
        let next = self.running.range((after, Bound::Unbounded)).chain(&self.running);
        let next: Vec<_> = next.take(count.min(self.running.len())).copied().collect();
        self.measured_last = next.last().copied();
        next
    }

    pub(super) fn measured(&mut self, attempt: AttemptId, end: u64) {
        if let Some(upload) = self.uploads.get_mut(&attempt) {
            upload.end = upload.end.max(end);
        }
    }

    pub(super) fn backlog(&self) -> OutputBacklog {
        let (running, ended) = self.pending(URGENT_ATTEMPTS);
        let bytes = running.iter().chain(&ended).map(|(_, upload)| upload.pending_bytes());
        let bytes = bytes.fold(0, u64::saturating_add);
        let stored_bytes = bytes.saturating_add(ended.len() as u64 * ATTEMPT_BYTES);
        let attempts = (running.len() + self.ended.len()) as u64;
        // Rotation removes a file after another quarter of the output limit, at the earliest.
        let is_large = bytes >= URGENT_BYTES.min(self.output_bytes_max / 8)
            || stored_bytes >= self.retention_bytes_max / 4
            || ended.len() >= URGENT_ATTEMPTS;
        let is_awaited = self.is_awaited && !ended.is_empty();
        OutputBacklog { attempts, is_urgent: attempts > 0 && (is_large || is_awaited) }
    }

    /// Returns the running attempts that have unarchived output, and the oldest `ended_max` finished attempts.
    pub(super) fn pending(&self, ended_max: usize) -> (Uploads, Uploads) {
        let upload = |attempt: &AttemptId| Some((*attempt, *self.uploads.get(attempt)?));
        let running = self.running.iter().filter(|attempt| !self.checks.contains_key(attempt));
        let running = running.filter_map(upload).filter(|(_, upload)| upload.pending_bytes() > 0);
        (running.collect(), self.ended.values().take(ended_max).filter_map(upload).collect())
    }

    /// Records that pieces up to `offered` were read, and whether a read has failed.
    pub(super) fn offered(&mut self, attempt: AttemptId, offered: Progress, has_failed: bool) {
        if let Some(upload) = self.uploads.get_mut(&attempt) {
            upload.failures += u32::from(has_failed);
            upload.offered = Progress {
                started_ms: offered.started_ms,
                offset: offered.offset.max(upload.offered.offset),
                is_complete: offered.is_complete || upload.offered.is_complete,
            };
        }
    }

    /// Records archived pieces. Returns the new progress of each attempt. Ignores pieces that were not offered, which belong to an
    /// earlier attempt with the same ID.
    pub(super) fn confirm(&mut self, pieces: Vec<(AttemptId, u64, bool)>) -> BTreeMap<AttemptId, Progress> {
        let mut changed = BTreeMap::new();
        for (attempt, offset, is_complete) in pieces {
            let Some(Upload { archived, offered, .. }) = self.uploads.get_mut(&attempt) else { continue };
            if offset > offered.offset || (is_complete && !offered.is_complete) {
                continue;
            }
            let offset = offset.max(archived.offset);
            *archived = Progress { started_ms: offered.started_ms, offset, is_complete };
            changed.insert(attempt, *archived);
            if is_complete {
                self.remove(attempt);
                self.archived.push(attempt);
            }
        }
        changed
    }
}

pub(super) type Uploads = Vec<(AttemptId, Upload)>;
