//! The part of a snapshot that runs on another thread.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::disk::{Disk, DiskFile};
use super::lock::Lock;
use super::{prune, snapshot};
use crate::state::Image;

/// Job that writes a snapshot and deletes the files that it replaces. Keeps the directory locked.
#[derive(Debug)]
pub struct SnapshotJob {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) _lock: Option<Arc<Lock>>,
    pub(super) zxid: i64,
    pub(super) image: Image,
    pub(super) file: Box<dyn DiskFile>,
    pub(super) kept: usize,
    pub(super) given_up: Arc<AtomicBool>,
}

impl SnapshotJob {
    #[cfg(test)]
    pub(crate) fn is_given_up(&self) -> bool {
        self.given_up.load(Ordering::Relaxed)
    }

    /// Writes the snapshot; blocks until it is durable. A job that is dropped instead counts as a failed snapshot.
    #[must_use]
    pub fn run(self) -> SnapshotDone {
        let written = snapshot::write(&*self.disk, self.file, self.zxid, |out| {
            self.image.write_to(CancelableWriter { out, given_up: &self.given_up })
        });
        let pruned = match &written {
            Ok(_) => prune::keep(&*self.disk, self.kept),
            Err(_) => {
                // Frees the disk space, which the log may need. If this fails, the next start removes the file.
                let _ = self.disk.remove(snapshot::TEMPORARY);
                Ok(())
            }
        };
        SnapshotDone { zxid: self.zxid, written, pruned }
    }
}

/// Writer that fails once the running snapshot is canceled; see [`Store::cancel_snapshots`](super::Store::cancel_snapshots).
struct CancelableWriter<'a> {
    out: &'a mut dyn Write,
    given_up: &'a AtomicBool,
}

impl Write for CancelableWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.given_up.load(Ordering::Relaxed) {
            return Err(io::Error::other("the server is shutting down"));
        }
        self.out.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Result of a [`SnapshotJob`].
#[derive(Debug)]
pub struct SnapshotDone {
    pub(super) zxid: i64,
    /// Length of the snapshot in bytes.
    pub(super) written: io::Result<u64>,
    /// Result of deleting the files that the snapshot replaces.
    pub(super) pruned: io::Result<()>,
}
