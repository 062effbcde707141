//! The error of starting a node.

use crate::config::Problem;
use crate::data_dir::DataDirError;

/// An error starting a node. Nothing is left running.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration is invalid.
    #[error("invalid configuration: {}", list(.0))]
    Config(Vec<Problem>),
    /// The data directory cannot be used.
    #[error("cannot use the data directory")]
    DataDir(#[source] DataDirError),
    /// The node cannot listen on its address.
    #[error(
        "failed to listen on {address}: use a different --listen, or stop the process that is using the \
         address"
    )]
    Listen {
        /// The address.
        address: std::net::SocketAddr,
        /// The underlying I/O error.
        #[source]
        source: std::io::Error,
    },
    /// A system operation failed, such as starting a thread or locating the current executable.
    #[error("failed to {action}")]
    System {
        /// The action that failed, phrased to follow "failed to".
        action: &'static str,
        /// The underlying I/O error.
        #[source]
        source: std::io::Error,
    },
}

fn list(problems: &[Problem]) -> String {
    problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}
