//! The buffers of all attempts, within one budget.

mod backlog;
mod budget;
mod buffer;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use clock::Instant;
use proto::archive::Gap;
use proto::output::Piece;
use proto::{AttemptId, Incarnation};

use self::backlog::URGENT_LOG_BYTES;
use self::budget::Budget;
pub(crate) use self::buffer::Buffer;
use self::buffer::Rank;
use crate::facts::{Admission, End};
use crate::tail::Tail;

/// The total size of the buffers, including their bookkeeping, in bytes.
pub const BYTES_MAX: usize = 64 << 20;

/// The size of the buffers, and the volume that has passed through them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutputUsage {
    /// The current size of the buffers, including their bookkeeping.
    pub buffered_bytes: u64,
    /// The current number of attempts that have a buffer.
    pub attempts: u64,
    /// The number of bytes that workers have sent, without repetitions.
    pub received_bytes: u64,
    /// The number of bytes that workers have skipped, or that were evicted from running attempts and from
    /// unarchived logs.
    pub dropped_bytes: u64,
}

/// The buffers and their indices. A buffer is changed only between [`take`](Self::take) and
/// [`put`](Self::put), which maintain the indices.
#[derive(Debug)]
pub(crate) struct Buffers {
    bytes_max: usize,
    archives: bool,
    /// Whether this node is the leader. Otherwise only unarchived logs are retained.
    is_serving: bool,
    buffers: BTreeMap<AttemptId, Box<Buffer>>,
    budget: Budget,
    /// The logs that wait for the archive, by their buffers' sequence numbers.
    unarchived: BTreeMap<u64, AttemptId>,
    unarchived_bytes: u64,
    /// The number of waiting logs that have reached [`URGENT_LOG_BYTES`].
    large_logs: usize,
    /// The ended attempts whose logs lack their last bytes and are in no gap yet, by deadline.
    incomplete: BTreeSet<(Instant, AttemptId)>,
    gap: Option<Gap>,
    sequence: u64,
    received_bytes: u64,
    dropped_bytes: u64,
}

impl Buffers {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            archives: false,
            is_serving: false,
            buffers: BTreeMap::new(),
            budget: Budget::default(),
            unarchived: BTreeMap::new(),
            unarchived_bytes: 0,
            large_logs: 0,
            incomplete: BTreeSet::new(),
            gap: None,
            sequence: 0,
            received_bytes: 0,
            dropped_bytes: 0,
        }
    }

    pub(crate) const fn archives(&self) -> bool {
        self.archives
    }

    pub(crate) const fn begin_term(&mut self, archives: bool) {
        self.archives = archives;
        self.is_serving = true;
    }

    /// Frees everything except the logs that wait for the archive.
    pub(crate) fn end_term(&mut self) {
        self.is_serving = false;
        self.budget = Budget::default();
        self.incomplete.clear();
        self.unarchived_bytes = 0;
        self.large_logs = 0;
        let mut buffers = std::mem::take(&mut self.buffers);
        for id in std::mem::take(&mut self.unarchived).into_values() {
            if let Some(mut buffer) = buffers.remove(&id) {
                buffer.stream = Tail::default();
                buffer.is_tracked = false;
                self.put(buffer);
            }
        }
    }

    pub(crate) fn usage(&self) -> OutputUsage {
        OutputUsage {
            buffered_bytes: self.budget.bytes() as u64,
            attempts: self.buffers.len() as u64,
            received_bytes: self.received_bytes,
            dropped_bytes: self.dropped_bytes,
        }
    }

    /// Returns the buffer of an attempt, unless it belongs to another task with the same ID.
    pub(crate) fn get(&self, id: AttemptId, submitted_ms: u64) -> Option<&Buffer> {
        self.buffers.get(&id).map(|it| &**it).filter(|it| it.admission.submitted_ms == submitted_ms)
    }

    /// Like [`get`](Self::get), for the first of the task's attempts from `id` on that has a buffer.
    pub(crate) fn first_from(&self, id: AttemptId, submitted_ms: u64) -> Option<&Buffer> {
        let of_task = self.buffers.range(id..=AttemptId { number: u32::MAX, ..id });
        of_task.map(|(_, it)| &**it).find(|it| it.admission.submitted_ms == submitted_ms)
    }

    /// Returns the session of an attempt that is known to be running.
    pub(crate) fn writer(&self, id: AttemptId) -> Option<Incarnation> {
        self.buffers.get(&id).filter(|it| it.is_tracked).map(|it| it.admission.incarnation)
    }

    /// Creates or updates the buffer of an attempt. [`append`](Self::append) must follow.
    pub(crate) fn admit(&mut self, now: Instant, admission: &Admission) {
        let identity = |it: &Admission| (it.submitted_ms, it.assigned_ms, it.incarnation);
        let buffer = match self.take(admission.attempt) {
            Some(mut buffer) if identity(&buffer.admission) == identity(admission) => {
                buffer.set_end(admission.end);
                buffer
            }
            earlier => {
                if let Some(earlier) = earlier {
                    self.discard(*earlier);
                }
                let mut buffer = Box::new(Buffer::new(admission.clone(), now));
                buffer.sequence = self.next_sequence();
                buffer
            }
        };
        self.put(buffer);
    }

    /// Appends a piece to the buffer of its attempt. Returns the offset at which the worker continues, or
    /// `None` if the piece is rejected. [`evict`](Self::evict) must follow.
    pub(crate) fn append(&mut self, piece: &Piece) -> Option<u64> {
        let mut buffer = self.take(piece.attempt)?;
        let appended = buffer.append(piece);
        self.put(buffer);
        let appended = appended.ok()?;
        self.received_bytes += appended.received;
        self.dropped_bytes = self.dropped_bytes.saturating_add(appended.skipped);
        appended.next
    }

    /// Returns the properties with which an attempt was admitted.
    pub(crate) fn admission(&self, id: AttemptId) -> Option<&Admission> {
        self.buffers.get(&id).map(|buffer| &buffer.admission)
    }

    pub(crate) fn ended(&mut self, id: AttemptId, end: End) {
        if self.writer(id).is_some()
            && let Some(mut buffer) = self.take(id)
        {
            buffer.set_end(Some(end));
            buffer.sequence = self.next_sequence();
            self.put(buffer);
        }
    }

    /// Frees space until the buffers fit into the budget. A running attempt loses its older bytes, but keeps
    /// its offsets for as long as possible, so that its worker does not send them again.
    pub(crate) fn evict(&mut self) {
        while self.budget.bytes() > self.bytes_max
            && let Some(mut buffer) = self.budget.victim().and_then(|id| self.take(id))
        {
            if buffer.is_tracked && buffer.capacity() > 0 {
                let unoffered = buffer.unoffered_bytes();
                let Buffer { log, stream, .. } = &mut *buffer;
                let tail = if log.capacity() >= stream.capacity() { log } else { stream };
                let before = tail.len();
                tail.shrink();
                self.dropped_bytes = self.dropped_bytes.saturating_add((before - tail.len()) as u64);
                if buffer.unoffered_bytes() < unoffered {
                    self.count_in_gap(&mut buffer);
                }
                self.put(buffer);
            } else {
                self.discard(*buffer);
            }
        }
    }

    /// Accounts for a buffer that was taken and is not put back.
    fn discard(&mut self, mut buffer: Buffer) {
        let unoffered = buffer.unoffered_bytes();
        if self.archives && (unoffered > 0 || buffer.incomplete_end().is_some()) {
            self.dropped_bytes = self.dropped_bytes.saturating_add(unoffered);
            self.count_in_gap(&mut buffer);
        }
    }

    const fn next_sequence(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    fn rank(&self, buffer: &Buffer) -> Rank {
        if buffer.is_tracked {
            Rank::Running(Reverse(buffer.capacity()))
        } else if self.unarchived.contains_key(&buffer.sequence) {
            Rank::Unarchived(buffer.sequence)
        } else {
            Rank::Settled(buffer.sequence)
        }
    }

    fn take(&mut self, id: AttemptId) -> Option<Box<Buffer>> {
        let buffer = self.buffers.remove(&id)?;
        self.budget.remove(&buffer.admission.kind, (self.rank(&buffer), id), buffer.cost());
        if self.unarchived.remove(&buffer.sequence).is_some() {
            self.unarchived_bytes -= buffer.unarchived_bytes();
            self.large_logs -= usize::from(buffer.unarchived_bytes() >= URGENT_LOG_BYTES);
        }
        if let Some(end) = buffer.admission.end {
            self.incomplete.remove(&(end.due, id));
        }
        Some(buffer)
    }

    fn put(&mut self, buffer: Box<Buffer>) {
        let id = buffer.admission.attempt;
        if self.archives {
            if buffer.needs_upload() {
                self.unarchived.insert(buffer.sequence, id);
                self.unarchived_bytes += buffer.unarchived_bytes();
                self.large_logs += usize::from(buffer.unarchived_bytes() >= URGENT_LOG_BYTES);
            }
            // After a handover, the worker sends the rest to the next leader.
            let awaited = buffer.incomplete_end().filter(|_| self.is_serving && !buffer.upload.is_in_gap);
            self.incomplete.extend(awaited.map(|end| (end.due, id)));
        }
        self.budget.add(&buffer.admission.kind, (self.rank(&buffer), id), buffer.cost());
        self.buffers.insert(id, buffer);
    }
}
