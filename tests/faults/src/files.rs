//! Lists and measures directories that change concurrently.

use std::fs;
use std::path::{Path, PathBuf};

pub(crate) const MIB: f64 = 1024.0 * 1024.0;

/// Returns the entries of a directory, or none if it cannot be read.
pub(crate) fn children(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

/// Returns the size of a tree. Each entry counts as at least 4 KiB, as on a disk, so that leaked empty
/// files are noticed.
pub(crate) fn size_mib(path: &Path) -> f64 {
    let Ok(metadata) = fs::symlink_metadata(path) else { return 0.0 };
    let below =
        if metadata.is_dir() { children(path).iter().map(|child| size_mib(child)).sum() } else { 0.0 };
    metadata.len().max(4096) as f64 / MIB + below
}
