//! Combines consecutive segments into one transaction. A ZooKeeper server spends more time on a transaction
//! than on its data, and a compressed segment is a fraction of the permitted size.
//!
//! **Invariant:** a transaction with several segments is no larger than one segment may be.

use super::repack::DELETE_BYTES;
use super::{Core, REGROW, Sealed, Stage};

/// Upper bound on the segments in a transaction. Appends wait while they are sealed.
const SEGMENTS_MAX: usize = 8;

/// Number of segments that are sent separately after the first failure of a combined transaction.
const PAUSE_FIRST: u32 = 1024;

/// The backoff after a combined transaction has failed. ZooKeeper may accept each of its segments, but close the
/// connection on a request of their total size.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pause {
    /// Number of segments that have to commit before any are combined again.
    left: u32,
    next: u32,
}

impl Pause {
    pub(super) const fn new() -> Self {
        Self { left: 0, next: PAUSE_FIRST }
    }

    pub(super) fn failed(&mut self) {
        // Transactions that were in flight together count once.
        if self.left == 0 {
            *self = Self { left: self.next, next: (self.next * 4).min(REGROW.1) };
        }
    }

    pub(super) const fn committed(&mut self) {
        self.left = self.left.saturating_sub(1);
    }
}

fn request_bytes(sealed: &Sealed) -> usize {
    sealed.bytes.len() + DELETE_BYTES * sealed.deletes.clone().count()
}

impl<T> Core<T> {
    /// Marks the first waiting segment as sent, together with those that fit into its transaction. Seals queued
    /// appends for that purpose, but waits for none.
    pub(super) fn combine(&mut self, first: usize) -> Vec<Sealed> {
        let (mut segments, mut room) = (Vec::new(), self.bounds.segment_bytes);
        while let Some(flight) = self.flight.get_mut(first + segments.len()) {
            let bytes = request_bytes(&flight.sealed);
            if flight.stage != Stage::Waiting || bytes > room && !segments.is_empty() {
                break;
            }
            flight.stage = Stage::Sent { is_first: segments.is_empty() };
            segments.push(flight.sealed.clone());
            room = room.saturating_sub(bytes);
            // The next segment is assumed to have the same size. If it is larger, it begins the next transaction.
            if self.pause.left > 0 || segments.len() == SEGMENTS_MAX || bytes > room {
                break;
            }
            if first + segments.len() == self.flight.len() && !self.queue.is_empty() {
                self.seal();
            }
        }
        segments
    }
}
