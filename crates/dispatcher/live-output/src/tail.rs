//! The most recent bytes of one channel.

use std::collections::VecDeque;
use std::ops::Range;

use proto::output::{CHANNEL_BYTES_MAX, Piece};

/// A contiguous range of UTF-8 text that begins and ends at character boundaries.
#[derive(Debug, Default)]
pub(crate) struct Tail {
    start: u64,
    bytes: VecDeque<u8>,
}

/// The error for a piece that contradicts the character boundaries of earlier ones.
#[derive(Debug)]
pub(crate) struct Misaligned;

const fn is_continuation(byte: u8) -> bool {
    byte & 0xc0 == 0x80
}

impl Tail {
    pub(crate) const fn start(&self) -> u64 {
        self.start
    }

    pub(crate) fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the allocated size, in bytes.
    pub(crate) fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    /// Appends the new part of a piece that lies below the offset `limit`, and returns its size. A piece
    /// that would leave a hole is ignored, unless it is the oldest that the worker has.
    pub(crate) fn append(&mut self, piece: &Piece, limit: u64) -> Result<usize, Misaligned> {
        if piece.offset > self.end() {
            if !piece.oldest || piece.offset > limit {
                return Ok(0);
            }
            *self = Self { start: piece.offset, bytes: VecDeque::new() };
        }
        let index = |offset: u64| offset.saturating_sub(piece.offset).min(piece.text.len() as u64) as usize;
        let new = index(self.end())..index(limit);
        if new.is_empty() {
            return Ok(0);
        }
        let text = piece.text.get(new).ok_or(Misaligned)?;
        self.drop_oldest((self.len() + text.len()).saturating_sub(CHANNEL_BYTES_MAX));
        let needed = self.len() + text.len();
        if needed > self.capacity() {
            let capacity = (self.capacity() * 2).min(CHANNEL_BYTES_MAX).max(needed);
            self.bytes.reserve_exact(capacity - self.len());
        }
        self.bytes.extend(text.as_bytes());
        Ok(text.len())
    }

    /// Drops at least `count` bytes, up to the next character boundary.
    fn drop_oldest(&mut self, count: usize) {
        let count = count.min(self.len());
        let count = count + self.bytes.range(count..).take_while(|byte| is_continuation(**byte)).count();
        self.bytes.drain(..count);
        self.start += count as u64;
    }

    /// Frees unused capacity if there is much of it, and otherwise the older half of the bytes.
    pub(crate) fn shrink(&mut self) {
        if self.capacity() - self.len() <= self.len() / 4 {
            self.drop_oldest(self.len().div_ceil(2));
        }
        self.bytes.shrink_to_fit();
    }

    /// Returns the positions in `bytes` of the retained part of a range of offsets.
    fn indices(&self, offsets: Range<u64>) -> Range<usize> {
        let index = |offset: u64| offset.saturating_sub(self.start).min(self.len() as u64) as usize;
        index(offsets.start)..index(offsets.end.max(offsets.start))
    }

    /// Copies the retained part of a range of offsets.
    pub(crate) fn copy(&self, offsets: Range<u64>) -> Vec<u8> {
        let Range { start, end } = self.indices(offsets);
        let (front, back) = self.bytes.as_slices();
        let split = front.len();
        [
            &front[start.min(split)..end.min(split)],
            &back[start.saturating_sub(split)..end.saturating_sub(split)],
        ]
        .concat()
    }

    /// Returns the first character boundary at or after `offset`.
    pub(crate) fn boundary_from(&self, offset: u64) -> u64 {
        let rest = self.bytes.range(self.indices(offset..u64::MAX));
        offset + rest.take_while(|byte| is_continuation(**byte)).count() as u64
    }
}
