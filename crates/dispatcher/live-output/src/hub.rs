//! The state that serves writers and readers outside the dispatcher's loop.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use attempts::WorkerId;
use clock::Instant;
use proto::api::ApiError;
use proto::archive::{Gap, OutputBacklog, OutputPiece};
use proto::output::{Channel, OutputAccess, Piece};
use proto::runner::OutputChunk;
use proto::{AttemptId, TaskId};

use crate::buffers::{BYTES_MAX, Buffers, OutputUsage};
use crate::facts::Admission;
use crate::feed::Feed;
use crate::reader::{Reader, Status};
use crate::tracker::{Change, LogQuery, Update};

/// Interval at which readers renew their interest in a task.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum number of finished steps in one feed. Older ones become a gap. A workflow that keeps restarting
/// would otherwise grow its feed without limit.
const FEED_STEPS_MAX: usize = 16_384;

/// Number of finished steps in all feeds from which a feed keeps only [`FEED_STEPS_MIN`].
const STEPS_MAX: usize = 131_072;

/// Number of finished steps that every feed can keep, which suffices for readers that keep up.
const FEED_STEPS_MIN: usize = 64;

/// The result of writing a piece without an [`Admission`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Written {
    /// The worker continues at this offset, or forgets the attempt.
    Next(Option<u64>),
    /// The attempt is not known to be running, so its record has to be checked.
    NeedsAdmission,
}

/// The request that a reader has to send to the [`Tracker`](crate::Tracker).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Demand {
    /// The task is not followed, and cannot be read yet.
    Follow,
    /// The task can be read, but would soon expire.
    Renew,
}

/// The result of reading a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Log {
    /// The next bytes. There are none while they are awaited.
    Chunk(OutputChunk),
    /// The attempt has ended, and the requested bytes are not buffered.
    Missing {
        /// Whether an archive may have them.
        has_archive: bool,
    },
}

/// The buffers of a node, and the feeds of its current term.
#[derive(Debug)]
pub struct Hub {
    buffers: Buffers,
    feeds: BTreeMap<TaskId, Feed>,
    finished_steps: usize,
    changed: BTreeSet<TaskId>,
}

impl Default for Hub {
    fn default() -> Self {
        Self::new(BYTES_MAX)
    }
}

impl Hub {
    /// Creates a hub whose buffers have this total size.
    pub fn new(bytes_max: usize) -> Self {
        Self {
            buffers: Buffers::new(bytes_max),
            feeds: BTreeMap::new(),
            finished_steps: 0,
            changed: BTreeSet::new(),
        }
    }

    /// Begins a term. If `archives` is true, logs wait for the archive.
    pub const fn begin_term(&mut self, archives: bool) {
        self.buffers.begin_term(archives);
    }

    /// Ends a term, and frees everything except the logs that wait for the archive.
    pub fn end_term(&mut self) {
        self.buffers.end_term();
        self.feeds.clear();
        self.finished_steps = 0;
        self.changed.clear();
    }

    /// Returns the followed tasks whose readers may be able to advance, since the last call.
    pub fn take_changed(&mut self) -> BTreeSet<TaskId> {
        std::mem::take(&mut self.changed)
    }

    /// Applies an update whose changes have committed.
    pub fn apply(&mut self, now: Instant, Update(change): Update) {
        match change {
            Change::Root(root) => {
                let id = root.source.id;
                match self.feeds.get_mut(&id) {
                    Some(feed) => feed.root = root,
                    None => _ = self.feeds.insert(id, Feed::new(root, now)),
                }
                self.changed.insert(id);
            }
            Change::Step { root, step } => self.change_feed(root, |feed| feed.update(step)),
            Change::Purged { root, run, position } => {
                self.change_feed(root, |feed| feed.mark_purged(run, position));
            }
            Change::Loaded(root) => self.change_feed(root, |feed| feed.is_loaded = true),
            Change::Unfollowed(id) => {
                self.finished_steps -= self.feeds.remove(&id).map_or(0, |feed| feed.finished_len());
                self.changed.insert(id);
            }
            Change::Ended(attempt, end) => self.buffers.ended(attempt, end),
        }
    }

    fn change_feed(&mut self, root: TaskId, change: impl FnOnce(&mut Feed)) {
        let Some(feed) = self.feeds.get_mut(&root) else { return };
        let others = self.finished_steps - feed.finished_len();
        change(feed);
        if feed.finished_len() > STEPS_MAX.saturating_sub(others).clamp(FEED_STEPS_MIN, FEED_STEPS_MAX) {
            feed.drop_oldest();
        }
        self.finished_steps = others + feed.finished_len();
        if feed.is_loaded {
            self.changed.insert(root);
        }
    }

    /// Appends a piece if its attempt is known to be running.
    pub fn write(&mut self, worker: &WorkerId, piece: &Piece) -> Written {
        match self.buffers.writer(piece.attempt) {
            _ if piece.channel == Channel::Unknown => Written::Next(None),
            Some(writer) if writer == worker.incarnation => Written::Next(self.append(piece)),
            Some(_) => Written::Next(None),
            None => Written::NeedsAdmission,
        }
    }

    /// Appends a piece for which [`write`](Self::write) has required an admission. Call this in the order of
    /// the tracker's updates. Returns the offset at which the worker continues.
    pub fn write_admitted(&mut self, now: Instant, admission: &Admission, piece: &Piece) -> Option<u64> {
        self.buffers.admit(now, admission);
        self.append(piece)
    }

    fn append(&mut self, piece: &Piece) -> Option<u64> {
        let next = self.buffers.append(piece);
        if piece.channel == Channel::Stream
            && let Some(admission) = self.buffers.admission(piece.attempt)
        {
            let roots = admission.ancestors.iter().chain([&piece.attempt.task]);
            self.changed.extend(roots.filter(|root| self.feeds.contains_key(root)));
        }
        self.buffers.evict();
        next
    }

    /// Returns the request that a reader of a task has to send, if any. A renewal is returned only once.
    pub fn demand(&mut self, now: Instant, id: TaskId) -> Option<Demand> {
        let Some(feed) = self.feeds.get_mut(&id) else { return Some(Demand::Follow) };
        if now.since(feed.renewed) < RENEWAL_INTERVAL {
            return None;
        }
        feed.renewed = now;
        Some(Demand::Renew)
    }

    /// Adds events to a reader's page, until it has about `bytes_max`.
    ///
    /// # Errors
    /// The caller may not read the task's output, or the cursor belongs to an earlier task with its ID.
    pub fn read(
        &self,
        now: Instant,
        reader: &mut Reader,
        access: &OutputAccess,
        bytes_max: usize,
    ) -> Result<Status, ApiError> {
        if reader.has_ended() {
            return Ok(Status::Ended);
        }
        let Some(feed) = self.feeds.get(&reader.id()).filter(|feed| feed.is_loaded) else {
            return Ok(Status::Loading);
        };
        access.check_parts(reader.id(), feed.root.owner.as_deref(), feed.root.job.as_ref())?;
        reader.read(now, feed, &self.buffers, bytes_max)
    }

    /// Reads up to `bytes_max` of a log, from `offset` or from the oldest retained byte after it.
    pub fn read_log(&self, now: Instant, query: &LogQuery, offset: u64, bytes_max: usize) -> Log {
        let tail = self.buffers.get(query.attempt, query.submitted_ms).map(|buffer| &buffer.log);
        let buffered = tail.map_or(0, |tail| tail.end());
        let has_archive = self.buffers.archives();
        let size = match query.end.map(|end| end.sizes) {
            None => u64::MAX,
            Some(Some(sizes)) => sizes.log_bytes,
            // An earlier leader may have archived the log of a lost attempt.
            Some(None) if tail.is_none() && has_archive => return Log::Missing { has_archive },
            Some(None) => buffered,
        };
        let available = buffered.min(size);
        match tail {
            Some(tail) if offset < available => {
                let offset = offset.max(tail.start()).min(available);
                let end = available.min(offset.saturating_add(bytes_max as u64));
                Log::Chunk(OutputChunk { offset, bytes: tail.copy(offset..end), complete: end >= size })
            }
            _ if offset < size && query.end.is_some_and(|end| now >= end.due) => Log::Missing { has_archive },
            _ => {
                let complete = query.end.is_some() && offset >= size;
                Log::Chunk(OutputChunk { offset, bytes: Vec::new(), complete })
            }
        }
    }

    /// Returns the backlog of logs that wait for the archive.
    pub fn backlog(&self) -> OutputBacklog {
        self.buffers.backlog()
    }

    /// Returns about `bytes_max` of unarchived logs. They are returned again until they are confirmed.
    pub fn unarchived(&mut self, now: Instant, bytes_max: usize) -> Vec<OutputPiece> {
        self.buffers.offer(now, bytes_max)
    }

    /// Confirms an archived piece by its attempt, its end offset and [`OutputPiece::is_last`].
    pub fn confirm(&mut self, attempt: AttemptId, offset: u64, is_last: bool) {
        self.buffers.confirm(attempt, offset, is_last);
    }

    /// Returns the logs that have become incomplete in the archive since the last call.
    pub fn take_gap(&mut self, now: Instant) -> Option<Gap> {
        self.buffers.take_gap(now)
    }

    /// Returns the size of the buffers, and the volume that has passed through them.
    pub fn usage(&self) -> OutputUsage {
        self.buffers.usage()
    }
}
