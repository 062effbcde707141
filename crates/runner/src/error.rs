//! Errors of the runner's transitions.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use crate::options::InvalidOptions;

/// Error of a failed boot. Everything that the boot started is undone: none of its own tasks are left, and its directory is free.
#[derive(Debug, thiserror::Error)]
pub enum BootFailure {
    /// The boot was cancelled.
    #[error("runner startup was canceled")]
    Cancelled,
    /// The options are not valid.
    #[error(transparent)]
    Options(#[from] InvalidOptions),
    /// Another daemon uses the directory.
    #[error("the runner directory {} is in use by another daemon: stop that daemon, or use a different data \
         directory", dir.display())]
    InUse {
        /// The runner's directory.
        dir: PathBuf,
    },
    /// Processes of an earlier daemon survive SIGKILL, since they hang in the kernel. Their tasks must not run elsewhere yet.
    #[error(
        "{count} processes left by a crashed daemon are still running {after:?} after being killed: \
         {pids:?}; reboot the machine if they are stuck in the kernel"
    )]
    Leftovers {
        /// Number of surviving processes.
        count: usize,
        /// Ids of some surviving processes.
        pids: Vec<i32>,
        /// Duration of the attempt to end them.
        after: Duration,
    },
    /// An access to the disk failed.
    #[error("cannot {what} under {}", dir.display())]
    Disk {
        /// The failed operation.
        what: &'static str,
        /// The directory concerned.
        dir: PathBuf,
        /// The system's error.
        source: io::Error,
    },
}
