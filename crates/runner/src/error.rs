//! Errors of the runner's transitions.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use crate::options::InvalidOptions;

/// Error of a failed boot. The boot is rolled back: none of its tasks remain, and its directory is unlocked.
#[derive(Debug, thiserror::Error)]
pub enum BootFailure {
    /// The boot was canceled.
    #[error("runner startup was canceled")]
    Cancelled,
    /// The options are not valid.
    #[error(transparent)]
    Options(#[from] InvalidOptions),
    /// Another daemon uses the directory.
    #[error("the runner directory {} is in use by another daemon, or by a service that a stopped node could not \
         terminate: stop that process, or use a different data directory", dir.display())]
    InUse {
        /// The runner's directory.
        dir: PathBuf,
    },
    /// Processes of an earlier daemon survived SIGKILL, because they are stuck in the kernel. Their tasks must not run elsewhere
    /// yet.
    #[error(
        "{count} processes left by a crashed daemon are still running {after:?} after being killed: \
         {pids:?}; reboot the machine if they are stuck in the kernel"
    )]
    Leftovers {
        /// Number of surviving processes.
        count: usize,
        /// IDs of some surviving processes.
        pids: Vec<i32>,
        /// Time spent trying to terminate them.
        after: Duration,
    },
    /// A disk access failed.
    #[error("cannot {what} under {}", dir.display())]
    Disk {
        /// The failed operation.
        what: &'static str,
        /// The affected directory.
        dir: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
}
