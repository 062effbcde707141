//! Writes rows as compressed blocks.

use std::io;

use flate2::{Compress, Compression, Crc, FlushCompress, Status};

use super::{Block, Encoded, Rows, output, task};

/// The number of rows after which a block ends. A lookup decompresses one block.
const BLOCK_ROWS: usize = 256;
/// The uncompressed size after which a block ends, in bytes.
const BLOCK_BYTES: usize = 128 << 10;
/// A gzip header without a name or time (RFC 1952).
const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 255];

/// Encodes files. All blocks share its compressor and buffer.
#[derive(Debug)]
pub(crate) struct Encoder {
    compressor: Compress,
    lines: Vec<u8>,
}

impl Default for Encoder {
    fn default() -> Self {
        // Level 1 uses only fixed Huffman codes, which do not compress hexadecimal IDs.
        Self { compressor: Compress::new(Compression::new(2), false), lines: Vec::new() }
    }
}

impl Encoder {
    /// Encodes `rows` as one file, without the parts of tasks that must not be archived. Tasks are sorted by finish time.
    pub(crate) fn encode(&mut self, rows: Rows) -> io::Result<Encoded> {
        match rows {
            Rows::Tasks(mut tasks) => {
                tasks.iter_mut().for_each(task::scrub);
                tasks.sort_by_cached_key(|one| (one.task.finished_ms, one.task.id));
                self.file(tasks, Rows::Tasks, task::write)
            }
            Rows::Output(rows) => self.file(output::split(rows), Rows::Output, output::write),
            Rows::Audit(entries) => self.file(entries, Rows::Audit, |to, row| serde_json::to_writer(to, row)),
            Rows::Gaps(gaps) => self.file(gaps, Rows::Gaps, |to, row| serde_json::to_writer(to, row)),
        }
    }

    fn file<T>(
        &mut self,
        rows: Vec<T>,
        wrap: fn(Vec<T>) -> Rows,
        write: fn(&mut Vec<u8>, &T) -> serde_json::Result<()>,
    ) -> io::Result<Encoded> {
        let (mut bytes, mut blocks) = (Vec::new(), Vec::new());
        let mut rows = rows.into_iter();
        while rows.len() > 0 {
            let mut block = Vec::with_capacity(rows.len().min(BLOCK_ROWS));
            self.lines.clear();
            while block.len() < BLOCK_ROWS && self.lines.len() < BLOCK_BYTES {
                let Some(row) = rows.next() else { break };
                write(&mut self.lines, &row)?;
                self.lines.push(b'\n');
                block.push(row);
            }
            let offset = bytes.len() as u64;
            self.compress(&mut bytes)?;
            blocks.push(Block { range: offset..bytes.len() as u64, rows: wrap(block) });
        }
        Ok(Encoded { bytes: bytes.into(), blocks })
    }

    /// Appends the buffered lines to `file` as one gzip member.
    fn compress(&mut self, file: &mut Vec<u8>) -> io::Result<()> {
        file.extend_from_slice(&HEADER);
        self.compressor.reset();
        let mut chunk = [0; 16 << 10];
        loop {
            let (read, written) = (self.compressor.total_in() as usize, self.compressor.total_out());
            let status = self.compressor.compress(&self.lines[read..], &mut chunk, FlushCompress::Finish)?;
            file.extend_from_slice(&chunk[..(self.compressor.total_out() - written) as usize]);
            match status {
                Status::StreamEnd => break,
                Status::Ok => {}
                Status::BufError => return Err(io::Error::other("the compressor made no progress")),
            }
        }
        let mut crc = Crc::new();
        crc.update(&self.lines);
        file.extend_from_slice(&crc.sum().to_le_bytes());
        file.extend_from_slice(&crc.amount().to_le_bytes());
        Ok(())
    }
}
