//! The contents of data files: JSON Lines, compressed as a series of independent gzip members, called blocks.
//!
//! `docs/reference/archive-format.md` describes the rows. They are a permanent format: fields can be added, but never renamed
//! or changed. Readers ignore unknown fields.

mod decode;
mod encode;
mod output;
mod task;
#[cfg(test)]
mod tests;

use std::ops::Range;

use bytes::Bytes;
use proto::archive::{FinishedTask, Gap};
use proto::audit::AuditEntry;

pub(crate) use self::decode::{
    Corrupt, inflate, read_audit, read_blocks, read_gap, read_output, read_task, rows_of,
};
pub(crate) use self::encode::Encoder;
pub(crate) use self::output::{OutputRow, trim_partial_character};
pub(crate) use self::task::{Columns, is_bulk};
use crate::layout::Stream;

/// The maximum size of a file, in bytes. It is several times the size of the largest batch.
pub(crate) const FILE_BYTES_MAX: u64 = 64 << 20;
/// The maximum size of a decompressed block, in bytes. It leaves room for a run with 10,000 tasks and their results.
const BLOCK_BYTES_MAX: usize = if cfg!(test) { 1 << 20 } else { 64 << 20 };

/// The rows of a block or file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Rows {
    Tasks(Vec<FinishedTask>),
    Output(Vec<OutputRow>),
    Audit(Vec<AuditEntry>),
    Gaps(Vec<Gap>),
}

impl Rows {
    pub(crate) const fn stream(&self) -> Stream {
        match self {
            Self::Tasks(_) => Stream::Tasks,
            Self::Output(_) => Stream::Output,
            Self::Audit(_) => Stream::Audit,
            Self::Gaps(_) => Stream::Gaps,
        }
    }

    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Tasks(rows) => rows.len(),
            Self::Output(rows) => rows.len(),
            Self::Audit(rows) => rows.len(),
            Self::Gaps(rows) => rows.len(),
        }
    }

    /// Removes and returns the second half.
    pub(crate) fn split_half(&mut self) -> Self {
        let middle = self.len() / 2;
        match self {
            Self::Tasks(rows) => Self::Tasks(rows.split_off(middle)),
            Self::Output(rows) => Self::Output(rows.split_off(middle)),
            Self::Audit(rows) => Self::Audit(rows.split_off(middle)),
            Self::Gaps(rows) => Self::Gaps(rows.split_off(middle)),
        }
    }
}

/// A file that is ready to be uploaded.
#[derive(Clone, Debug)]
pub(crate) struct Encoded<D> {
    pub(crate) bytes: Bytes,
    /// The position of each block's compressed bytes in the file, and the description of its rows.
    pub(crate) blocks: Vec<(Range<u64>, D)>,
}
