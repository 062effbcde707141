//! Decides when the log is compacted, and how fast.

use std::ops::Range;

use super::Core;
use crate::log::codec::{Encoder, HEADER_BYTES};

/// Number of segments up to which the log is not compacted for having too many, even if they are nearly empty.
const SEGMENTS_FLOOR: u64 = 1024;

/// Live bytes for which the log may have one more segment, up to [`SPARSE_SEGMENTS_MAX`]. Merging small segments requires a pass
/// over all live records, so this is also about the amount that each small commit has to rewrite.
const SPARSE_LIVE_BYTES: u64 = 2 * 1024;

/// Upper bound on the segments that [`SPARSE_LIVE_BYTES`] allows. A new leader reads each one, so this is no more than a full
/// log of the default size can have in any release.
const SPARSE_SEGMENTS_MAX: u64 = 16 * 1024;

/// Live bytes for which the log may have one more segment in any case.
const SEGMENT_LIVE_BYTES: u64 = 16 * 1024;

/// Number of segments up to which the log is not compacted, even if a ZooKeeper quota allows only few nodes.
const SEGMENTS_LEAST: u64 = 16;

/// Space that outdated records may take up before the log is compacted, in full segments.
const SLACK_SEGMENTS: u64 = 64;

/// Size of the appends up to which a segment also moves old records ahead of time, in bytes.
const EARLY_APPENDS_BYTES_MAX: usize = 4 * 1024;

/// Size of the records that one segment moves ahead of time, in bytes. Larger steps would delay its commit noticeably.
const EARLY_MOVED_BYTES_MAX: usize = 8 * 1024;

/// Upper bound on the bytes that are compacted for each appended byte, so that appends always proceed.
const PACE_MAX: u64 = 64;

impl<T> Core<T> {
    /// Returns whether old segments should be compacted, because outdated records take up too much space or there are
    /// too many segments.
    pub(super) fn needs_cleaning(&self) -> bool {
        let (bytes, live) = (self.index.bytes(), self.index.live_bytes());
        let segment = self.bounds.segment_bytes as u64;
        let garbage = bytes.saturating_sub(live);
        let slack = (SLACK_SEGMENTS * segment).min(self.bounds.budget_bytes / 8).max(4 * segment);
        let reclaimable = garbage.saturating_sub(self.index.segments() * HEADER_BYTES as u64);
        self.index.segments() > self.segments_max()
            || reclaimable > self.bytes_below_ceiling().max(4 * segment)
            || garbage > live + slack
            || (self.is_crowded() && garbage > (bytes / 8).max(4 * segment))
    }

    fn bytes_below_ceiling(&self) -> u64 {
        self.bounds.ceiling_bytes(self.live_bytes()).saturating_sub(self.index.bytes() + self.body_bytes)
    }

    /// Fills a segment with the live records of the oldest ones, and returns the positions of those that can be deleted.
    ///
    /// Outdated records may be behind all live ones, so a whole pass over the log has to finish before the log reaches its
    /// ceiling. The closer it is, the more compaction each appended byte requires.
    pub(super) fn clean(
        &mut self,
        encoder: &mut Encoder,
        payload_max: usize,
        unconfirmed: u64,
    ) -> Range<u64> {
        let (appended, before) = (encoder.payload_bytes() as u64, self.index.bytes());
        let pace = (before / self.bytes_below_ceiling().max(1) / 2).min(PACE_MAX);
        let deletes = self.index.clean(encoder, payload_max, unconfirmed);
        let compacted = (encoder.payload_bytes() as u64 - appended).max(before - self.index.bytes());
        self.cleaning_debt = (self.cleaning_debt + appended * pace).saturating_sub(compacted);
        deletes
    }

    /// Returns the number of segments above which the log is compacted.
    fn segments_max(&self) -> u64 {
        let (live, segment) = (self.index.live_bytes(), self.bounds.segment_bytes as u64);
        let sparse = (live / SPARSE_LIVE_BYTES).min(SPARSE_SEGMENTS_MAX);
        // At most half of what a quota allows, but never fewer than the live data needs.
        (SEGMENTS_FLOOR + sparse.max(live / SEGMENT_LIVE_BYTES.min(segment / 4)))
            .min((self.bounds.segments_max / 2).max(SEGMENTS_LEAST + 2 * live / segment))
    }

    fn is_crowded(&self) -> bool {
        self.used_bytes() > self.bounds.budget_bytes / 4 * 3
    }

    /// Lets a small segment empty those that are deleted next, up to the position `unconfirmed`. Otherwise a lightly loaded log
    /// would later write a series of full segments, and its commits would wait behind them.
    pub(super) fn move_early(&mut self, encoder: &mut Encoder, payload_max: usize, unconfirmed: u64) {
        let appended = encoder.payload_bytes();
        if (1..=EARLY_APPENDS_BYTES_MAX).contains(&appended) && !self.is_crowded() {
            // The pass over the live records should finish before the limit is reached.
            let max = self.segments_max();
            let lead =
                (self.index.live_bytes() / EARLY_MOVED_BYTES_MAX as u64 * 9 / 8).clamp(max / 3, max / 2);
            let segments = self.index.segments().saturating_sub(max - lead);
            let before = unconfirmed.min(self.index.oldest() + segments);
            self.index.move_early(encoder, payload_max.min(appended + EARLY_MOVED_BYTES_MAX), before);
        }
    }
}
