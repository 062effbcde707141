//! Downloads files and adds them to the index.

use bytes::Bytes;
use futures::{StreamExt as _, stream};

use super::rows::TaskRows;
use super::update::Contents;
use super::{Error, Index, Rows, background, off_thread};
use crate::format::{self, Corrupt};
use crate::layout::{FileName, Stream};

/// The number of files in one transaction.
const BATCH_FILES_MAX: usize = 256;

/// The size at which a batch is full, in compressed bytes. It bounds the memory and the log that a transaction needs.
const BATCH_BYTES_MAX: u64 = 1 << 20;

/// The size from which a batch yields the CPU to tasks while no query waits for it, in compressed bytes.
const BACKGROUND_BYTES_MIN: u64 = 32 << 10;
/// The number of concurrent downloads.
const DOWNLOADS_MAX: usize = 8;

/// The number of failed downloads after which the storage is assumed to be unavailable. Fewer do not delay the other files.
const FAILURES_MAX: usize = 8;

/// Files that wait to be indexed.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// The names and sizes, oldest first.
    files: Vec<(FileName, u64)>,
    failures: Vec<Error>,
}

impl Queue {
    pub(super) fn extend(&mut self, files: Vec<(FileName, u64)>) {
        self.files.extend(files);
        self.files.sort_by_key(|(name, _)| name.at_ms);
    }

    pub(super) fn len(&self) -> u64 {
        self.files.len() as u64
    }

    /// Returns the time in the name of the newest file.
    pub(super) fn newest_ms(&self) -> Option<u64> {
        self.files.last().map(|(name, _)| name.at_ms)
    }

    /// Fails if a file was skipped because it could not be downloaded.
    pub(super) fn check(&self) -> Result<(), Error> {
        self.failures.first().cloned().map_or(Ok(()), Err)
    }
}

impl Index {
    /// Indexes the newest files of `queue` in one transaction.
    pub(super) async fn load(&self, queue: &mut Queue) -> Result<(), Error> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while batch.len() < BATCH_FILES_MAX && bytes < BATCH_BYTES_MAX {
            let Some((name, size)) = queue.files.pop() else { break };
            bytes += size.min(BATCH_BYTES_MAX);
            batch.push((name, size));
        }
        let index = self.clone();
        let download = move |(name, size): (FileName, u64)| {
            let index = index.clone();
            async move { (index.download(&name, size).await, name, size) }
        };
        let mut downloads = stream::iter(batch).map(download).buffer_unordered(DOWNLOADS_MAX);
        let mut files = Vec::new();
        while let Some((result, name, size)) = downloads.next().await {
            match result {
                Ok(Ok(bytes)) => files.push((name, bytes.len() as u64, Ok(bytes))),
                Err(error) if error.is_not_found() => {}
                Ok(Err(reason)) => files.push((name, size, Err(reason))),
                Err(error) => queue.failures.push(error.into()),
            }
            if queue.failures.len() >= FAILURES_MAX {
                return queue.check();
            }
        }
        if files.is_empty() {
            return Ok(());
        }
        let read: Vec<_> =
            files.iter().filter(|(.., bytes)| bytes.is_ok()).map(|(name, ..)| name.clone()).collect();
        let index = self.clone();
        let parse_all = move || {
            let is_awaited = || bytes < BACKGROUND_BYTES_MIN || index.0.state.borrow().is_awaited();
            background::map(files, is_awaited, |(name, size, bytes)| parse(name, size, bytes))
        };
        self.insert(off_thread(parse_all).await?).await?;
        self.clear_unreadable(&read);
        Ok(())
    }

    /// Indexes a file again, because its contents differ from the index. Fails with [`Error::Incomplete`] if the file is intact,
    /// since the caller has then missed its records.
    pub(super) async fn reload(&self, name: FileName) -> Result<(), Error> {
        let size = self.known(name.at_ms..name.at_ms + 1).await?.get(&name).map_or(0, |known| known.size);
        let mut queue = Queue { files: vec![(name.clone(), size)], failures: Vec::new() };
        self.load(&mut queue).await?;
        queue.check()?;
        let known = self.known(name.at_ms..name.at_ms + 1).await?;
        if known.get(&name).is_some_and(|known| known.is_corrupt) { Ok(()) } else { Err(Error::Incomplete) }
    }
}

/// Reads the blocks of a file up to the first corrupt one.
fn parse(name: FileName, size: u64, bytes: Result<Bytes, String>) -> Contents {
    let mut blocks = Vec::new();
    let parsed = bytes.and_then(|bytes| {
        let read = format::read_blocks(&bytes, |range, text| {
            let invalid = |_| Corrupt(format!("invalid record in the block at byte {}", range.start));
            let rows = rows(name.stream, text).map_err(invalid)?;
            blocks.push((range, rows));
            Ok(())
        });
        read.map_err(|error| error.to_string())
    });
    if let Err(reason) = &parsed {
        tracing::warn!(file = %name, reason, readable_blocks = blocks.len(), "skipping a corrupt file in the archive");
    }
    Contents { name, size, blocks, is_corrupt: parsed.is_err() }
}

fn rows(stream: Stream, text: &str) -> Result<Rows, Corrupt> {
    fn all<T>(text: &str, read: fn(&str) -> Result<T, Corrupt>) -> Result<Vec<T>, Corrupt> {
        text.lines().map(read).collect()
    }
    Ok(match stream {
        Stream::Tasks => {
            // Each record reuses the memory of the previous one.
            let mut tasks = TaskRows::default();
            for line in text.lines() {
                tasks.add(&format::read_task(line)?);
            }
            tasks.finish()
        }
        Stream::Output => Rows::output(&all(text, format::read_output)?),
        Stream::Audit => Rows::audit(&all(text, format::read_audit)?),
        Stream::Gaps => Rows::gaps(&all(text, format::read_gap)?),
    })
}
