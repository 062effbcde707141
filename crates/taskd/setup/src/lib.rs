//! Configures a machine's ZooKeeper server and node.
//!
//! | Module | Commands |
//! |---|---|
//! | [`cluster`] | `taskd cluster init`, `join`, `invite` and `update`, for the package `taskd-zookeeper` |
//! | [`debian`] | `taskd coordination setup`, for Debian's ZooKeeper or a directory |
//!
//! The crate prints nothing, and runs only in commands, never in a node.

pub mod cluster;
pub mod debian;

mod files;
mod hosts_file;
mod machine;
mod node_file;
mod process;

/// The error of a setup command. The message states the cause, and what to do about it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The arguments are invalid.
    #[error("{0}")]
    Usage(String),
    /// A check or a step failed.
    #[error("{0}")]
    Failed(String),
}

impl Error {
    /// Converts an error whose message needs no further context.
    fn of(error: impl std::error::Error) -> Self {
        Self::Failed(text::with_causes(&error))
    }
}
