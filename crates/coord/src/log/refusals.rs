//! Backoff for resending a rejected segment.

use std::time::Duration;

use clock::Backoff;
use tokio::time::Instant;

use super::core::Sealed;
use crate::Limit;
use crate::limit::ClosedConnections;

/// Delays before a rejected segment is sent again. They are long, because an operator has to change a ZooKeeper setting first.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));

/// Recent failures to write a segment, which determine the delay before the next attempt.
#[derive(Debug)]
pub(super) struct Rejections {
    /// Time before which nothing is sent; `None` without a pause.
    until: Option<Instant>,
    backoff: Backoff,
    /// True if a connection broke while a segment was in flight, and the log has not been read since.
    lost: bool,
    /// Position of the segment at which connections broke, and how many of them in a row.
    closed: (u64, ClosedConnections),
}

impl Rejections {
    pub(super) fn new() -> Self {
        Self { until: None, backoff: BACKOFF, lost: false, closed: (0, ClosedConnections::default()) }
    }

    /// End of the current pause in sending; `None` if there is none.
    pub(super) fn until(&self) -> Option<Instant> {
        self.until.filter(|until| Instant::now() < *until)
    }

    /// Records that a segment was written, which ends the pause.
    pub(super) fn taken(&mut self) {
        *self = Self::new();
    }

    /// Records that the connection broke while a segment was in flight.
    pub(super) fn lost(&mut self) {
        self.lost = true;
    }

    /// Records that a ZooKeeper setting keeps segments from being written, and starts a pause.
    pub(super) fn record(&mut self, limit: Limit) {
        // Segments that were sent together are rejected together, and count once.
        if self.until().is_some() {
            return;
        }
        let delay = self.backoff.next_delay();
        tracing::error!("ZooKeeper rejected the next task log segment; retrying in {delay:?}: {limit}");
        self.until = Some(Instant::now() + delay);
    }

    /// Records that `unwritten` is the first segment which is not in the log after a connection broke. Returns the suspected
    /// limit if connections break repeatedly at this segment.
    pub(super) fn unwritten(&mut self, unwritten: &Sealed) -> Option<Limit> {
        if !std::mem::take(&mut self.lost) {
            return None;
        }
        if self.closed.0 != unwritten.sequence {
            self.closed = (unwritten.sequence, ClosedConnections::default());
        }
        let limit = self.closed.1.count(unwritten.bytes.len());
        if limit.is_some() {
            self.closed.1 = ClosedConnections::default();
        }
        limit
    }
}
