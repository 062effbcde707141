//! The output of one attempt.

use std::cmp::Reverse;

use clock::Instant;
use proto::output::{Channel, Piece};

use crate::facts::{Admission, End};
use crate::tail::{Misaligned, Tail};

/// Size that is charged for a buffer's entries in the indices, its names and the allocator's overhead.
const INDEX_BYTES: usize = 384;

/// The order in which the buffers of a kind are evicted. The numbers of the first two are ages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    /// The attempt has ended, and the archive needs nothing of it.
    Settled(u64),
    /// The attempt has ended, and its log waits for the archive.
    Unarchived(u64),
    /// The attempt runs, and its tails have this capacity.
    Running(Reverse<usize>),
}

/// The progress of a log's upload to the archive.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Upload {
    /// The offset up to which the archive has confirmed the log.
    pub(super) archived: u64,
    /// The offset up to which the uploader has received the log.
    pub(super) offered: u64,
    pub(super) is_last_offered: bool,
    pub(super) is_last_archived: bool,
    /// Whether the attempt was considered for a gap of the archive.
    pub(super) is_in_gap: bool,
}

#[derive(Debug)]
pub(crate) struct Buffer {
    pub(crate) admission: Admission,
    pub(crate) log: Tail,
    pub(crate) stream: Tail,
    /// Whether the attempt runs, and the tracker of this term will report its end.
    pub(super) is_tracked: bool,
    pub(super) created: Instant,
    /// The position in the order of eviction and of uploads.
    pub(super) sequence: u64,
    pub(super) upload: Upload,
}

impl Buffer {
    pub(super) fn new(admission: Admission, now: Instant) -> Self {
        Self {
            is_tracked: admission.end.is_none(),
            admission,
            log: Tail::default(),
            stream: Tail::default(),
            created: now,
            sequence: 0,
            upload: Upload::default(),
        }
    }

    /// Returns the size that counts toward the budget, in bytes.
    pub(super) fn cost(&self) -> usize {
        let names = self.admission.kind.len() + size_of_val(&*self.admission.ancestors);
        size_of::<Self>() + INDEX_BYTES + names + self.capacity()
    }

    pub(super) fn capacity(&self) -> usize {
        self.log.capacity() + self.stream.capacity()
    }

    /// Records whether and how the attempt has ended.
    pub(super) fn set_end(&mut self, end: Option<End>) {
        let was_bulk = self.is_bulk();
        self.admission.end = end;
        self.is_tracked = end.is_none();
        if was_bulk && !self.is_bulk() {
            // The log so far is in bulk files, which the size limit deletes first. It is uploaded again.
            let start = self.log.start();
            self.upload = Upload {
                archived: start,
                offered: start,
                is_in_gap: self.upload.is_in_gap,
                ..Upload::default()
            };
        }
    }

    /// Appends a piece to its channel, up to the recorded size.
    pub(super) fn append(&mut self, piece: &Piece) -> Result<Appended, Misaligned> {
        let sizes = self.admission.end.map(|end| end.sizes.unwrap_or_default());
        let (tail, size) = match piece.channel {
            Channel::Log => (&mut self.log, sizes.map(|sizes| sizes.log_bytes)),
            _ => (&mut self.stream, sizes.map(|sizes| sizes.stream_bytes)),
        };
        let before = tail.end();
        let limit = size.unwrap_or(u64::MAX);
        let received = tail.append(piece, limit)? as u64;
        let end = tail.end();
        if piece.channel == Channel::Log && end > before {
            // An attempt that was lost can still report its success, with a longer log.
            self.upload.is_last_offered = false;
            self.upload.is_last_archived = false;
        }
        let exceeds = end >= limit && piece.offset + piece.text.len() as u64 > limit;
        Ok(Appended { next: (!exceeds).then_some(end), received, skipped: end - before - received })
    }

    /// Returns true if the attempt belongs to neither a schedule nor a run, and has not failed.
    pub(super) fn is_bulk(&self) -> bool {
        self.admission.is_standalone && self.admission.end.is_none_or(|end| !end.is_failure)
    }

    /// Returns the end of the attempt if its log lacks bytes that the worker has yet to send.
    pub(super) fn incomplete_end(&self) -> Option<End> {
        self.admission.end.filter(|end| end.sizes.is_some_and(|sizes| self.log.end() < sizes.log_bytes))
    }

    /// Returns true if no byte can follow the log.
    pub(super) fn is_log_complete(&self) -> bool {
        self.admission.end.is_some() && self.incomplete_end().is_none()
    }

    /// Returns the number of retained bytes of the log that the archive has not confirmed.
    pub(super) fn unarchived_bytes(&self) -> u64 {
        self.log.end().saturating_sub(self.upload.archived.max(self.log.start()))
    }

    /// Returns the number of retained bytes of the log that the uploader has not received.
    pub(super) fn unoffered_bytes(&self) -> u64 {
        self.log.end().saturating_sub(self.upload.offered.max(self.log.start()))
    }

    /// Returns true if an archive would lack bytes of the log, or its last piece.
    pub(super) fn needs_upload(&self) -> bool {
        let lacks_last = self.is_log_complete() && self.log.end() > 0 && !self.upload.is_last_archived;
        self.unarchived_bytes() > 0 || lacks_last
    }
}

/// The effect of a piece.
#[derive(Clone, Copy, Debug)]
pub(super) struct Appended {
    /// The offset at which the worker continues, or `None` if it has exceeded the recorded size.
    pub(super) next: Option<u64>,
    /// The number of new bytes.
    pub(super) received: u64,
    /// The number of bytes before the piece that the worker has dropped.
    pub(super) skipped: u64,
}
