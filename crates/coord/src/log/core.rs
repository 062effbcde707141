//! The log writer's state machine, without I/O. Determines what the next segment contains, which appends are confirmed, and which
//! segments are in doubt.
//!
//! ```text
//! append ─▶ queue ─▶ (take: seal) ─▶ flight: Waiting ─▶ Sent ─▶ Landed ─▶ confirmed, in order
//!                                       ▲                │
//!                                       └── resolved ◀── Doubtful (connection lost, chain broken, node exists)
//! ```
//!
//! **Invariant**: no segment is sent while any is doubtful.
//!
//! **Invariant**: an append is confirmed only after all earlier ones.
//!
//! **Invariant**: an urgent change is never rejected for lack of space, and waits for a bounded amount of compaction.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use proto::status::LogLimit;

use super::bounds::{Bounds, Size};
use super::codec::{Encoder, Header, Length, Record, record_bytes};
use super::error::{AppendError, CommitError, LogFailure};
use super::index::{Index, payload_bytes_max};
use super::quota::{KeeperDisk, Quota};
use super::{Change, Live, LogOptions, LogStats};
use crate::Limit;

mod cleaning;
mod combining;
mod repack;

/// An encoded segment, kept until ZooKeeper has confirmed it because it may have to be sent again.
#[derive(Clone, Debug)]
pub(super) struct Sealed {
    pub(super) sequence: u64,
    pub(super) bytes: Bytes,
    /// Positions of the old segments that are deleted in the same transaction.
    pub(super) deletes: Range<u64>,
}

/// ZooKeeper's response to a transaction, which applies to each of its segments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Response {
    Committed,
    /// Another leader has been elected, so the segment was not written.
    Deposed,
    /// The segment may or may not be in the log, because the response was lost or a check failed. The log has to be read to find
    /// out. `maybe` is true if this attempt may have written the segment.
    Doubtful {
        maybe: bool,
    },
}

/// Number of successful writes after which longer segments are tried again, once ZooKeeper has rejected a long one. Starts at the
/// first value and doubles at each rejection, up to the second value.
pub(super) const REGROW: (u32, u32) = (64, 1 << 20);

/// The next action of the log's writer.
#[derive(Debug)]
pub(super) enum Take {
    /// Send these consecutive segments in one transaction.
    Send(Vec<Sealed>),
    /// Wait briefly, so that more changes fit into the next segment, then poll again.
    Linger,
    Nothing,
}

/// Results of finished [`append`](Core::append) calls in the order of the calls, each with the ticket that identifies the caller.
pub(super) type Done<T> = Vec<(T, Result<(), CommitError>)>;

#[derive(Debug)]
struct Queued<T> {
    changes: Vec<Change>,
    bytes: usize,
    ticket: T,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Waiting,
    /// `is_first` is true for the first segment of a transaction.
    Sent {
        is_first: bool,
    },
    Doubtful,
    Landed,
}

#[derive(Debug)]
struct Flight<T> {
    sealed: Sealed,
    /// Callers whose records the segment contains, in order, each with the number of its records. Records that were
    /// moved here from old segments follow.
    tickets: Vec<(T, usize)>,
    stage: Stage,
    /// True if the segment may have been written by an earlier attempt whose response was lost.
    maybe: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    Open,
    Stopping,
    Failed,
}

/// State of the log's writer, which performs no I/O itself. `T` is the ticket through which the caller of
/// [`append`](Self::append) gets the result.
#[derive(Debug)]
pub(super) struct Core<T> {
    options: LogOptions,
    /// Size limits that currently apply: those in `options`, or lower ones under a ZooKeeper quota.
    bounds: Bounds,
    quota: Option<Quota>,
    /// The disk from which `quota` results, if the service is a keeper.
    disk: Option<KeeperDisk>,
    /// Length in bytes of the longest segment that ZooKeeper is assumed to accept. Reduced when long segments fail.
    segment_bytes: usize,
    /// Number of successful writes until longer segments are tried again, and the value at which this countdown starts.
    regrow: (u32, u32),
    pause: combining::Pause,
    /// ZooKeeper setting that makes it reject the next segment; `None` while it accepts segments.
    rejected: Option<Limit>,
    epoch: u64,
    writer: u64,
    index: Index,
    queue: VecDeque<Queued<T>>,
    queue_bytes: usize,
    flight: VecDeque<Flight<T>>,
    body_bytes: u64,
    /// Bytes of old segments that have to be compacted before further appends are written.
    cleaning_debt: u64,
    /// True if all nodes can read compressed segments.
    pub(super) compresses: bool,
    state: State,
}

impl<T> Core<T> {
    /// Creates a writer that continues the log in `index`. The last segment in it is the empty one with which this
    /// leader has opened the log.
    pub(super) fn new(options: LogOptions, epoch: u64, writer: u64, index: Index, body_bytes: u64) -> Self {
        let segment_bytes = options.segment_bytes_max;
        Self {
            bounds: Bounds::new(&options, None, Size::default(), segment_bytes),
            quota: None,
            disk: None,
            segment_bytes,
            regrow: (0, REGROW.0),
            pause: combining::Pause::new(),
            rejected: None,
            options,
            epoch,
            writer,
            index,
            queue: VecDeque::new(),
            queue_bytes: 0,
            flight: VecDeque::new(),
            body_bytes,
            cleaning_debt: 0,
            compresses: false,
            state: State::Open,
        }
    }

    /// Returns the current state of every key that was not deleted, ordered by key.
    pub(super) fn live(&self) -> Vec<Live> {
        let live = self.index.live();
        live.map(|(key, revision, body)| Live { key, revision, body: body.clone() }).collect()
    }

    /// Queues changes that are written atomically. `ticket` identifies the caller that receives the result.
    pub(super) fn append(&mut self, changes: Vec<Change>, ticket: T) -> Result<(), AppendError> {
        if self.state != State::Open {
            return Err(AppendError::Stopped);
        }
        let bytes: usize =
            changes.iter().map(|c| record_bytes(c.revision, c.body.as_ref().map(Bytes::len))).sum();
        let bytes_max = payload_bytes_max(self.options.segment_bytes_max);
        if bytes > bytes_max {
            return Err(AppendError::TooLarge { bytes, bytes_max });
        }
        if self.queue_bytes + bytes > self.options.queue_bytes_max {
            return Err(AppendError::QueueFull { queued_bytes: self.queue_bytes });
        }
        let urgent = changes.is_empty() || changes.iter().any(|change| change.urgent);
        let (used_bytes, budget_bytes) = (self.admitted_bytes(), self.bounds.budget_bytes);
        if !urgent && used_bytes + bytes as u64 > budget_bytes {
            return Err(AppendError::Full { used_bytes, budget_bytes });
        }
        self.queue_bytes += bytes;
        self.queue.push_back(Queued { changes, bytes, ticket });
        Ok(())
    }

    /// Returns the next transaction to send, if there is one. `lingered` is true if the time to wait for more
    /// changes has passed.
    pub(super) fn take(&mut self, lingered: bool) -> Take {
        if self.state == State::Failed || self.flight.iter().any(|flight| flight.stage == Stage::Doubtful) {
            return Take::Nothing;
        }
        if self.sent() >= self.options.in_flight {
            return Take::Nothing;
        }
        if let Some(waiting) = self.flight.iter().position(|flight| flight.stage == Stage::Waiting) {
            return Take::Send(self.combine(waiting));
        }
        if self.queue.is_empty() {
            // One slot is reserved for the next append.
            let room = self.flight.is_empty() || self.flight.len() + 1 < self.options.in_flight;
            if !(room && self.state == State::Open && self.needs_cleaning()) {
                return Take::Nothing;
            }
        } else {
            let little = self.queue_bytes < self.bounds.segment_bytes / 2;
            if little && !self.flight.is_empty() && !lingered && !self.options.linger.is_zero() {
                return Take::Linger;
            }
        }
        let next = self.flight.len();
        self.seal();
        if self.flight.len() > next { Take::Send(self.combine(next)) } else { Take::Nothing }
    }

    /// Adds a waiting segment with queued appends and moved records, unless it would be empty.
    fn seal(&mut self) {
        let payload_max = payload_bytes_max(self.bounds.segment_bytes);
        let needs_cleaning = self.needs_cleaning();
        // Reserves a share of the segment for cleaning, so that neither appends nor cleaning are starved.
        let share = match needs_cleaning {
            false => 0,
            true if self.used_bytes() > self.bounds.budget_bytes => payload_max / 4 * 3,
            true => payload_max / 2,
        };
        let mut encoder =
            Encoder::new(if needs_cleaning { payload_max } else { self.queue_bytes.min(payload_max) });
        let mut tickets = Vec::new();
        let only_cleans =
            needs_cleaning && self.state == State::Open && self.cleaning_debt >= payload_max as u64;
        self.index.begin_segment();
        while !only_cleans && let Some(next) = self.queue.front() {
            if !tickets.is_empty() && encoder.payload_bytes() + next.bytes > payload_max - share {
                break;
            }
            let Some(Queued { changes, bytes, ticket }) = self.queue.pop_front() else { break };
            self.queue_bytes -= bytes;
            self.index.prefetch(changes.iter().map(|change| change.key));
            let mut records = 0;
            for Change { key, revision, body, .. } in changes {
                if self.index.apply(Record { key, revision, body }) {
                    encoder.push(key, revision, self.index.state(key).map(|(_, body)| &body[..]));
                    records += 1;
                }
            }
            tickets.push((ticket, records));
        }
        let sequence = self.index.next() - 1;
        let mut deletes = self.index.oldest()..self.index.oldest();
        let unconfirmed = self.flight.front().map_or(sequence, |flight| flight.sealed.sequence);
        if needs_cleaning {
            deletes = self.clean(&mut encoder, payload_max, unconfirmed);
        } else {
            self.cleaning_debt = 0;
            self.move_early(&mut encoder, payload_max, unconfirmed);
        }
        if tickets.is_empty() && deletes.is_empty() && encoder.payload_bytes() == 0 {
            self.index.abort_segment();
            // Appends do not wait for a compaction that cannot proceed.
            self.cleaning_debt = 0;
            if only_cleans {
                self.seal();
            }
            return;
        }
        let header = Header { epoch: self.epoch, writer: self.writer, sequence, oldest: self.index.oldest() };
        let bytes = self.encode(encoder, header);
        self.index.end_segment(Length::of(&bytes));
        let sealed = Sealed { sequence, bytes, deletes };
        self.flight.push_back(Flight { sealed, tickets, stage: Stage::Waiting, maybe: false });
    }

    fn encode(&self, encoder: Encoder, header: Header) -> Bytes {
        // A keeper reserves disk space in proportion to the stored data, and the log needs room for its plain size.
        if self.compresses && self.disk.is_none() {
            encoder.finish_compressed(header)
        } else {
            encoder.finish(header)
        }
    }

    /// Processes ZooKeeper's response to the transaction with the segments at the positions `sequences`. Returns
    /// the results of the appends that it resolves.
    pub(super) fn on_response(&mut self, sequences: Range<u64>, response: Response) -> Done<T> {
        let flights = self.flight.iter_mut().filter(|flight| sequences.contains(&flight.sealed.sequence));
        let flights: Vec<_> = flights.collect();
        let count = flights.len();
        match response {
            _ if count == 0 => Vec::new(),
            Response::Committed => {
                flights.into_iter().for_each(|flight| flight.stage = Stage::Landed);
                self.rejected = None;
                for _ in 0..count {
                    self.pause.committed();
                    self.regrow();
                }
                self.confirm()
            }
            Response::Doubtful { maybe } => {
                for flight in flights {
                    flight.stage = Stage::Doubtful;
                    flight.maybe |= maybe;
                }
                if count > 1 {
                    self.pause.failed();
                }
                Vec::new()
            }
            // The fence also rejects all later segments.
            Response::Deposed => self.end(CommitError::Deposed, sequences.start),
        }
    }

    /// Counts a successful write, and allows longer segments again after enough of them. The earlier failure may have had a cause
    /// other than the length.
    fn regrow(&mut self) {
        if self.segment_bytes < self.options.segment_bytes_max {
            self.regrow.0 = self.regrow.0.saturating_sub(1);
            if self.regrow.0 == 0 {
                self.segment_bytes = (self.segment_bytes * 2).min(self.options.segment_bytes_max);
                self.regrow.0 = self.regrow.1;
                self.rebound();
            }
        }
    }

    fn confirm(&mut self) -> Done<T> {
        let mut done = Vec::new();
        while self.flight.front().is_some_and(|flight| flight.stage == Stage::Landed) {
            let tickets = self.flight.pop_front().map(|flight| flight.tickets).unwrap_or_default();
            done.extend(tickets.into_iter().map(|(ticket, _)| (ticket, Ok(()))));
        }
        done
    }

    /// Returns all unconfirmed segments in order, if the outcome of any is in doubt. `None` if none is in doubt, or if a response
    /// is still pending.
    pub(super) fn doubtful(&self) -> Option<Vec<Sealed>> {
        let doubt = self.flight.iter().any(|flight| flight.stage == Stage::Doubtful);
        (doubt && self.sent() == 0).then(|| self.flight.iter().map(|flight| flight.sealed.clone()).collect())
    }

    /// Continues after the log was read to find out which segments were written: the first `landed` of the unconfirmed
    /// ones. The rest is sent again.
    pub(super) fn resolved(&mut self, landed: usize) -> Done<T> {
        for (at, flight) in self.flight.iter_mut().enumerate() {
            flight.stage = if at < landed { Stage::Landed } else { Stage::Waiting };
        }
        if landed > 0 {
            self.rejected = None;
        }
        self.confirm()
    }

    /// Terminates the log because of `failure`. Returns the result for each waiting caller: [`CommitError::Unknown`] if the
    /// changes may have been written.
    pub(super) fn fail(&mut self, failure: &LogFailure) -> Done<T> {
        let unwritten =
            if *failure == LogFailure::Deposed { CommitError::Deposed } else { CommitError::Stopped };
        self.end(unwritten, u64::MAX)
    }

    /// Terminates the log because its shutdown took too long. Returns the result for each waiting caller.
    pub(super) fn give_up(&mut self) -> Done<T> {
        self.end(CommitError::Stopped, u64::MAX)
    }

    /// Terminates the log and returns the result for each waiting caller. ZooKeeper has rejected the segments from position
    /// `rejected_from` on, so their changes are known not to be written.
    fn end(&mut self, unwritten: CommitError, rejected_from: u64) -> Done<T> {
        self.state = State::Failed;
        let mut done = self.confirm();
        for flight in self.flight.drain(..) {
            let is_pending = matches!(flight.stage, Stage::Sent { .. } | Stage::Landed);
            let maybe = flight.maybe || (is_pending && flight.sealed.sequence < rejected_from);
            let error = if maybe { CommitError::Unknown } else { unwritten };
            done.extend(flight.tickets.into_iter().map(|(ticket, _)| (ticket, Err(error))));
        }
        done.extend(self.queue.drain(..).map(|queued| (queued.ticket, Err(unwritten))));
        self.queue_bytes = 0;
        done
    }

    /// Rejects further changes. Queued changes are still written.
    pub(super) fn stop(&mut self) {
        if self.state == State::Open {
            self.state = State::Stopping;
        }
    }

    /// Returns whether the writer has nothing left to do, because the log has failed or was stopped and is completely
    /// written.
    pub(super) fn finished(&self) -> bool {
        match self.state {
            State::Open => false,
            State::Stopping => self.flight.is_empty() && self.queue.is_empty(),
            State::Failed => true,
        }
    }

    /// Returns the number of unconfirmed segments, and the number of `append` calls in the queue.
    pub(super) fn backlog(&self) -> (usize, usize) {
        (self.flight.len(), self.queue.len())
    }

    /// Returns whether there are changes to send while no response is outstanding.
    pub(super) fn waits(&self) -> bool {
        let unsent =
            self.flight.iter().any(|flight| flight.stage == Stage::Waiting) || !self.queue.is_empty();
        unsent && self.sent() == 0
    }

    /// Returns the number of transactions whose response is pending.
    fn sent(&self) -> usize {
        self.flight.iter().filter(|flight| flight.stage == Stage::Sent { is_first: true }).count()
    }

    fn used_bytes(&self) -> u64 {
        self.index.bytes() + self.queue_bytes as u64 + self.body_bytes
    }

    fn live_bytes(&self) -> u64 {
        self.index.live_bytes() + self.body_bytes
    }

    /// Returns the bytes that count against the budget. Outdated records do not, so freed space is usable immediately.
    fn admitted_bytes(&self) -> u64 {
        self.live_bytes() + self.queue_bytes as u64
    }

    /// Reserves space for a large payload; only a ZooKeeper quota limits an urgent one. Fails with the used bytes and the budget
    /// if there is not enough.
    pub(super) fn reserve_body(&mut self, bytes: u64, urgent: bool) -> Result<(), (u64, u64)> {
        let exceeds_quota = self.bounds.quota_bytes.is_some_and(|quota| self.used_bytes() + bytes > quota);
        if exceeds_quota || !urgent && self.admitted_bytes() + bytes > self.bounds.budget_bytes {
            return Err((self.admitted_bytes(), self.bounds.budget_bytes));
        }
        self.body_bytes += bytes;
        Ok(())
    }

    /// Releases the space of a large payload.
    pub(super) fn release_body(&mut self, bytes: u64) {
        self.body_bytes = self.body_bytes.saturating_sub(bytes);
    }

    /// Adapts the size limits to the ZooKeeper quota that applies now.
    pub(super) fn quota(&mut self, quota: Option<Quota>, disk: Option<KeeperDisk>) {
        self.quota = quota;
        self.disk = disk;
        self.rebound();
    }

    /// Returns the keeper's disk if it limits the log.
    pub(super) fn limiting_disk(&self) -> Option<&KeeperDisk> {
        self.disk.as_ref().filter(|disk| disk.is_full || self.bounds.budget_bytes < self.options.budget_bytes)
    }

    /// Returns the log's use of a quota.
    pub(super) fn stored_size(&self) -> Size {
        Size { bytes: self.index.stored_bytes() + self.body_bytes, segments: self.index.segments() }
    }

    fn rebound(&mut self) {
        self.bounds = Bounds::new(&self.options, self.quota, self.stored_size(), self.segment_bytes);
    }

    /// Records that a ZooKeeper setting causes the next segment to be rejected until the setting is changed.
    pub(super) fn on_rejected(&mut self, limit: Limit) {
        self.rejected = Some(limit);
    }

    /// Number of bytes that new tasks may use; 0 while ZooKeeper rejects writes.
    pub(super) fn room(&self) -> u64 {
        if self.rejected.is_some() || self.index.segments() >= self.bounds.segments_max {
            return 0;
        }
        self.bounds.budget_bytes.saturating_sub(self.admitted_bytes())
    }

    /// Returns the reason why the log may grow less than configured; `None` if the configured limits apply.
    fn limit(&self) -> Option<LogLimit> {
        match self.rejected {
            Some(Limit::RequestBytes { .. }) => Some(LogLimit::RequestBytes),
            Some(Limit::Quota | Limit::LocalSession) => Some(LogLimit::QuotaExceeded),
            None if self.index.segments() >= self.bounds.segments_max => Some(LogLimit::QuotaNodes),
            // Released clients know no other variant under which writes succeed and all new tasks are rejected.
            None if self.disk.as_ref().is_some_and(|disk| disk.is_full) => Some(LogLimit::QuotaNodes),
            None if self.bounds.quota_bytes.is_some() => Some(LogLimit::Quota),
            None => None,
        }
    }

    /// Current size and limits of the log.
    pub(super) fn stats(&self) -> LogStats {
        LogStats {
            bytes: self.used_bytes() - self.queue_bytes as u64,
            live_bytes: self.live_bytes(),
            budget_bytes: self.bounds.budget_bytes,
            reserve_bytes: self.bounds.reserve_bytes,
            segments: self.index.segments(),
            queued_bytes: self.queue_bytes as u64,
            limit: self.limit(),
        }
    }
}
