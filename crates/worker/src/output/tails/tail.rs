//! The last bytes of one channel.

use std::collections::VecDeque;
use std::ops::Range;

use proto::AttemptId;
use proto::output::{CHANNEL_BYTES_MAX, Channel, Piece};

/// The retained text of a channel, and the position from which the leader needs it.
#[derive(Debug)]
pub(super) struct Tail {
    /// Whole UTF-8 characters.
    text: VecDeque<u8>,
    /// The offset of `text` in the channel.
    start: u64,
    /// The offset at which the leader continues. It is below `start` if unsent text was dropped.
    next: u64,
}

impl Tail {
    /// Creates an empty tail at `offset`.
    pub(super) fn at(offset: u64) -> Self {
        Self { text: VecDeque::new(), start: offset, next: 0 }
    }

    /// Returns the size of the retained text, in bytes.
    pub(super) fn len(&self) -> usize {
        self.text.len()
    }

    /// Returns the number of retained bytes that the leader lacks.
    pub(super) fn unsent(&self) -> usize {
        self.len() - self.first_unsent()
    }

    pub(super) fn is_acknowledged(&self) -> bool {
        self.next >= self.start + self.len() as u64
    }

    pub(super) fn continue_at(&mut self, offset: u64) {
        self.next = offset;
    }

    /// Appends text, and drops the oldest bytes above the limit.
    pub(super) fn append(&mut self, text: &str) {
        let skipped = text.ceil_char_boundary(text.len().saturating_sub(CHANNEL_BYTES_MAX));
        self.retain_last(CHANNEL_BYTES_MAX.saturating_sub(text.len()));
        self.start += skipped as u64;
        self.text.extend(&text.as_bytes()[skipped..]);
    }

    /// Drops the older half of the text, and frees its memory.
    pub(super) fn halve(&mut self) {
        self.retain_last(self.len() / 2);
        self.text.shrink_to_fit();
    }

    /// Returns up to `bytes_max` of the last bytes.
    pub(super) fn last(&self, bytes_max: usize) -> String {
        self.copy(self.boundary_from(self.len().saturating_sub(bytes_max))..self.len())
    }

    /// Returns up to `bytes_max` unsent bytes. An empty piece queries how much the leader has.
    pub(super) fn piece(&self, attempt: AttemptId, channel: Channel, bytes_max: usize) -> Piece {
        let first = self.first_unsent();
        let limit = self.len().min(first + bytes_max);
        let end = (first..=limit).rev().find(|index| self.is_boundary(*index)).unwrap_or(first);
        Piece {
            attempt,
            channel,
            offset: self.start + first as u64,
            text: self.copy(first..end),
            oldest: first == 0 && self.start > 0,
        }
    }

    fn first_unsent(&self) -> usize {
        self.boundary_from(usize::try_from(self.next.saturating_sub(self.start)).unwrap_or(usize::MAX))
    }

    fn retain_last(&mut self, bytes_max: usize) {
        let dropped = self.boundary_from(self.len().saturating_sub(bytes_max));
        self.text.drain(..dropped);
        self.start += dropped as u64;
    }

    /// Returns the first character boundary at or after `index`, or else the end.
    fn boundary_from(&self, index: usize) -> usize {
        (index..self.len()).find(|index| self.is_boundary(*index)).unwrap_or(self.len())
    }

    fn is_boundary(&self, index: usize) -> bool {
        self.text.get(index).is_none_or(|byte| byte & 0b1100_0000 != 0b1000_0000)
    }

    fn copy(&self, range: Range<usize>) -> String {
        let (front, back) = self.text.as_slices();
        let split = front.len();
        let front = &front[range.start.min(split)..range.end.min(split)];
        let back = &back[range.start.saturating_sub(split)..range.end.saturating_sub(split)];
        // The range lies on character boundaries, so the conversion cannot fail.
        String::from_utf8([front, back].concat()).unwrap_or_default()
    }
}
