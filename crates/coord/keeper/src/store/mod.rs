//! Durable storage: a log of transactions, snapshots of the state, and recovery from them.
//!
//! All calls block, so the store needs a dedicated thread: [`append`](Store::append) the transactions of a group,
//! [`sync`](Store::sync) once, then send the replies.
//!
//! # Files
//!
//! ```text
//! <data_dir>/lock                         locked (flock) while a server uses the directory; holds its process id
//! <data_dir>/log.<zxid>                   a segment of the log: the transactions after <zxid> (16 hex digits)
//! <data_dir>/snapshot.<zxid>              the whole state after transaction <zxid>
//! <data_dir>/reserve                      no data; holds disk space for the log and the next snapshot
//! <data_dir>/log.tmp, snapshot.tmp        incomplete files; removed when the directory is opened
//! ```
//!
//! All numbers are little endian. A segment has a header of 64 bytes, then records at multiples of 8 bytes, then zeros. A
//! snapshot has a header of 32 bytes, then pieces, of which the last is empty.
//!
//! | segment header | | record | | snapshot header | | piece | |
//! |---|---|---|---|---|---|---|---|
//! | 0  | `keeplog\n`         | 0  | `kRec`                                     | 0  | `keepsnap`       | 0 | length, at most 64 KiB |
//! | 8  | u32 version, 1      | 4  | u32 length of the payload                  | 8  | u32 version, 1   | 4 | u32 crc32 of the piece's offset in the file (u64) and its bytes |
//! | 12 | zero                | 8  | i64 zxid                                   | 12 | zero             | 8 | the bytes |
//! | 16 | i64 zxid before the first record | 16 | i64 zxid of the transaction before | 16 | i64 zxid        | | |
//! | 24 | zero                | 24 | i64 zxid that was synced when this was written | 24 | zero         | | |
//! | 60 | u32 crc32 of 0..60  | 32 | u32 crc32 of the payload                   | 28 | u32 crc32 of 0..28 | | |
//! |    |                     | 36 | u32 kind: 1 transaction, 2 sealed, 3 closed | | | | |
//! |    |                     | 40 | u32 crc32 of 0..40                         | | | | |
//! |    |                     | 44 | `e1 e2 e3 e4`, never zero                  | | | | |
//! |    |                     | 48 | the payload, then 1 to 8 bytes `a5` up to a multiple of 8 | | | | |
//!
//! # Invariants
//!
//! - **A transaction is acknowledged only after the fdatasync that covers its record.** After a failed write or sync, the store
//!   rejects all further calls, because a second fdatasync may report success for pages that the kernel has dropped. (Failures
//!   while a new segment still has its temporary name affect no record and are tolerated. A write that finds the volume full is
//!   repeated with space from the reserve.)
//! - **Files appear complete.** Segments and snapshots are written under a temporary name, synced and renamed, and the directory
//!   is synced, before anything relies on them.
//! - **Order of a rotation**: sync the log; create the next segment; seal the old one; then append to the next one and write the
//!   snapshot that it starts from. So a snapshot never holds a transaction that the log could lose, and every snapshot has its
//!   segment. A segment that is sealed, or older than a snapshot, proves that a later one must exist.
//! - **Order of pruning**: delete old snapshots; sync the directory; delete the segments that only those needed. The newest
//!   [`Options::snapshots_kept`] snapshots are kept, and all segments from the oldest of them on. If space is short, only the
//!   newest one that this store has written or read is kept.
//! - **The space for the next snapshot is allocated in advance**, see [`Store::manage_space`].
//! - **The recovered state is durable.** Complete records that a killed process had written but not synced are part of it, so
//!   recovery syncs the log before anyone reads the state.
//!
//! # Recovery
//!
//! Recovery loads the newest intact snapshot and replays all later transactions. It skips a damaged snapshot if an older one and
//! the log lead to the same state. The records must form a chain: each has the zxid of the one before it.
//!
//! At the end of the chain there is no intact record. There are three possible reasons:
//!
//! 1. *Nothing was written there*: the rest of the file is zeros. They are written ahead of the records, because an fdatasync
//!    writes no metadata if neither the length nor the blocks of the file have changed. On ext4, writing and syncing 4 KiB took
//!    97 µs this way (median of 500), 163 µs when the file grew, and 157 µs after `fallocate`, whose blocks have to be marked as
//!    written.
//! 2. *A write was torn*: the power failed or the process died before the fdatasync had finished. The transactions were not
//!    acknowledged, so they are removed and reported in [`Recovery::torn`]. Two conditions identify a torn write:
//!    - No later record was written after further transactions had been synced (field at offset 24). A group is a single write,
//!      of which the disk may have stored any sectors, so valid records can follow the gap. But the next group is written only
//!      after the sync.
//!    - The broken record has a hole: its last byte, or all of its bytes within one sector of 512 bytes, are still zero. A disk
//!      writes a sector completely or not at all.
//! 3. *The file is damaged*: any other case, including a gap in the chain, a missing segment, and a log that ends before a
//!    snapshot. The server fails to start and reports the file, the offset and a hint. Otherwise it would silently lose
//!    acknowledged transactions.
//!
//! Two kinds of damage look like a torn write: whole sectors of the last group that read as zeros although they had been synced,
//! and any damage to a last record whose data include a whole sector of zeros. After a graceful stop, the closing record reveals
//! both.

mod disk;
mod error;
mod job;
mod lock;
mod prune;
mod record;
mod recovery;
mod reserve;
mod segment;
mod snapshot;
mod space;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use self::disk::{Disk, RealDisk, is_out_of_space};
pub use self::error::OpenError;
pub use self::job::{SnapshotDone, SnapshotJob};
use self::lock::Lock;
use self::record::Kind;
pub use self::reserve::RESERVE;
use self::reserve::{Contents, Reserve};
use self::segment::Writer;
pub use self::space::{Space, disk_bytes_for};
use crate::state::{Image, State, Txn};

/// Configuration of a [`Store`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// Transactions after which a snapshot is due. Default 100,000.
    pub snapshot_every_txns: u64,
    /// Bytes of log after which a snapshot is due, unless the state is larger. Bounds the size of a segment and the
    /// time of recovery. Default 64 MiB.
    pub snapshot_every_bytes: u64,
    /// Number of snapshots to keep if there is space, at least 1. The log is kept back to the oldest of these snapshots. Default 3.
    pub snapshots_kept: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self { snapshot_every_txns: 100_000, snapshot_every_bytes: 64 * 1024 * 1024, snapshots_kept: 3 }
    }
}

/// Report of a recovery.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Recovery {
    /// Zxid of the last transaction in the recovered state.
    pub last_zxid: i64,
    /// Zxid of the snapshot that recovery began with.
    pub snapshot_zxid: Option<i64>,
    /// Number of newer snapshots that were skipped because they are damaged.
    pub snapshots_skipped: usize,
    /// Number of transactions replayed after the snapshot.
    pub txns_replayed: u64,
    /// Bytes of the replayed transactions.
    pub bytes_replayed: u64,
    /// Incomplete write that was removed from the end of the log.
    pub torn: Option<Torn>,
    /// Number of temporary files left by an earlier server and removed.
    pub temporaries_removed: usize,
}

/// An incomplete write at the end of the log, left by a crash. Its transactions had not been acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Torn {
    /// The log segment.
    pub path: PathBuf,
    /// Offset of the removed bytes, where the segment now ends.
    pub offset: u64,
    /// Number of bytes removed.
    pub bytes: u64,
}

/// The open log of a data directory.
///
/// Dropping it has the effect of a crash: nothing more is written. Use [`Store::close`] for a graceful shutdown.
#[derive(Debug)]
pub struct Store {
    disk: Arc<dyn Disk>,
    lock: Option<Arc<Lock>>,
    options: Options,
    writer: Writer,
    buffer: Vec<u8>,
    /// Zxid of the last transaction that was written.
    last: i64,
    /// Zxid of the last transaction that was synced.
    synced: i64,
    txns_since_snapshot: u64,
    bytes_since_snapshot: u64,
    contents: Contents,
    reserve: Reserve,
    /// Set to cancel a running snapshot, so that the server can shut down.
    given_up: Arc<AtomicBool>,
    failed: bool,
    recovery: Recovery,
}

impl Store {
    /// Locks the directory, creating it if it is missing, and recovers the state. The recovered state is durable when this
    /// returns.
    ///
    /// # Errors
    ///
    /// When another server uses the directory, an operation of the file system fails, or the files are damaged. The [module
    /// documentation](self) explains how damage differs from the traces of a crash.
    pub fn open(dir: &Path, options: Options) -> Result<(Self, State), OpenError> {
        let disk = RealDisk::new(dir).map_err(OpenError::io("create the data directory", dir))?;
        let lock = Lock::take(dir)?;
        Self::open_on(Arc::new(disk), Some(Arc::new(lock)), options)
    }

    fn open_on(
        disk: Arc<dyn Disk>,
        lock: Option<Arc<Lock>>,
        options: Options,
    ) -> Result<(Self, State), OpenError> {
        let recovered = recovery::recover(&*disk)?;
        let report = recovered.report;
        tracing::debug!(?report, "recovered");
        let store = Self {
            disk,
            lock,
            options,
            writer: recovered.writer,
            buffer: Vec::new(),
            last: report.last_zxid,
            synced: report.last_zxid,
            txns_since_snapshot: report.txns_replayed,
            bytes_since_snapshot: report.bytes_replayed,
            contents: Contents {
                base: report.snapshot_zxid.unwrap_or(0),
                is_snapshot_running: false,
                appended_bytes: 0,
                state_bytes: 0,
            },
            reserve: Reserve::default(),
            given_up: Arc::default(),
            failed: false,
            recovery: report,
        };
        Ok((store, recovered.state))
    }

    /// Returns the report of the recovery.
    #[must_use]
    pub fn recovery(&self) -> &Recovery {
        &self.recovery
    }

    /// Returns the zxid of the last transaction that was appended.
    #[must_use]
    pub fn last_zxid(&self) -> i64 {
        self.last
    }

    /// Appends transactions to the log with one write. They are durable after [`Store::sync`].
    ///
    /// # Errors
    ///
    /// When the write fails, and always after any failure of this store, which must then be dropped. Transactions synced
    /// before are safe.
    pub fn append(&mut self, txns: &[Txn]) -> io::Result<()> {
        if txns.is_empty() {
            return self.usable();
        }
        self.run_or_fail("write", |store| {
            store.buffer.clear();
            let mut last = store.last;
            for txn in txns {
                if txn.zxid <= last {
                    let message = format!("transaction {:#x} is out of sequence after {last:#x}", txn.zxid);
                    return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
                }
                record::push(&mut store.buffer, Kind::Txn, txn.zxid, last, store.synced, |out| {
                    txn.encode(out)
                })?;
                last = txn.zxid;
            }
            store.write_buffer()?;
            store.last = last;
            store.txns_since_snapshot += txns.len() as u64;
            store.bytes_since_snapshot += store.buffer.len() as u64;
            // Frees the memory of an unusually large group.
            store.buffer.shrink_to(1024 * 1024);
            Ok(())
        })
    }

    fn write_buffer(&mut self) -> io::Result<()> {
        let bytes = self.buffer.len() as u64;
        self.contents.appended_bytes += bytes;
        self.reserve.cover(bytes, || self.writer.write(&self.buffer))
    }

    /// Makes all appended transactions durable with one fdatasync. Does nothing if they are durable already.
    ///
    /// # Errors
    ///
    /// As [`Store::append`]. Transactions appended since the last success may or may not be found after a restart.
    pub fn sync(&mut self) -> io::Result<()> {
        if self.synced == self.last {
            return self.usable();
        }
        self.run_or_fail("sync", |store| {
            store.writer.sync()?;
            store.synced = store.last;
            Ok(())
        })
    }

    /// Allocates disk space for the log and for a snapshot of `state_bytes`, so that other writers cannot take it, and deletes
    /// older snapshots if that is necessary. Call this after each sync; it is cheap unless the usage has changed.
    pub fn manage_space(&mut self, state_bytes: u64) {
        self.contents.state_bytes = state_bytes;
        let was_full = self.space().is_some_and(|space| space.is_full);
        if let Err(error) = self.reserve.adjust(&*self.disk, self.contents) {
            tracing::debug!(%error, "failed to adjust the disk reserve; retrying after the next write");
        }
        match (was_full, self.space().is_some_and(|space| space.is_full)) {
            (false, true) => tracing::warn!(
                dir = %self.disk.path("").display(),
                "the keeper's disk is nearly full, so taskd rejects new tasks; free up disk space"
            ),
            (true, false) => tracing::info!("the keeper's disk has free space again"),
            _ => {}
        }
    }

    /// Returns the limits that [`Store::manage_space`] has determined, or `None` if the size of the volume is unknown.
    #[must_use]
    pub fn space(&self) -> Option<Space> {
        self.reserve.division().map(|division| division.space())
    }

    /// Returns whether a snapshot is due, which is earlier if space is short. Always `false` while a snapshot is being written
    /// or does not fit.
    #[must_use]
    pub fn snapshot_due(&self) -> bool {
        // With a fixed interval, each byte of the log would cost more as the state grows.
        let log_bytes_max = self.options.snapshot_every_bytes.max(self.contents.state_bytes);
        let is_regular = self.txns_since_snapshot >= self.options.snapshot_every_txns
            || self.bytes_since_snapshot >= log_bytes_max;
        let is_due = self.reserve.division().map_or(is_regular, |it| {
            // A snapshot that fails or frees nothing must not be repeated after every write.
            let may_repeat = self.bytes_since_snapshot >= it.usage.volume.step_bytes();
            it.usage.snapshot_fits() && (is_regular || may_repeat && it.usage.needs_snapshot(it.limit))
        });
        is_due && !self.contents.is_snapshot_running
    }

    /// Returns true if further appends should wait for the running snapshot, because they would take the space of the next one.
    #[must_use]
    pub fn outruns_snapshot(&self) -> bool {
        self.contents.is_snapshot_running
            && self.reserve.division().is_some_and(|it| it.usage.is_exhausted(it.limit))
    }

    /// Begins a new log segment, and returns the job of writing `image` as a snapshot. `image` must be the state after the
    /// last appended transaction.
    ///
    /// Run the job on another thread, and pass its result to [`Store::finished_snapshot`]. Until then no other snapshot can
    /// begin.
    ///
    /// Returns `None` if a file cannot be created, for lack of disk space or file descriptors. The log then
    /// continues until the next snapshot is due.
    ///
    /// # Errors
    ///
    /// As [`Store::append`]; also when a snapshot is running, or `image` is of another transaction.
    pub fn begin_snapshot(&mut self, image: Image) -> io::Result<Option<SnapshotJob>> {
        self.sync()?;
        let job = self.run_or_fail("rotate", |store| {
            let wrong = |message| Err(io::Error::new(io::ErrorKind::InvalidInput, message));
            if store.contents.is_snapshot_running {
                return wrong("a snapshot is already in progress".to_owned());
            }
            if image.last_zxid() != store.last {
                return wrong(format!(
                    "the image is at {:#x}, but the log is at {:#x}",
                    image.last_zxid(),
                    store.last
                ));
            }
            store.txns_since_snapshot = 0;
            store.bytes_since_snapshot = 0;
            store.reserve.release(segment::NEW_BYTES);
            // A segment without transactions already starts at this zxid, so no new one is needed.
            if store.writer.base() != store.last
                && let Some(error) = store.rotate()?
            {
                tracing::warn!(
                    zxid = store.last, %error,
                    "failed to start a new log segment; continuing in the current segment until the \
                     next snapshot"
                );
                return Ok(None);
            }
            store.reserve.release(store.contents.state_bytes);
            let file = match snapshot::prepare(&*store.disk, store.contents.state_bytes) {
                Ok(file) => file,
                Err(error) => {
                    store.failed_snapshot(&error);
                    return Ok(None);
                }
            };
            store.contents.is_snapshot_running = true;
            Ok(Some(SnapshotJob {
                disk: Arc::clone(&store.disk),
                _lock: store.lock.clone(),
                zxid: store.last,
                image,
                file,
                kept: store.options.snapshots_kept,
                given_up: Arc::clone(&store.given_up),
            }))
        })?;
        self.manage_space_again();
        Ok(job)
    }

    /// Repeats [`Store::manage_space`], if it is in use, after the files have changed.
    fn manage_space_again(&mut self) {
        if self.reserve.invalidate() {
            self.manage_space(self.contents.state_bytes);
        }
    }

    fn failed_snapshot(&self, error: &dyn std::fmt::Display) {
        // Frees the disk space, which the log may need. If this fails, the next start removes the file.
        let _ = self.disk.remove(snapshot::TEMPORARY);
        tracing::warn!(%error, "failed to write a snapshot; keeping the log until the next snapshot");
    }

    /// Continues the log in a new segment. If the new segment cannot be created, returns the reason, and the log continues in the
    /// current segment.
    fn rotate(&mut self) -> io::Result<Option<io::Error>> {
        let next = match Writer::prepare(&*self.disk, self.last) {
            Ok(next) => next,
            Err(error) => {
                // Frees the disk space, which the log may need. If this fails, the next start removes the file.
                let _ = self.disk.remove(segment::TEMPORARY);
                return Ok(Some(error));
            }
        };
        if let Err(error) = self.disk.rename(segment::TEMPORARY, &segment::name(self.last)) {
            // Two segments that start at the same zxid would make the log invalid. If the file can be removed by its
            // temporary name, the rename did not happen, and the log may continue.
            return match self.disk.remove(segment::TEMPORARY) {
                Ok(()) => Ok(Some(error)),
                Err(_) => Err(error),
            };
        }
        self.disk.sync_names()?;
        let mut previous = std::mem::replace(&mut self.writer, next);
        self.reserve.cover(record::HEADER_BYTES as u64, || previous.seal(self.last))?;
        previous.sync()?;
        Ok(None)
    }

    /// Takes the result of the [`SnapshotJob`] that ran, and logs a failure. After a failed snapshot the log grows until the
    /// next snapshot.
    pub fn finished_snapshot(&mut self, done: &SnapshotDone) {
        self.contents.is_snapshot_running = false;
        let zxid = done.zxid;
        match &done.written {
            Ok(bytes) => {
                self.contents.base = zxid;
                tracing::debug!(zxid, bytes, "wrote a snapshot");
            }
            Err(error) => self.failed_snapshot(error),
        }
        self.manage_space_again();
        if let Err(error) = &done.pruned {
            tracing::warn!(
                zxid, %error,
                "failed to remove obsolete files; retrying after the next snapshot"
            );
        }
    }

    /// Treats the running [`SnapshotJob`] as failed, when its thread exited without a result.
    pub fn lost_snapshot(&mut self) {
        self.contents.is_snapshot_running = false;
        self.failed_snapshot(&"its thread ended without a result");
        self.manage_space_again();
    }

    /// Cancels the running [`SnapshotJob`] and all later jobs, so that the server can shut down.
    pub fn cancel_snapshots(&self) {
        self.given_up.store(true, Ordering::Relaxed);
    }

    /// Syncs the log and ends it with a closing record, from which the next start can detect whether anything is missing.
    ///
    /// # Errors
    ///
    /// As [`Store::sync`].
    pub fn close(mut self) -> io::Result<()> {
        self.sync()?;
        self.run_or_fail("close", |store| {
            store.buffer.clear();
            record::push(&mut store.buffer, Kind::Closed, store.last, store.last, store.last, |_| {})?;
            store.write_buffer()?;
            store.writer.sync()
        })
    }

    fn usable(&self) -> io::Result<()> {
        if self.failed {
            Err(io::Error::other("the log no longer accepts writes after an earlier failure"))
        } else {
            Ok(())
        }
    }

    /// Runs a step on the log. If it fails, the store rejects all further steps.
    fn run_or_fail<T>(&mut self, step: &str, run: impl FnOnce(&mut Self) -> io::Result<T>) -> io::Result<T> {
        self.usable()?;
        run(self).map_err(|error| {
            self.failed = true;
            let path = self.disk.path(&segment::name(self.writer.base()));
            let hint = if is_out_of_space(&error) { "; free up disk space and restart" } else { "" };
            io::Error::new(
                error.kind(),
                format!("failed to {step} the log {}: {error}{hint}", path.display()),
            )
        })
    }
}
