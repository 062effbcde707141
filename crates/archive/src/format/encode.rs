//! Writes rows as compressed blocks.

use std::io;

use flate2::{Compress, Compression, Crc, FlushCompress, Status};

use super::{Encoded, Rows, output, task};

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
    ///
    /// `describe` receives the rows of each block, as decoding it would return them. They are freed block by block, because a
    /// second copy of a large batch costs a page fault for every few tasks.
    pub(crate) fn encode<D>(&mut self, rows: Rows, describe: fn(&Rows) -> D) -> io::Result<Encoded<D>> {
        match rows {
            Rows::Tasks(mut tasks) => {
                tasks.iter_mut().for_each(task::scrub);
                tasks.sort_by_cached_key(|one| (one.task.finished_ms, one.task.id));
                self.file(tasks, Rows::Tasks, task::write, describe)
            }
            Rows::Output(rows) => self.file(output::split(rows), Rows::Output, output::write, describe),
            Rows::Audit(entries) => {
                self.file(entries, Rows::Audit, |to, row| serde_json::to_writer(to, row), describe)
            }
            Rows::Gaps(gaps) => {
                self.file(gaps, Rows::Gaps, |to, row| serde_json::to_writer(to, row), describe)
            }
        }
    }

    fn file<T, D>(
        &mut self,
        rows: Vec<T>,
        wrap: fn(Vec<T>) -> Rows,
        write: fn(&mut Vec<u8>, &T) -> serde_json::Result<()>,
        describe: fn(&Rows) -> D,
    ) -> io::Result<Encoded<D>> {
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
            blocks.push((offset..bytes.len() as u64, describe(&wrap(block))));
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
