//! Index of the log: the current state of each key, and the segments that exist.
//!
//! A change is indexed when its segment is *sealed*, not when it is committed. Each segment checks its predecessor, so segments
//! commit in order or not at all: when a later segment commits, everything that it relies on is in place.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;

use super::codec::{Encoder, HEADER_BYTES, Length, Record, record_bytes};
use super::keys::KeyMap;

/// Upper bound on the number of old segments that one transaction deletes.
const DELETES_MAX: u64 = 32;

/// Upper bound on the number of old segments that one call of [`Index::move_early`] examines.
const EARLY_SEGMENTS_MAX: u64 = 4;

#[derive(Debug)]
struct Entry {
    revision: u64,
    /// Position of the newest segment that contains this state.
    segment: u64,
    /// The encoded state; `None` if the key was deleted. A deletion is retained for as long as an old segment may contain a state
    /// of the key.
    body: Option<Bytes>,
}

impl Entry {
    /// Encoded size of this state in bytes; 0 if the key was deleted.
    fn live_bytes(&self) -> u64 {
        self.body.as_ref().map_or(0, |body| record_bytes(self.revision, Some(body.len())) as u64)
    }
}

#[derive(Debug)]
struct Segment {
    bytes: u64,
    stored_bytes: u64,
    /// Keys of the records in the segment. Some records may be outdated, because a later segment has a newer state of
    /// the key.
    keys: Vec<u128>,
}

/// Current state of each key, and the position of the segment that contains it.
#[derive(Debug)]
pub(super) struct Index {
    entries: KeyMap<Entry>,
    /// All existing segments. The first one is at position `oldest`, and none is missing.
    segments: VecDeque<Segment>,
    oldest: u64,
    /// Position of the first segment that [`move_early`](Self::move_early) has not emptied.
    emptied: u64,
    bytes: u64,
    live_bytes: u64,
}

impl Index {
    /// Creates an empty index. The first segment will be at position `oldest`.
    pub(super) fn new(oldest: u64) -> Self {
        Self {
            entries: KeyMap::default(),
            segments: VecDeque::new(),
            oldest,
            emptied: oldest,
            bytes: 0,
            live_bytes: 0,
        }
    }

    /// Position of the oldest segment.
    pub(super) fn oldest(&self) -> u64 {
        self.oldest
    }

    /// Position of the next segment.
    pub(super) fn next(&self) -> u64 {
        self.oldest + self.segments.len() as u64
    }

    /// Total size of all segments without compression, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Total size of all segments in ZooKeeper, in bytes.
    pub(super) fn stored_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.stored_bytes).sum()
    }

    /// Total size in bytes of the records that are not outdated.
    pub(super) fn live_bytes(&self) -> u64 {
        self.live_bytes
    }

    /// Number of segments.
    pub(super) fn segments(&self) -> u64 {
        self.segments.len() as u64
    }

    /// Returns the current states, ordered by key.
    pub(super) fn live(&self) -> impl Iterator<Item = (u128, u64, &Bytes)> {
        self.entries.iter().filter_map(|(key, entry)| Some((key, entry.revision, entry.body.as_ref()?)))
    }

    /// Starts a new segment, to which later changes are added.
    pub(super) fn begin_segment(&mut self) {
        self.segments.push_back(Segment { bytes: 0, stored_bytes: 0, keys: Vec::new() });
    }

    /// Sets the final length of the newest segment.
    pub(super) fn end_segment(&mut self, length: Length) {
        if let Some(segment) = self.segments.back_mut() {
            self.bytes = self.bytes - segment.bytes + length.plain as u64;
            segment.bytes = length.plain as u64;
            segment.stored_bytes = length.stored as u64;
            segment.keys.shrink_to_fit();
        }
    }

    /// Removes the newest segment, which must be empty.
    pub(super) fn abort_segment(&mut self) {
        let aborted = self.segments.pop_back();
        debug_assert!(aborted.is_none_or(|segment| segment.bytes == 0 && segment.keys.is_empty()));
    }

    /// Removes the segments before position `oldest`, which have been deleted in ZooKeeper. Returns `false` if one of them
    /// contains the current state of a key: the log must have been replaced, because its writer deletes outdated segments only.
    pub(super) fn remove_before(&mut self, oldest: u64) -> bool {
        while self.oldest < oldest {
            let Some(segment) = self.segments.pop_front() else { return false };
            for key in segment.keys {
                match self.entries.get(key) {
                    Some(entry) if entry.segment == self.oldest && entry.body.is_some() => return false,
                    // No older segment is left, so the entry of a deleted key is not needed any more.
                    Some(entry) if entry.segment == self.oldest => drop(self.entries.remove(key)),
                    _ => {}
                }
            }
            self.bytes -= segment.bytes;
            self.oldest += 1;
        }
        true
    }

    /// Removes the segments from position `first` on, but keeps the states in them. [`put_again`](Self::put_again) has
    /// to add the records again, in other segments.
    pub(super) fn remove_from(&mut self, first: u64) {
        while self.next() > first
            && let Some(segment) = self.segments.pop_back()
        {
            self.bytes -= segment.bytes;
        }
    }

    /// Adds a segment whose records were in segments that [`remove_from`](Self::remove_from) has removed.
    pub(super) fn put_again(&mut self, length: Length, records: Vec<(u128, u64)>) {
        let segment = self.next();
        for (key, revision) in &records {
            if let Some(entry) = self.entries.get_mut(*key).filter(|entry| entry.revision == *revision) {
                entry.segment = segment;
            }
        }
        self.bytes += length.plain as u64;
        let keys = records.into_iter().map(|(key, _)| key).collect();
        self.segments.push_back(Segment {
            bytes: length.plain as u64,
            stored_bytes: length.stored as u64,
            keys,
        });
    }

    /// Returns the revision and the encoded state of a key; `None` if the key does not exist.
    pub(super) fn state(&self, key: u128) -> Option<(u64, &Bytes)> {
        self.entries.get(key).and_then(|entry| Some((entry.revision, entry.body.as_ref()?)))
    }

    /// Loads the entries of `keys` into the CPU's cache. In this short loop the cache misses overlap, which they cannot do between
    /// calls of [`apply`](Self::apply).
    pub(super) fn prefetch(&self, keys: impl Iterator<Item = u128>) {
        for key in keys {
            std::hint::black_box(self.entries.get(key).map(|entry| entry.revision));
        }
    }

    /// Adds a record to the newest segment. Returns `false` if a higher revision of the key is known, so that the
    /// record need not be written.
    pub(super) fn apply(&mut self, record: Record) -> bool {
        let Record { key, revision, body } = record;
        let entry = Entry { revision, segment: self.next() - 1, body };
        let live_bytes = entry.live_bytes();
        match self.entries.get_mut(key) {
            Some(known) if known.revision > revision => return false,
            Some(known) => self.live_bytes -= std::mem::replace(known, entry).live_bytes(),
            None => _ = self.entries.insert(key, entry),
        }
        self.live_bytes += live_bytes;
        if let Some(segment) = self.segments.back_mut() {
            segment.keys.push(key);
        }
        true
    }

    /// Compacts the log: moves records that are still needed from the oldest segments to the newest one, as long as `encoder` has
    /// room for them. Returns the positions of the segments that can be deleted afterwards, all of them before `before`.
    ///
    /// Once the segment that records a deletion is gone, so are all older states of the key. The deletion is then removed from
    /// the index.
    pub(super) fn clean(&mut self, encoder: &mut Encoder, payload_max: usize, before: u64) -> Range<u64> {
        let first = self.oldest;
        let target = self.next() - 1;
        let before = before.min(target.saturating_sub(1)).min(first + DELETES_MAX);
        while self.oldest < before && self.move_out(self.oldest, encoder, payload_max) {
            let Some(segment) = self.segments.pop_front() else { break };
            for tombstone in segment.keys {
                self.entries.remove(tombstone);
            }
            self.bytes -= segment.bytes;
            self.oldest += 1;
        }
        first..self.oldest
    }

    /// Moves records like [`clean`](Self::clean), but deletes no segment. Readers list the segments and then read them, so they
    /// would rarely succeed if each commit deleted the oldest one.
    pub(super) fn move_early(&mut self, encoder: &mut Encoder, payload_max: usize, before: u64) {
        self.emptied = self.emptied.max(self.oldest);
        let before = before.min(self.next() - 1).min(self.emptied + EARLY_SEGMENTS_MAX);
        while self.emptied < before && self.move_out(self.emptied, encoder, payload_max) {
            self.emptied += 1;
        }
    }

    /// Moves the live records of the segment at position `source` to the newest one. Returns `false` if `encoder` is full first.
    /// Otherwise the segment's remaining keys are exactly those whose deletion it records.
    fn move_out(&mut self, source: u64, encoder: &mut Encoder, payload_max: usize) -> bool {
        let (at, target) = ((source - self.oldest) as usize, self.next() - 1);
        let Some(mut keys) = self.segments.get_mut(at).map(|segment| std::mem::take(&mut segment.keys))
        else {
            return false;
        };
        let mut tombstones = Vec::new();
        while let Some(key) = keys.pop() {
            let Some(entry) = self.entries.get_mut(key).filter(|entry| entry.segment == source) else {
                continue;
            };
            let Some(body) = &entry.body else {
                tombstones.push(key);
                continue;
            };
            let bytes = encoder.payload_bytes() + record_bytes(entry.revision, Some(body.len()));
            // A record that exceeds the limit needs a separate segment.
            if bytes > payload_max && encoder.payload_bytes() > 0 {
                keys.push(key);
                break;
            }
            encoder.push(key, entry.revision, Some(body));
            entry.segment = target;
            if let Some(last) = self.segments.back_mut() {
                last.keys.push(key);
            }
        }
        let is_empty = keys.is_empty();
        if let Some(segment) = self.segments.get_mut(at) {
            segment.keys = [keys, tombstones].concat();
        }
        is_empty
    }
}

/// Maximum size in bytes of the records in a segment of `segment_bytes_max`, which has a header as well.
pub(super) fn payload_bytes_max(segment_bytes_max: usize) -> usize {
    segment_bytes_max - HEADER_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(index: &mut Index, key: u128, revision: u64, body: Option<&'static [u8]>) -> bool {
        index.begin_segment();
        let taken = index.apply(Record { key, revision, body: body.map(Bytes::from_static) });
        index.end_segment(uncompressed(100));
        taken
    }

    fn keys(index: &Index) -> Vec<(u128, u64)> {
        index.live().map(|(key, revision, _)| (key, revision)).collect()
    }

    fn clean(index: &mut Index, payload_max: usize) -> Range<u64> {
        index.begin_segment();
        let mut encoder = Encoder::new(0);
        let next = index.next();
        let deleted = index.clean(&mut encoder, payload_max, next);
        index.end_segment(uncompressed(HEADER_BYTES + encoder.payload_bytes()));
        deleted
    }

    fn uncompressed(bytes: usize) -> Length {
        Length { plain: bytes, stored: bytes }
    }

    #[test]
    fn the_highest_revision_counts() {
        let mut index = Index::new(1);
        assert!(put(&mut index, 1, 5, Some(b"five")));
        assert!(!put(&mut index, 1, 4, Some(b"four")));
        assert!(put(&mut index, 1, 6, Some(b"six")));
        assert_eq!(keys(&index), [(1, 6)]);
        assert_eq!(index.live_bytes(), record_bytes(6, Some(3)) as u64);
    }

    #[test]
    fn a_tombstone_outlives_every_older_segment() {
        let mut index = Index::new(1);
        put(&mut index, 1, 1, Some(b"x"));
        index.begin_segment();
        for key in [2, 4] {
            index.apply(Record {
                key,
                revision: 1,
                body: Some(Bytes::from_static(b"a live one in the way")),
            });
        }
        index.end_segment(uncompressed(100));
        put(&mut index, 1, 2, None);
        put(&mut index, 3, 1, Some(b"y"));
        // Room for one of them: segment 1 goes, and 2 and the tombstone in 3 stay.
        assert_eq!(clean(&mut index, 10), 1..2);
        assert!(!put(&mut index, 1, 1, Some(b"back from the dead")), "the tombstone still hides revision 1");
        assert_eq!(clean(&mut index, 1000).start, 2);
        assert_eq!(keys(&index), [(2, 1), (3, 1), (4, 1)]);
        assert!(index.entries.len() == 3, "the tombstone went with its segment");
    }

    #[test]
    fn the_tail_and_what_is_in_flight_stay() {
        let mut index = Index::new(1);
        for key in 0..4 {
            put(&mut index, key, 1, Some(b"x"));
        }
        index.begin_segment();
        assert_eq!(index.clean(&mut Encoder::new(0), 1000, 3), 1..3);
        assert_eq!(index.clean(&mut Encoder::new(0), 1000, u64::MAX), 3..4, "4 is the tail that 5 checks");
        assert_eq!(keys(&index).len(), 4);
    }

    #[test]
    fn a_segment_goes_only_when_all_of_it_has_moved() {
        let mut index = Index::new(1);
        index.begin_segment();
        for key in 0..4 {
            index.apply(Record { key, revision: 1, body: Some(Bytes::from_static(b"body")) });
        }
        index.end_segment(uncompressed(400));
        put(&mut index, 9, 1, None);
        put(&mut index, 9, 2, Some(b"z"));
        let two = 2 * record_bytes(1, Some(4));
        assert_eq!(clean(&mut index, two), 1..1, "half of it moved");
        assert_eq!(clean(&mut index, two), 1..3, "the rest moved, and the next was garbage");
        assert_eq!(keys(&index).len(), 5);
    }
}
