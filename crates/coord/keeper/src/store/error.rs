//! Errors from opening a data directory.

use std::io;
use std::path::{Path, PathBuf};

/// Error from [`Store::open`](super::Store::open). Nothing in the directory was changed, except that leftover temporary
/// files may have been removed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// Another server uses the directory.
    #[error(
        "the data directory {} is in use by process {pid}: stop that server, or use a different directory",
        dir.display()
    )]
    Locked {
        /// The data directory.
        dir: PathBuf,
        /// Id of the process that uses the directory, as written in its lock file.
        pid: String,
    },

    /// An operation of the file system failed.
    #[error("failed to {action} {}", path.display())]
    Io {
        /// The operation, as a verb phrase that follows "failed to".
        action: &'static str,
        /// File or directory that the operation was for.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },

    /// The content of a file was changed after it had been written.
    #[error("{} is corrupt at offset {offset}: {problem}; {hint}", path.display())]
    Damaged {
        /// The damaged file.
        path: PathBuf,
        /// Offset of the damage, in bytes.
        offset: u64,
        /// Description of the damage.
        problem: String,
        /// Advice for the operator.
        hint: String,
    },

    /// A file does not exist, although other files show that it must have existed.
    #[error(
        "{} is missing: {problem}; restore the file, or move the data directory aside and restore a backup",
        path.display()
    )]
    Missing {
        /// The missing file.
        path: PathBuf,
        /// Reason why the file must have existed.
        problem: String,
    },

    /// A file has a format version that this release cannot read.
    #[error(
        "{} has format version {found}, but this release supports version {supported}: run the \
         release that wrote it",
        path.display()
    )]
    Version {
        /// Path of the file.
        path: PathBuf,
        /// Format version of the file.
        found: u32,
        /// Format version that this release reads.
        supported: u32,
    },
}

impl OpenError {
    /// Returns a function that adds the failed operation and its path to an I/O error, for `map_err`.
    pub(super) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { action, path, source }
    }

    /// Creates the error for a file with a format version that this release cannot read.
    pub(super) fn version(path: &Path, found: u32, supported: u32) -> Self {
        Self::Version { path: path.to_owned(), found, supported }
    }

    /// Creates the error for damage that only a backup can repair.
    pub(super) fn damaged(path: &Path, offset: u64, problem: impl Into<String>) -> Self {
        let hint =
            "first copy the data directory elsewhere and check the disk, then restore a backup".to_owned();
        Self::Damaged { path: path.to_owned(), offset, problem: problem.into(), hint }
    }
}
