//! Bounded storage of a task's output: keeps its beginning and its newest part, in files named after their first byte's position.
//!
//! The first file gets half of the limit. Further files get a quarter each, and the newest two are kept.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use super::tail::Tail;
use crate::store;

const PREFIX: &str = "out.";

/// Writer of a task's output.
#[derive(Debug)]
pub(crate) struct Capture {
    dir: PathBuf,
    head_max: u64,
    tail_max: u64,
    current: Option<(File, u64)>,
    tails: VecDeque<u64>,
    total: u64,
    failed: bool,
    /// The most recent output, for the outcome.
    recent: Option<Tail>,
}

impl Capture {
    /// Creates a writer that stores at most `bytes_max` in `dir`.
    pub(crate) fn new(dir: &Path, bytes_max: u64) -> Self {
        Self {
            dir: dir.to_owned(),
            head_max: (bytes_max / 2).max(1),
            tail_max: (bytes_max / 4).max(1),
            current: None,
            tails: VecDeque::new(),
            total: 0,
            failed: false,
            recent: None,
        }
    }

    /// Makes the capture keep the end of the output in `recent`.
    pub(super) fn with_tail(self, recent: Tail) -> Self {
        Self { recent: Some(recent), ..self }
    }

    /// Returns the end of the output, if it was kept and there is any.
    pub(super) fn take_tail(&mut self) -> Option<Box<str>> {
        self.recent.take()?.into_text()
    }

    /// Returns the size of all output, whether it was stored or not.
    pub(crate) fn total(&self) -> u64 {
        self.total
    }

    /// Returns true if output was lost because it could not be written to the disk.
    pub(crate) fn has_failed(&self) -> bool {
        self.failed
    }

    /// Stores more output. On a full disk the output is lost, but the task is not blocked.
    pub(crate) fn write(&mut self, bytes: &[u8]) {
        if let Some(recent) = &mut self.recent {
            recent.push(bytes);
        }
        let total = self.total + bytes.len() as u64;
        if !self.failed && self.store(bytes).is_err() {
            self.failed = true;
            self.current = None;
        }
        self.total = total;
    }

    fn store(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            if self.current.as_ref().is_none_or(|(_, room)| *room == 0) {
                self.current = Some(self.rotate()?);
            }
            let Some((file, room)) = &mut self.current else { continue };
            let part = bytes.len().min(usize::try_from(*room).unwrap_or(usize::MAX));
            file.write_all(&bytes[..part])?;
            *room -= part as u64;
            self.total += part as u64;
            bytes = &bytes[part..];
        }
        Ok(())
    }

    fn rotate(&mut self) -> io::Result<(File, u64)> {
        let start = self.total;
        let room = if start == 0 { self.head_max } else { self.tail_max };
        if start > 0 {
            self.tails.push_back(start);
            if self.tails.len() > 2
                && let Some(oldest) = self.tails.pop_front()
            {
                fs::remove_file(self.dir.join(name(oldest)))?;
            }
        }
        Ok((store::create(&self.dir.join(name(start)))?, room))
    }
}

/// Reads at most `bytes_max` of the output from `offset` on. Returns the position of the first byte and the bytes. The position
/// is larger than `offset` if output was dropped; the bytes are empty if there are none yet.
pub(crate) fn read(dir: &Path, offset: u64, bytes_max: usize) -> io::Result<(u64, Vec<u8>)> {
    // A file can be removed between the listing of the directory and its opening. Then list again.
    for _ in 0..8 {
        match read_listed(dir, offset, bytes_max) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            done => return done,
        }
    }
    Ok((offset, Vec::new()))
}

/// Returns the position after the last stored byte.
pub(crate) fn end(dir: &Path) -> io::Result<u64> {
    let Some(start) = starts(dir)?.pop() else { return Ok(0) };
    Ok(start.saturating_add(store::open(&dir.join(name(start)))?.metadata()?.len()))
}

/// Returns the time at which the first file was last written, in Unix milliseconds.
pub(crate) fn written_ms(dir: &Path) -> Option<u64> {
    let written = dir.join(name(0)).symlink_metadata().ok()?.modified().ok()?;
    u64::try_from(written.duration_since(std::time::UNIX_EPOCH).ok()?.as_millis()).ok()
}

/// Returns the position of the first byte of each file, in ascending order.
fn starts(dir: &Path) -> io::Result<Vec<u64>> {
    let mut starts = Vec::new();
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        starts.extend(name.to_str().and_then(start_of));
    }
    starts.sort_unstable();
    Ok(starts)
}

fn read_listed(dir: &Path, offset: u64, bytes_max: usize) -> io::Result<(u64, Vec<u8>)> {
    let starts = starts(dir)?;
    let covering = starts.iter().rposition(|start| *start <= offset);
    for start in &starts[covering.unwrap_or(0)..] {
        let mut file = store::open(&dir.join(name(*start)))?;
        let from = offset.max(*start);
        if from < start.saturating_add(file.metadata()?.len()) {
            file.seek(SeekFrom::Start(from - start))?;
            let mut bytes = Vec::new();
            file.take(bytes_max as u64).read_to_end(&mut bytes)?;
            return Ok((from, bytes));
        }
    }
    Ok((offset, Vec::new()))
}

/// Returns the position of the first byte in the file of this name; none if it is not a file of output.
pub(crate) fn start_of(name: &str) -> Option<u64> {
    name.strip_prefix(PREFIX)?.parse().ok()
}

fn name(start: u64) -> String {
    format!("{PREFIX}{start:020}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept(dir: &Path) -> u64 {
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().metadata().unwrap().len()).sum()
    }

    #[test]
    fn short_output_is_kept_whole() {
        let dir = tempfile::tempdir().unwrap();
        let mut capture = Capture::new(dir.path(), 100);
        for part in ["hello ", "world"] {
            capture.write(part.as_bytes());
        }
        assert_eq!(capture.total(), 11);
        assert_eq!(read(dir.path(), 0, 100).unwrap(), (0, b"hello world".to_vec()));
        assert_eq!(read(dir.path(), 6, 3).unwrap(), (6, b"wor".to_vec()));
        assert_eq!(read(dir.path(), 11, 100).unwrap(), (11, vec![]));
    }

    #[test]
    fn output_that_cannot_be_kept_is_counted_once() {
        let dir = tempfile::tempdir().unwrap();
        let mut capture = Capture::new(dir.path(), 8);
        fs::create_dir(dir.path().join(name(4))).unwrap();
        capture.write(b"more than fits");
        capture.write(b"and more");
        assert_eq!((capture.total(), read(dir.path(), 0, 100).unwrap().1.len()), (22, 4));
    }

    #[test]
    fn long_output_keeps_head_and_end_and_says_what_is_missing() {
        let dir = tempfile::tempdir().unwrap();
        let mut capture = Capture::new(dir.path(), 400);
        let stream: Vec<u8> = (0..5_000_u32).map(|n| (n % 251) as u8).collect();
        for part in stream.chunks(77) {
            capture.write(part);
            assert!(kept(dir.path()) <= 400);
        }
        assert_eq!(capture.total(), 5_000);
        let (mut offset, mut seen, mut gaps) = (0_u64, 0_u64, 0);
        loop {
            let (from, bytes) = read(dir.path(), offset, 64).unwrap();
            if bytes.is_empty() {
                break;
            }
            gaps += u32::from(from > offset);
            let start = usize::try_from(from).unwrap();
            assert_eq!(bytes, stream[start..start + bytes.len()]);
            seen += bytes.len() as u64;
            offset = from + bytes.len() as u64;
        }
        assert_eq!((offset, gaps), (5_000, 1));
        assert!(seen >= 300, "head and at least one quarter, not {seen}");
    }
}
