//! Reads the log: all of it, or what was added since the last read.
//!
//! A standby node reads the log while the current leader still writes it. The result may be incomplete, so it is only a prefetch:
//! like any replay, it becomes authoritative once the new term has committed a segment after it ([`TaskLog::open`]).
//!
//! [`TaskLog::open`]: super::TaskLog::open

use std::collections::BTreeSet;

use futures::stream::{self, StreamExt, TryStreamExt};
use lifecycle::Progress;
use tokio::task::yield_now;

use super::codec::{self, Header, Length};
use super::index::Index;
use super::names::{self, Names};
use super::store::{ReadError, Store};
use super::{Changed, Live};
use crate::{Layout, Link};

/// Number of segments after which reading yields to other tasks.
const YIELD_EVERY: u64 = 16;

/// Upper bound on segments that are read at the same time. On a slow link, more could exceed the deadline of the last read.
pub(super) const READ_AT_A_TIME: usize = 16;

/// Copy of the log in memory, which can be kept up to date while another node writes the log.
#[derive(Debug)]
pub struct LogFollower {
    log: String,
    pub(super) index: Index,
    /// Highest epoch in the segments that were read.
    pub(super) latest: u64,
    /// The newest segment that was read.
    tail: Option<Seen>,
    /// Keys that have changed since [`take_changed`](Self::take_changed) last returned them, or since
    /// [`read`](Self::read).
    pub(super) changed: BTreeSet<u128>,
    /// Counts the segments that are read.
    progress: Progress,
}

/// Fingerprint of a segment. If the fingerprint at a position changes, the log was replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Seen {
    header: Header,
    crc: u32,
}

/// Reason why the log could not be read further.
#[derive(Debug, strum::Display)]
pub(super) enum FollowFailure {
    /// Segments were deleted before they could be read, or the log was replaced. It has to be read again from its
    /// beginning.
    #[strum(to_string = "the task log was replaced, or compacted past the last segment read")]
    Moved,
    /// The stored log is damaged.
    #[strum(to_string = "{0}")]
    Corrupt(String),
    #[strum(to_string = "cannot read the task log: {0:?}")]
    Read(ReadError),
}

/// Failure to follow a log that another node writes.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct FollowError(String);

impl From<FollowFailure> for FollowError {
    fn from(error: FollowFailure) -> Self {
        Self(error.to_string())
    }
}

impl LogFollower {
    pub(super) fn new(log: &str) -> Self {
        Self {
            log: log.to_owned(),
            index: Index::new(1),
            latest: 0,
            tail: None,
            changed: BTreeSet::new(),
            progress: Progress::default(),
        }
    }

    /// Counts each segment that is read from now on as a step of `progress`.
    pub(super) fn counting(&mut self, progress: &Progress) -> &mut Self {
        self.progress = progress.clone();
        self
    }

    /// Reads the whole log below the root of `layout`, while another node may be writing it. Returns the follower and the current
    /// state of each key.
    ///
    /// # Errors
    /// Fails if the log cannot be read, or old segments are deleted faster than they can be read. A later attempt may succeed.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn read(link: &Link, layout: &Layout) -> Result<(Self, Vec<Live>), FollowError> {
        let mut follower = Self::new(&layout.log_dir());
        follower.advance(link).await?;
        follower.changed.clear();
        let live = follower.index.live();
        let live = live.map(|(key, revision, body)| Live { key, revision, body: body.clone() }).collect();
        Ok((follower, live))
    }

    /// Reads the segments that were added since the last read, and returns their number.
    ///
    /// # Errors
    /// After an error, this follower is unusable; start again with [`read`](Self::read).
    ///
    /// # Cancel safety
    /// Safe: segments that were read are kept.
    pub async fn follow(&mut self, link: &Link) -> Result<usize, FollowError> {
        self.follow_on(link).await.map_err(FollowError::from)
    }

    pub(super) async fn follow_on(&mut self, store: &dyn Store) -> Result<usize, FollowFailure> {
        let mut count = 0;
        loop {
            // Requests the next segment by name, because listing all names would cost more than reading the new segments.
            let sequence = self.index.next();
            let path = names::segment(&self.log, sequence);
            let Some(node) = store.get(&path).await.map_err(FollowFailure::Read)? else { return Ok(count) };
            let header = self.take(sequence, node.data)?;
            if !self.index.remove_before(header.oldest) {
                return Err(FollowFailure::Moved);
            }
            count += 1;
        }
    }

    /// Returns the keys that have changed since the last call, with their current state.
    pub fn take_changed(&mut self) -> Vec<Changed> {
        let changed = std::mem::take(&mut self.changed);
        states(&self.index, changed)
    }

    /// Reads the log up to its end, and checks that no segment is missing.
    pub(super) async fn advance(&mut self, store: &dyn Store) -> Result<(), FollowFailure> {
        store.sync(&self.log).await.map_err(FollowFailure::Read)?;
        let directory = store.get(&self.log).await.map_err(FollowFailure::Read)?;
        let children = store.children(&self.log).await.map_err(FollowFailure::Read)?;
        let mut sequences: Vec<u64> = children.iter().filter_map(|name| Names::sequence(name)).collect();
        sequences.sort_unstable();

        let (Some(&first), Some(&last)) = (sequences.first(), sequences.last()) else {
            if self.tail.is_some() {
                return Err(FollowFailure::Moved);
            }
            if directory.is_some_and(|node| node.version > 0) {
                return Err(FollowFailure::Corrupt("all previously written segments are missing".to_owned()));
            }
            return Ok(());
        };
        if let Some(pair) = sequences.windows(2).find(|pair| pair[0] + 1 != pair[1]) {
            let missing = names::segment(&self.log, pair[0] + 1);
            return Err(FollowFailure::Corrupt(format!("{missing} is missing, but later segments exist")));
        }
        match self.tail {
            None => self.index = Index::new(first),
            Some(tail) => {
                // If the newest segment that was read is gone, nothing proves that this is still the same log.
                if !(first..=last).contains(&tail.header.sequence)
                    || self.reread(store, tail.header.sequence).await? != tail
                {
                    return Err(FollowFailure::Moved);
                }
            }
        }
        self.read_up_to(store, first, last).await?;
        // The tail names the oldest segment that should exist.
        let oldest = self.tail.map_or(first, |tail| tail.header.oldest);
        if oldest != first {
            let (should, does) = (names::segment(&self.log, oldest), names::segment(&self.log, first));
            return Err(FollowFailure::Corrupt(format!(
                "expected the first segment to be {should}, found {does}"
            )));
        }
        if !self.index.remove_before(first) {
            return Err(FollowFailure::Moved);
        }
        Ok(())
    }

    async fn reread(&self, store: &dyn Store, sequence: u64) -> Result<Seen, FollowFailure> {
        let path = names::segment(&self.log, sequence);
        let node = store.get(&path).await.map_err(FollowFailure::Read)?.ok_or(FollowFailure::Moved)?;
        decode(&path, sequence, &node.data).map(|(seen, _)| seen)
    }

    async fn read_up_to(&mut self, store: &dyn Store, first: u64, last: u64) -> Result<(), FollowFailure> {
        let log = self.log.clone();
        let mut reads = stream::iter(self.index.next().max(first)..=last)
            .map(|sequence| {
                let path = names::segment(&log, sequence);
                async move { store.get(&path).await.map(|node| (sequence, node)).map_err(FollowFailure::Read) }
            })
            .buffered(READ_AT_A_TIME);
        while let Some((sequence, node)) = reads.try_next().await? {
            // The previous leader may continue to compact the log until it detects this term.
            let Some(node) = node else { return Err(FollowFailure::Moved) };
            self.take(sequence, node.data)?;
            // Reads may complete as fast as they are processed. Without a yield, thousands of segments would be
            // processed in one poll, which would look like a hang.
            if sequence % YIELD_EVERY == 0 {
                yield_now().await;
            }
        }
        Ok(())
    }

    /// Decodes the segment at position `sequence` and applies its records. Returns its header.
    fn take(&mut self, sequence: u64, data: Vec<u8>) -> Result<Header, FollowFailure> {
        let path = names::segment(&self.log, sequence);
        let (seen, records) = decode(&path, sequence, &data)?;
        let header = seen.header;
        self.latest = self.latest.max(header.epoch);
        self.index.begin_segment();
        for record in records {
            let key = record.key;
            let before = self.index.state(key).map(|(revision, _)| revision);
            let revision = record.revision;
            // A record that the cleaner has moved does not count as a change.
            if self.index.apply(record) && before != Some(revision) {
                self.changed.insert(key);
            }
        }
        self.index.end_segment(Length::of(&data));
        self.tail = Some(seen);
        self.progress.step();
        Ok(header)
    }
}

/// Returns the current state of each key, with `None` for deleted ones.
pub(super) fn states(index: &Index, keys: BTreeSet<u128>) -> Vec<Changed> {
    let state = |key| index.state(key).map(|(revision, body)| (revision, body.clone()));
    keys.into_iter().map(|key| Changed { key, state: state(key) }).collect()
}

fn decode(path: &str, sequence: u64, data: &[u8]) -> Result<(Seen, Vec<codec::Record>), FollowFailure> {
    let decoded = codec::decode(data);
    let (header, records) =
        decoded.map_err(|error| FollowFailure::Corrupt(format!("cannot read {path}: {error}")))?;
    if header.sequence != sequence {
        return Err(FollowFailure::Corrupt(format!(
            "{path} has unexpected sequence number {} in its header",
            header.sequence
        )));
    }
    Ok((Seen { header, crc: crc32fast::hash(data) }, records))
}
