//! Reads compressed blocks, within limits that bound the memory and time that a damaged file can take.

use std::io::Read as _;
use std::ops::Range;

use flate2::bufread::GzDecoder;
use proto::archive::{FinishedTask, Gap};
use proto::audit::AuditEntry;

use super::{BLOCK_BYTES_MAX, OutputRow, Rows, output, task};
use crate::layout::Stream;

/// The maximum number of rows in a block. A block can have more rows than taskd writes if a tool has recompressed the file.
const BLOCK_ROWS_MAX: usize = 65_536;
/// The maximum number of blocks in a file.
const FILE_BLOCKS_MAX: usize = 16_384;
/// The maximum size of a decompressed file, in bytes.
const FILE_TEXT_BYTES_MAX: usize = 256 << 20;

/// The reason why a file or block cannot be read. It never quotes the contents.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Corrupt(pub(crate) String);

/// Decompresses the blocks of a file one by one, and calls `read` with their positions and lines. Stops at the first error.
pub(crate) fn read_blocks(
    file: &[u8],
    mut read: impl FnMut(Range<u64>, &str) -> Result<(), Corrupt>,
) -> Result<(), Corrupt> {
    // Growing a new buffer for each block would take longer than decompressing it.
    let (mut rest, mut text, mut text_bytes) = (file, String::new(), 0);
    for _ in 0..FILE_BLOCKS_MAX {
        let start = (file.len() - rest.len()) as u64;
        // An empty file has no gzip member, so reading the first block reports it.
        text = member(&mut rest, text.into_bytes())?;
        text_bytes += text.len();
        if text_bytes > FILE_TEXT_BYTES_MAX {
            break;
        }
        read(start..(file.len() - rest.len()) as u64, &text)?;
        if rest.is_empty() {
            return Ok(());
        }
    }
    Err(too_large())
}

/// Returns all rows of a file.
pub(crate) fn rows_of(stream: Stream, file: &[u8]) -> Result<Rows, Corrupt> {
    let mut text = String::new();
    read_blocks(file, |_, lines| {
        text.push_str(lines);
        Ok(())
    })?;
    match stream {
        Stream::Tasks => text.lines().map(read_task).collect::<Result<_, _>>().map(Rows::Tasks),
        Stream::Output => text.lines().map(read_output).collect::<Result<_, _>>().map(Rows::Output),
        Stream::Audit => text.lines().map(read_audit).collect::<Result<_, _>>().map(Rows::Audit),
        Stream::Gaps => text.lines().map(read_gap).collect::<Result<_, _>>().map(Rows::Gaps),
    }
}

/// Decompresses the bytes of exactly one block.
pub(crate) fn inflate(mut block: &[u8]) -> Result<String, Corrupt> {
    let text = member(&mut block, Vec::new())?;
    if block.is_empty() { Ok(text) } else { Err(Corrupt("a block is shorter than expected".to_owned())) }
}

/// Decompresses the first gzip member of `bytes` into the buffer `text`, and advances past it.
fn member(bytes: &mut &[u8], mut text: Vec<u8>) -> Result<String, Corrupt> {
    text.clear();
    GzDecoder::new(bytes)
        .take(BLOCK_BYTES_MAX as u64 + 1)
        .read_to_end(&mut text)
        .map_err(|error| Corrupt(format!("cannot decompress a block: {error}")))?;
    if text.len() > BLOCK_BYTES_MAX {
        return Err(too_large());
    }
    let text = String::from_utf8(text).map_err(|_| Corrupt("a block is not UTF-8".to_owned()))?;
    if text.lines().nth(BLOCK_ROWS_MAX).is_some() { Err(too_large()) } else { Ok(text) }
}

fn too_large() -> Corrupt {
    Corrupt("the decompressed data is too large".to_owned())
}

fn invalid(_: serde_json::Error) -> Corrupt {
    Corrupt("a line is not a valid record".to_owned())
}

pub(crate) fn read_task(line: &str) -> Result<FinishedTask, Corrupt> {
    task::read(line).map_err(invalid)
}

pub(crate) fn read_output(line: &str) -> Result<OutputRow, Corrupt> {
    output::read(line).map_err(invalid)
}

pub(crate) fn read_audit(line: &str) -> Result<AuditEntry, Corrupt> {
    serde_json::from_str(line).map_err(invalid)
}

pub(crate) fn read_gap(line: &str) -> Result<Gap, Corrupt> {
    serde_json::from_str(line).map_err(invalid)
}
