//! Disk space for the start of a node.
//!
//! A node writes a few small files before it runs. If tasks have filled the disk, it first removes the scratch files of finished
//! attempts. If the disk is still full, it releases a reserve that it keeps for this purpose.

use std::ffi::OsStr;
use std::fs::DirBuilder;
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use proto::AttemptId;
use proto::runner::Outcome;
use rustix::fs::statvfs;

use crate::blocking::blocking;
use crate::leftovers::{self, Leftover};
use crate::store::{self, ATTEMPTS, REMOVED, RESERVE, RUNNER, TRASH};
use crate::trash;

/// Number of files in the reserve, since a disk can also run out of inodes. A start creates about half as many.
const RESERVE_FILES: usize = 16;
/// Size of each file in the reserve, in bytes.
const RESERVE_FILE_BYTES: usize = 16 * 1024;
/// Free space below which a disk counts as nearly full, in bytes. Far more than the reserve takes.
const AMPLE_BYTES: u64 = 8 * 1024 * 1024;
/// Number of free inodes below which a disk counts as nearly full.
const AMPLE_FILES: u64 = 256;
/// Upper bound on the time for which removals delay a start. The runner removes the rest in the background.
const REMOVAL_TIME_MAX: Duration = Duration::from_secs(5);

/// Frees space in a data directory whose disk is full or nearly full. Call it before anything else writes there, and only while
/// no runner uses the directory. Leaves outcomes, output and running attempts alone. Never fails: a later write reports the error.
pub async fn make_room(data_dir: PathBuf) {
    let made = blocking(move || {
        // Processes have the canonical path of their attempt in their environment.
        let root = data_dir.join(RUNNER).canonicalize()?;
        if is_ample(&root) && has_room(&root) {
            return Ok(());
        }
        tracing::warn!(dir = %root.display(), "the disk is nearly full; removing the files of finished tasks");
        remove_scratch(&root, Instant::now() + REMOVAL_TIME_MAX);
        if !has_room(&root) {
            tracing::warn!(dir = %root.display(), "the disk is still full; releasing the space reserved for startup");
            removal::remove(root.join(RESERVE))?;
        }
        Ok(())
    });
    if let Err(error) = store::ignore_absent(made.await) {
        tracing::warn!(%error, "cannot free disk space");
    }
}

/// Removes files in place, because a rename can need space. Failures are left to the runner, which retries and reports them.
fn remove_scratch(root: &Path, deadline: Instant) {
    let is_late = || Instant::now() >= deadline;
    let clear = |path: &Path, selects: fn(&OsStr) -> bool| {
        let Ok(dir) = trash::enter(root, path) else { return };
        for name in dir.names().into_iter().flatten().take_while(|_| !is_late()).filter(|name| selects(name))
        {
            let _ = dir.remove(name, |_| is_late());
        }
    };
    clear(Path::new(TRASH), |_| true);
    clear(Path::new(REMOVED), |_| true);
    let attempts = store::list(&root.join(ATTEMPTS)).unwrap_or_default();
    for attempt in attempts.into_iter().take_while(|_| !is_late()) {
        if has_ended(root, attempt).unwrap_or(false) {
            clear(&store::relative(attempt), store::is_scratch);
        }
    }
}

/// Returns true if all processes of an attempt have exited.
fn has_ended(root: &Path, attempt: AttemptId) -> io::Result<bool> {
    if !store::is_intact(root, attempt) {
        return Ok(false);
    }
    let dir = root.join(store::relative(attempt));
    for name in [store::DONE, store::EXIT] {
        if store::read_whole::<Outcome>(&dir.join(name))?.is_some() {
            return Ok(true);
        }
    }
    // Nothing records an outcome if the shim is killed or the machine restarts.
    Ok(leftovers::survivors(&[Leftover::take(attempt, dir)?])?.is_empty())
}

/// Creates the reserve if it is missing and the disk can spare it. Blocking.
pub(crate) fn fill_reserve(root: &Path) {
    let reserve = root.join(RESERVE);
    let last = reserve.join((RESERVE_FILES - 1).to_string()).symlink_metadata();
    if last.is_ok_and(|last| last.len() == RESERVE_FILE_BYTES as u64) || !is_ample(root) {
        return;
    }
    if fill(&reserve).is_err() || !has_room(root) {
        let _ = removal::remove(reserve);
    }
}

/// Returns true if the disk is known to have little free space or few free inodes.
pub(crate) fn is_nearly_full(root: &Path) -> bool {
    statvfs(root).is_ok() && !is_ample(root)
}

fn is_ample(root: &Path) -> bool {
    statvfs(root).is_ok_and(|disk| {
        // File systems without a fixed size or number of inodes report zero.
        (disk.f_blocks == 0 || disk.f_bavail.saturating_mul(disk.f_frsize) >= AMPLE_BYTES)
            && (disk.f_files == 0 || disk.f_favail >= AMPLE_FILES)
    })
}

/// Returns true unless a write of the reserve's size fails for lack of space. Unlike `statvfs`, a write takes quotas and the blocks
/// reserved for root into account.
fn has_room(root: &Path) -> bool {
    let probe = root.join("probe");
    let written = fill(&probe);
    let _ = removal::remove(probe);
    !written
        .is_err_and(|error| matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded))
}

fn fill(dir: &Path) -> io::Result<()> {
    removal::remove(dir)?;
    DirBuilder::new().mode(0o700).create(dir)?;
    let zeros = vec![0; RESERVE_FILE_BYTES];
    (0..RESERVE_FILES).try_for_each(|index| store::create(&dir.join(index.to_string()))?.write_all(&zeros))
}
