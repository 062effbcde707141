//! Reads the stored log as it is, for inspection and backups. Needs neither a term nor a lease, and writes nothing.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::stream::{self, StreamExt};

use super::body::{self, BodyRef};
use super::codec;
use super::follower::READ_AT_A_TIME;
use super::names::{self, Names};
use crate::{CallError, Layout, Link};

/// Upper bound on attempts to read all segments. One fails if the log's writer deletes a segment in the meantime.
const TRIES: usize = 100;

/// The value at which ZooKeeper stops counting the children that were created under a node.
const CREATIONS_MAX: u64 = i32::MAX as u64;

/// A segment of the log as stored in ZooKeeper.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RawSegment {
    /// The segment's position in the log, from its name.
    pub sequence: u64,
    /// The stored bytes.
    pub bytes: Bytes,
    /// Time at which the segment was written, in milliseconds since 1970, by the clock of the ZooKeeper server.
    pub written_ms: i64,
}

/// A decoded segment: a batch of log records that were written together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Segment {
    /// Epoch of the leader that wrote the segment.
    pub epoch: u64,
    /// Id of the ZooKeeper session that wrote the segment.
    pub writer: u64,
    /// The segment's position in the log, from its header.
    pub sequence: u64,
    /// Position of the oldest segment that still existed once this one was written.
    pub oldest: u64,
    /// Records of the segment, in the stored order.
    pub entries: Vec<Entry>,
}

/// Log record: the complete state of one key at some revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The key.
    pub key: u128,
    /// Revision of the state.
    pub revision: u64,
    /// The state, encoded; `None` for a deleted key.
    pub body: Option<Bytes>,
}

/// Reason why a segment cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(transparent)]
pub struct UnreadableSegment(#[from] codec::DecodeError);

/// All segments of the log that existed at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    /// The segments in order. Some may be missing if the log is damaged.
    pub segments: Vec<RawSegment>,
    /// True if the log was ever written to. If so and no segment exists, the log is damaged.
    pub begun: bool,
}

/// The progress of the log. Neither number decreases, unless writes are lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Written {
    /// Number of nodes that were ever created in the log's directory. It stops at `i32::MAX`.
    pub created: u64,
    /// Position of the newest segment, which takes longer to read. `None` until `created` has stopped.
    pub tail: Option<u64>,
}

/// Failure to read the stored log.
#[derive(Debug, thiserror::Error)]
pub enum ReadLogError {
    /// A call to the coordination service failed.
    #[error("cannot read the task log")]
    Call(#[from] CallError),
    /// Segments were deleted faster than they could be read, because the log is being compacted.
    #[error("the task log at {0} is being compacted faster than it can be read: try again under lower load")]
    Moving(String),
}

impl Entry {
    /// Encoded length of the record, in bytes.
    pub fn bytes(&self) -> u64 {
        codec::record_bytes(self.revision, self.body.as_ref().map(Bytes::len)) as u64
    }
}

impl Segment {
    /// Encodes the segment, so that a restore can append it to a copy of the log.
    pub fn encode(&self) -> Bytes {
        let Self { epoch, writer, sequence, oldest, .. } = *self;
        let mut encoder = codec::Encoder::new(0);
        for entry in &self.entries {
            encoder.push(entry.key, entry.revision, entry.body.as_deref());
        }
        encoder.finish(codec::Header { epoch, writer, sequence, oldest })
    }
}

impl RawSegment {
    /// Returns the size without compression, which the log's limits count.
    pub fn plain_bytes(&self) -> usize {
        codec::Length::of(&self.bytes).plain
    }

    /// Decodes the segment.
    ///
    /// # Errors
    /// Fails if the bytes are damaged, or written by a newer release.
    pub fn decode(&self) -> Result<Segment, UnreadableSegment> {
        let (codec::Header { epoch, writer, sequence, oldest }, entries) = codec::decode(&self.bytes)?;
        Ok(Segment { epoch, writer, sequence, oldest, entries })
    }
}

/// Reads all segments that exist at one moment, even while another node writes the log. Segments never change, so those
/// that were read before stay valid if the list has to be read again.
///
/// # Errors
/// See [`ReadLogError`].
///
/// # Cancel safety
/// Safe.
pub async fn read(link: &Link, layout: &Layout) -> Result<Stored, ReadLogError> {
    let dir = layout.log_dir();
    let mut known: BTreeMap<u64, RawSegment> = BTreeMap::new();
    'again: for _ in 0..TRIES {
        link.sync(&dir).await?;
        let Some(directory) = link.get(&dir).await? else { return Ok(Stored::default()) };
        let mut sequences: Vec<u64> =
            link.children(&dir).await?.iter().filter_map(|name| Names::sequence(name)).collect();
        sequences.sort_unstable();
        known.retain(|sequence, _| sequences.binary_search(sequence).is_ok());
        sequences.retain(|sequence| !known.contains_key(sequence));
        let get = |sequence| {
            let path = names::segment(&dir, sequence);
            async move { (sequence, link.get(&path).await) }
        };
        let mut reads = stream::iter(sequences).map(get).buffered(READ_AT_A_TIME);
        while let Some((sequence, node)) = reads.next().await {
            // The cleaner deletes the oldest segments first, so the next one to read is also the next one to be deleted.
            let Some(node) = node? else { continue 'again };
            let segment = RawSegment { sequence, bytes: node.data.into(), written_ms: node.stat.mtime_ms };
            known.insert(sequence, segment);
        }
        let begun = directory.stat.version > 0;
        return Ok(Stored { segments: known.into_values().collect(), begun });
    }
    Err(ReadLogError::Moving(dir))
}

/// Returns the progress of the log. `hint` is an earlier [`Written::tail`], which avoids listing all segments. Does not call `sync`.
///
/// # Errors
/// Fails if the coordination service does not respond.
///
/// # Cancel safety
/// Safe.
pub async fn written(link: &Link, layout: &Layout, hint: Option<u64>) -> Result<Written, CallError> {
    // `cversion` is creations plus deletions, and `num_children` is creations minus deletions. The former may have overflowed.
    let creations = |stat: crate::Stat| stat.cversion.wrapping_add(stat.num_children).cast_unsigned() / 2;
    let dir = layout.log_dir();
    let created = link.exists(&dir).await?.map_or(0, creations).into();
    let tail = if created < CREATIONS_MAX { None } else { Some(tail(link, &dir, hint).await?) };
    Ok(Written { created, tail })
}

/// Returns the position of a segment that was the newest at some time during the call, or 0 if there is none.
async fn tail(link: &Link, dir: &str, hint: Option<u64>) -> Result<u64, CallError> {
    let exists = |sequence| async move {
        link.exists(&names::segment(dir, sequence)).await.map(|stat| stat.is_some())
    };
    if let Some(mut last) = hint {
        // Exponential search, because segments are consecutive.
        let mut step = 1;
        while exists(last + step).await? {
            last += step;
            step *= 2;
        }
        while step > 1 {
            step /= 2;
            if exists(last + step).await? {
                last += step;
            }
        }
        // Segments are deleted in order. If this one still exists, its successor was missing because it was not yet written.
        if exists(last).await? {
            return Ok(last);
        }
    }
    Ok(link.children(dir).await?.iter().filter_map(|name| Names::sequence(name)).max().unwrap_or(0))
}

/// Lists the nodes that store large payloads in parts: their names, with the sizes of the parts in bytes.
///
/// # Errors
/// Fails if the coordination service does not respond.
///
/// # Cancel safety
/// Safe.
pub async fn body_parts(link: &Link, layout: &Layout) -> Result<BTreeMap<String, u64>, CallError> {
    let dir = layout.bodies_dir();
    link.sync(&dir).await?;
    if link.exists(&dir).await?.is_none() {
        return Ok(BTreeMap::new());
    }
    let weigh = |name: String| {
        let bytes = body::bytes_of(std::slice::from_ref(&name));
        (name, bytes)
    };
    Ok(link.children(&dir).await?.into_iter().map(weigh).collect())
}

/// Reads one part of a large payload. Returns `None` if it does not exist.
///
/// # Errors
/// Fails if the coordination service does not respond.
///
/// # Cancel safety
/// Safe.
pub async fn body_part(link: &Link, layout: &Layout, part: &str) -> Result<Option<Bytes>, CallError> {
    let node = link.get(&format!("{}/{part}", layout.bodies_dir())).await?;
    Ok(node.map(|node| node.data.into()))
}

impl BodyRef {
    /// Names of the nodes that store the payload's parts, in order.
    pub fn parts(&self) -> Vec<String> {
        self.part_names().collect()
    }

    /// Returns whether `data` has the length and checksum of this payload.
    pub fn is_of(&self, data: &[u8]) -> bool {
        data.len() as u64 == self.bytes() && crc32fast::hash(data) == self.crc()
    }
}
