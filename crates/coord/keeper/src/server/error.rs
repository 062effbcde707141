use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use thiserror::Error;

use super::InvalidOptions;

/// Error from [`Server::start`](super::Server::start). Nothing is left running.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StartError {
    /// An option is out of range.
    #[error("invalid keeper options: {0}")]
    Options(InvalidOptions),
    /// The data directory cannot be opened. The source error includes a hint.
    #[error("failed to open the keeper's data")]
    Store(#[source] crate::store::OpenError),
    /// The server cannot listen on the address.
    #[error("failed to listen on {address} for ZooKeeper clients")]
    Listen {
        /// The requested address.
        address: SocketAddr,
        /// The error of the operating system.
        #[source]
        source: io::Error,
    },
    /// A thread or its async runtime could not be started.
    #[error("failed to start the keeper's threads")]
    Thread(#[source] io::Error),
    /// The server exited during startup.
    #[error("the keeper exited during startup")]
    Ended(#[source] Failure),
}

/// Reason why a running server exited.
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum Failure {
    /// A write or sync of the log failed. Transactions that were not acknowledged may be lost. The sync is not retried,
    /// because after a failed fdatasync the next one can report success without having written anything.
    #[error("the keeper cannot continue after failing to write its log")]
    Disk(#[source] Arc<io::Error>),
    /// A thread panicked, with this message.
    #[error("the keeper panicked: {0}")]
    Panicked(String),
    /// The server was stopped or aborted. This is not a failure.
    #[error("the keeper was stopped")]
    Stopped,
}

/// Error from [`Server::stop`](super::Server::stop). The threads have exited, except for a log thread that is blocked on disk
/// I/O.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StopError {
    /// The server had failed before the stop was requested.
    #[error("the keeper had already exited")]
    Ended(#[source] Failure),
    /// The stop took longer than `stop_timeout`, and the server was aborted. Acknowledged writes are on disk.
    #[error("the keeper did not stop in time and was aborted")]
    TooSlow,
}
