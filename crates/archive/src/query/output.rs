//! Assembles the output of an attempt from its archived pieces, which can repeat, overlap and leave gaps.

use std::collections::HashSet;

use ordered::OrderByKey as _;
use proto::AttemptId;
use proto::api::ApiError;
use proto::runner::OutputChunk;
use proto::task::Attempt;

use super::Queries;
use crate::format::{self, OutputRow};
use crate::index::{Author, Block, Error, Expression, Search};
use crate::layout::{CLOCK_SKEW_MS, FileName, Stream, Writer};
use crate::options::OutputSource;

/// The size of a chunk, in bytes, as for output that a runner reads.
const CHUNK_BYTES_MAX: usize = 1 << 20;

/// The number of pieces that one chunk is assembled from.
const PIECES_MAX: u32 = 64;

/// The number of times that a read is repeated because it has found files to be deleted or damaged.
const REPEATS_MAX: usize = 16;

/// A chunk, and whether files that are not indexed yet could change it.
#[derive(Debug)]
struct Read {
    chunk: OutputChunk,
    is_certain: bool,
}

impl Queries {
    /// Returns the output from `offset` on, or `None` if the archive has no output of the attempt.
    pub(crate) async fn output(
        &self,
        attempt: AttemptId,
        record: Attempt,
        source: OutputSource,
        offset: u64,
        bytes_max: usize,
    ) -> Result<Option<OutputChunk>, ApiError> {
        let bytes_max = bytes_max.min(CHUNK_BYTES_MAX);
        match self.read_output(attempt, &record, offset, bytes_max).await {
            Ok(Some(Read { chunk, is_certain: true })) => return Ok(Some(chunk)),
            Ok(_) | Err(Error::Incomplete) => self.index.confirm().await?,
            Err(error) => return Err(error.into()),
        }
        let writer = Writer::Node(record.node.clone());
        let since_ms = record.assigned_ms.saturating_sub(CLOCK_SKEW_MS);
        let is_relevant = |name: &FileName| {
            // Any node may have been the leader that uploaded a worker's log.
            let may_contain = source == OutputSource::Workers || name.writer == writer;
            name.stream == Stream::Output && may_contain && name.at_ms >= since_ms
        };
        let readable = self.index.check_readable(is_relevant);
        let read = self.read_output(attempt, &record, offset, bytes_max).await?;
        if read.as_ref().is_none_or(|read| !read.is_certain) {
            readable.and(self.index.check_readable(is_relevant))?;
        }
        self.index.check_unchanged(0)?;
        Ok(read.map(|read| read.chunk))
    }

    async fn read_output(
        &self,
        attempt: AttemptId,
        record: &Attempt,
        offset: u64,
        bytes_max: usize,
    ) -> Result<Option<Read>, Error> {
        let author = Author::new(attempt, record);
        for _ in 0..REPEATS_MAX {
            let whole = self
                .index
                .candidates(Search::new(Expression::output(attempt)), None, PIECES_MAX as usize)
                .await?;
            let pieces = self.index.pieces(author.clone(), offset, PIECES_MAX).await?;
            let mut blocks: HashSet<Block> = whole.into_iter().map(|candidate| candidate.block).collect();
            let start = pieces.next.first().map_or(offset, |(range, _)| range.start.max(offset));
            let (mut planned, limit) = (start, start.saturating_add(bytes_max as u64));
            for (range, block) in pieces.next {
                if range.start <= planned && planned < range.end.min(limit) {
                    planned = range.end;
                    blocks.insert(block);
                }
            }
            let (author, id) = (author.clone(), attempt.task.to_string());
            let read = move |_: &Block, text: &str| {
                let rows = text
                    .lines()
                    .filter(|line| line.contains(&id))
                    .filter_map(|line| format::read_output(line).ok());
                rows.filter(|row| author.wrote(row)).collect::<Vec<_>>()
            };
            let rows = self.index.scan(blocks.into_iter().collect(), read).await?;

            let Some(end) = rows.iter().map(end_of).chain(pieces.end).max() else { return Ok(None) };
            let has_last = pieces.has_last || rows.iter().any(|row| row.is_last);
            let (mut first, bytes) = assemble(rows, offset, bytes_max);
            if planned > start && (bytes.is_empty() || first > start) {
                continue;
            }
            if bytes.is_empty() && bytes_max > 0 {
                first = first.max(end);
            }
            let is_at_end = first.saturating_add(bytes.len() as u64) >= end;
            // If the node was destroyed, the last piece never arrives.
            let complete = is_at_end && (has_last || record.end.is_some());
            let is_certain = first == offset && (!is_at_end || has_last || (!complete && !bytes.is_empty()));
            return Ok(Some(Read { chunk: OutputChunk { offset: first, bytes, complete }, is_certain }));
        }
        Err(Error::Incomplete)
    }
}

fn end_of(row: &OutputRow) -> u64 {
    row.offset.saturating_add(row.bytes.len() as u64)
}

/// Returns the first contiguous bytes at or after `offset`, with their position.
fn assemble(mut rows: Vec<OutputRow>, offset: u64, bytes_max: usize) -> (u64, Vec<u8>) {
    rows.retain(|row| !row.bytes.is_empty() && end_of(row) > offset && bytes_max > 0);
    rows.order_by_key(|row| row.offset);
    let first = rows.first().map_or(offset, |row| row.offset.max(offset));
    let mut bytes = Vec::new();
    for row in rows {
        let Some(skipped) = (first + bytes.len() as u64).checked_sub(row.offset) else { break };
        let new =
            usize::try_from(skipped).ok().and_then(|skipped| row.bytes.get(skipped..)).unwrap_or_default();
        bytes.extend_from_slice(&new[..new.len().min(bytes_max - bytes.len())]);
    }
    (first, bytes)
}
