//! The record of the attempts that have exited in a workspace, which reveals a copy that was restored from a snapshot or a backup.
//!
//! The record is a file next to the directory, with a line for each attempt. A restore that only overwrites files therefore also
//! reverts the record.
//!
//! **Invariant** a successful attempt's line reaches the disk after its files and before its exit is reported, so a crash cannot
//! make a workspace appear outdated.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use atomic_file::if_exists;
use proto::AttemptId;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

use crate::store;

/// The suffix that is appended to a workspace's name to form the name of its record.
pub(super) const SUFFIX: &str = ".exits";
/// Space that each start reserves past the end of the record, in bytes. It suffices for more than 1,000 concurrent attempts.
const RESERVED_BYTES: u64 = 64 << 10;

/// Returns the path of the record of the workspace at `dir`.
pub(super) fn path(dir: &Path) -> PathBuf {
    let mut path = dir.as_os_str().to_owned();
    path.push(SUFFIX);
    path.into()
}

/// Creates the record unless it exists, and reserves space so that a step that fills the disk can still record its exit. Blocking.
pub(super) fn prepare(dir: &Path) -> io::Result<()> {
    let mut file = store::open_regular(&path(dir), File::options().append(true).create(true))?;
    let len = file.metadata()?.len();
    if len == 0 {
        // Allocates the first block even if the file system cannot reserve space.
        file.write_all(b"\n")?;
        file.sync_data()?;
        atomic_file::sync_parent(dir)?;
    }
    match fallocate(&file, FallocateFlags::KEEP_SIZE, len, RESERVED_BYTES) {
        Err(error @ (Errno::NOSPC | Errno::DQUOT)) => Err(error.into()),
        // Not every file system supports reservations.
        _ => Ok(()),
    }
}

/// Adds an attempt to the record. Does nothing if there is none, because the workspace is lost. Blocking.
pub(super) fn append(dir: &Path, attempt: AttemptId) -> io::Result<()> {
    let Some(mut file) = if_exists(store::open_regular(&path(dir), File::options().append(true)))? else {
        return Ok(());
    };
    // A power failure can have left an incomplete line.
    file.write_all(format!("\n{attempt}\n").as_bytes())?;
    file.sync_data()
}

/// Returns true if the record has all of these attempts. Blocking.
pub(super) fn contains_all(dir: &Path, attempts: &[AttemptId]) -> io::Result<bool> {
    let mut missing: BTreeSet<_> = attempts.iter().map(|it| it.to_string().into_bytes()).collect();
    let mut record = Vec::new();
    if let Some(mut file) = if_exists(store::open(&path(dir)))? {
        file.read_to_end(&mut record)?;
    }
    // The attempts are the latest ones, so the search is short.
    Ok(record.rsplit(|byte| *byte == b'\n').any(|line| {
        missing.remove(line);
        missing.is_empty()
    }))
}
