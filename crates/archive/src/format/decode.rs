//! Reads compressed blocks, within limits that bound the memory and time that a damaged file can take.

use std::io::Read as _;

use flate2::bufread::GzDecoder;

use super::{BLOCK_BYTES_MAX, Block, Rows, output, task};
use crate::layout::Stream;

/// The maximum number of rows in a block. A block can have more rows than taskd writes if a tool has recompressed the file.
const BLOCK_ROWS_MAX: usize = 65_536;
/// The maximum number of rows in a file.
const FILE_ROWS_MAX: usize = 262_144;
/// The maximum size of a decompressed file, in bytes.
const FILE_TEXT_BYTES_MAX: usize = 256 << 20;

/// The reason why a file or block cannot be read. It never quotes the contents.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Corrupt(pub(crate) String);

/// Decodes the blocks of a file one by one. The iterator ends after the first error.
pub(crate) fn blocks(stream: Stream, file: &[u8]) -> impl Iterator<Item = Result<Block, Corrupt>> + '_ {
    let mut reader = Reader { stream, rest: file, text: Vec::new(), text_bytes: 0, rows: 0 };
    // An empty file has no gzip member, so reading the first block reports it.
    let mut is_done = false;
    std::iter::from_fn(move || {
        if is_done {
            return None;
        }
        let before = reader.rest.len();
        let rows = reader.block();
        is_done = rows.is_err() || reader.rest.is_empty();
        let (offset, length) = ((file.len() - before) as u64, (before - reader.rest.len()) as u64);
        Some(rows.map(|rows| Block { offset, length, rows }))
    })
}

/// Decodes the bytes of exactly one block.
pub(crate) fn decode_block(stream: Stream, block: &[u8]) -> Result<Rows, Corrupt> {
    let mut reader = Reader { stream, rest: block, text: Vec::new(), text_bytes: 0, rows: 0 };
    let rows = reader.block()?;
    if reader.rest.is_empty() { Ok(rows) } else { Err(Corrupt("a block is shorter than expected".to_owned())) }
}

struct Reader<'a> {
    stream: Stream,
    rest: &'a [u8],
    text: Vec<u8>,
    text_bytes: usize,
    rows: usize,
}

impl Reader<'_> {
    fn block(&mut self) -> Result<Rows, Corrupt> {
        self.text.clear();
        GzDecoder::new(&mut self.rest)
            .take(BLOCK_BYTES_MAX as u64 + 1)
            .read_to_end(&mut self.text)
            .map_err(|error| Corrupt(format!("cannot decompress a block: {error}")))?;
        self.text_bytes += self.text.len();
        if self.text.len() > BLOCK_BYTES_MAX || self.text_bytes > FILE_TEXT_BYTES_MAX {
            return Err(Corrupt("the decompressed data is too large".to_owned()));
        }
        Ok(match self.stream {
            Stream::Tasks => Rows::Tasks(self.parse(task::read)?),
            Stream::Output => Rows::Output(self.parse(output::read)?),
            Stream::Audit => Rows::Audit(self.parse(|line| serde_json::from_str(line))?),
            Stream::Gaps => Rows::Gaps(self.parse(|line| serde_json::from_str(line))?),
        })
    }

    fn parse<T>(&mut self, read: fn(&str) -> serde_json::Result<T>) -> Result<Vec<T>, Corrupt> {
        let text = str::from_utf8(&self.text).map_err(|_| Corrupt("a block is not UTF-8".to_owned()))?;
        let mut rows = Vec::new();
        for line in text.lines() {
            self.rows += 1;
            if rows.len() == BLOCK_ROWS_MAX || self.rows > FILE_ROWS_MAX {
                return Err(Corrupt("there are too many records".to_owned()));
            }
            rows.push(read(line).map_err(|_| Corrupt(format!("line {} is not a valid record", self.rows)))?);
        }
        Ok(rows)
    }
}
