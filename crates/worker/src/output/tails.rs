//! Retains the latest output of a worker's attempts, and decides what to send. Performs no I/O.

mod tail;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::time::Duration;

use proto::AttemptId;
use proto::output::{CHANNEL_BYTES_MAX, Channel, PIECES_MAX, Piece, REQUEST_BYTES_MAX};
use tokio::time::Instant;

use self::tail::Tail;

/// The maximum total size of the retained text, in bytes.
const TOTAL_BYTES_MAX: usize = 16 * CHANNEL_BYTES_MAX;
/// The size to which an eviction reduces the text, so that not every write of a flood causes one.
const EVICTED_BYTES_MAX: usize = TOTAL_BYTES_MAX - CHANNEL_BYTES_MAX;
/// The time for which the output of an ended attempt is retained for a new leader.
const RETENTION: Duration = Duration::from_secs(60);
/// The maximum number of ended attempts whose output is retained.
const ENDED_MAX: usize = 4_096;

type Key = (AttemptId, Channel);

fn keys(attempt: AttemptId) -> [Key; 2] {
    [(attempt, Channel::Log), (attempt, Channel::Stream)]
}

/// The tails of all channels that have been written to.
#[derive(Debug, Default)]
pub(super) struct Tails {
    tails: BTreeMap<Key, Tail>,
    /// The total size of the tails, in bytes.
    bytes: usize,
    /// The tails that the leader is not known to have completely.
    due: BTreeSet<Key>,
    /// The last tail of the latest request. The next request begins after it, so that all get their turn.
    cursor: Option<Key>,
    /// The ended attempts with the expiry of their tails, oldest first.
    ended: VecDeque<(AttemptId, Instant)>,
    /// The running attempts whose output the leader does not accept.
    rejected: BTreeSet<AttemptId>,
    /// Increases when the response to the request in flight becomes outdated.
    generation: u64,
}

/// The description of a request, which is needed to apply its response.
#[derive(Debug)]
pub(super) struct Batch {
    keys: Vec<Key>,
    generation: u64,
    /// True if the request could not take all unsent text.
    pub(super) is_full: bool,
}

impl Tails {
    /// Prepares for a new attempt. If its task reuses the ID of a purged one, removes that task's tails.
    pub(super) fn begin(&mut self, attempt: AttemptId) {
        if keys(attempt).iter().any(|key| self.tails.contains_key(key)) {
            self.generation += 1;
            self.remove(attempt);
            self.cancel_expiry(attempt);
        }
    }

    /// Appends `text` to a channel that has had `offset` bytes so far.
    pub(super) fn append(&mut self, attempt: AttemptId, channel: Channel, offset: u64, text: &str) {
        if self.rejected.contains(&attempt) {
            return;
        }
        let tail = self.tails.entry((attempt, channel)).or_insert_with(|| Tail::at(offset));
        self.bytes -= tail.len();
        tail.append(text);
        self.bytes += tail.len();
        self.due.insert((attempt, channel));
        if self.bytes > TOTAL_BYTES_MAX {
            self.evict();
        }
    }

    /// Returns up to `bytes_max` of the last bytes of a channel.
    pub(super) fn last(&self, attempt: AttemptId, channel: Channel, bytes_max: usize) -> String {
        self.tails.get(&(attempt, channel)).map(|tail| tail.last(bytes_max)).unwrap_or_default()
    }

    /// Starts the retention of an attempt's tails.
    pub(super) fn end(&mut self, attempt: AttemptId, now: Instant) {
        if self.rejected.remove(&attempt) {
            return;
        }
        self.ended.push_back((attempt, now + RETENTION));
        if self.ended.len() > ENDED_MAX {
            self.remove_oldest();
        }
    }

    /// Removes the tails whose retention is over, and returns the next time at which that is necessary.
    pub(super) fn expire(&mut self, now: Instant) -> Option<Instant> {
        while self.ended.front()?.1 <= now {
            self.remove_oldest();
        }
        self.ended.front().map(|(_, expiry)| *expiry)
    }

    /// Makes the next requests query how much of each tail the leader has.
    pub(super) fn resend(&mut self) {
        self.generation += 1;
        self.due.extend(self.tails.keys());
    }

    /// Returns the pieces of the next request. Each tail gets an equal share of it, and the larger ones
    /// divide what the smaller ones leave.
    pub(super) fn next_batch(&mut self) -> Option<(Vec<Piece>, Batch)> {
        let after = self.cursor.map_or(Bound::Unbounded, Bound::Excluded);
        let rotated = self.due.range((after, Bound::Unbounded)).chain(&self.due);
        let selected = rotated.take(PIECES_MAX.min(self.due.len()));
        let mut tails: Vec<_> = selected.filter_map(|key| Some((*key, self.tails.get(key)?))).collect();
        self.cursor = Some(tails.last()?.0);
        tails.sort_by_key(|(_, tail)| tail.unsent());
        let unsent: usize = tails.iter().map(|(_, tail)| tail.unsent()).sum();
        let mut space = REQUEST_BYTES_MAX;
        let mut pieces = Vec::with_capacity(tails.len());
        for (index, ((attempt, channel), tail)) in tails.iter().enumerate() {
            let piece = tail.piece(*attempt, *channel, space / (tails.len() - index));
            space -= piece.text.len();
            pieces.push(piece);
        }
        let batch = Batch {
            keys: tails.into_iter().map(|(key, _)| key).collect(),
            generation: self.generation,
            is_full: unsent > REQUEST_BYTES_MAX || self.due.len() > PIECES_MAX,
        };
        Some((pieces, batch))
    }

    /// Applies the response to a request.
    pub(super) fn acknowledge(&mut self, batch: &Batch, next: &[Option<u64>]) {
        // The response may describe an earlier leader or an earlier task. Repeating the request is safe.
        if batch.generation != self.generation {
            return;
        }
        for (key, next) in batch.keys.iter().zip(next) {
            let Some(tail) = self.tails.get_mut(key) else { continue };
            let Some(next) = next else {
                self.reject(key.0);
                continue;
            };
            tail.continue_at(*next);
            if tail.is_acknowledged() {
                self.due.remove(key);
            }
        }
    }

    fn reject(&mut self, attempt: AttemptId) {
        self.remove(attempt);
        if !self.cancel_expiry(attempt) {
            self.rejected.insert(attempt);
        }
    }

    /// Removes an attempt from the ended ones, and returns true if it was among them.
    fn cancel_expiry(&mut self, attempt: AttemptId) -> bool {
        let index = self.ended.iter().position(|(ended, _)| *ended == attempt);
        index.and_then(|index| self.ended.remove(index)).is_some()
    }

    /// Frees space: first the delivered output of ended attempts, and then the beginnings of the largest
    /// tails. A flood therefore cannot displace a few unsent bytes of another attempt.
    fn evict(&mut self) {
        let mut ended = std::mem::take(&mut self.ended);
        ended.retain(|(attempt, _)| {
            let is_delivered = keys(*attempt).iter().all(|key| !self.due.contains(key));
            let is_evicted = is_delivered && self.bytes > EVICTED_BYTES_MAX;
            if is_evicted {
                self.remove(*attempt);
            }
            !is_evicted
        });
        self.ended = ended;
        let mut tails: Vec<_> = self.tails.values_mut().collect();
        tails.sort_by_key(|tail| Reverse(tail.len()));
        for tail in tails {
            if self.bytes <= EVICTED_BYTES_MAX {
                break;
            }
            self.bytes -= tail.len();
            tail.halve();
            self.bytes += tail.len();
        }
    }

    fn remove_oldest(&mut self) {
        if let Some((attempt, _)) = self.ended.pop_front() {
            self.remove(attempt);
        }
    }

    fn remove(&mut self, attempt: AttemptId) {
        for key in keys(attempt) {
            self.bytes -= self.tails.remove(&key).map_or(0, |tail| tail.len());
            self.due.remove(&key);
        }
    }
}
