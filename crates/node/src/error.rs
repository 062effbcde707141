//! The error of starting a node.

use crate::config::Problem;
use crate::data_dir::DataDirError;

/// Reasons why a node could not be started. Nothing is left running.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration is invalid.
    #[error("the configuration is wrong: {}", list(.0))]
    Config(Vec<Problem>),
    /// The data directory cannot be used.
    #[error("the data directory cannot be used")]
    DataDir(#[source] DataDirError),
    /// The node cannot listen on its address.
    #[error("failed to listen on {address}: choose another --listen, or stop what uses it")]
    Listen {
        /// The address.
        address: std::net::SocketAddr,
        /// The operating system's error.
        #[source]
        source: std::io::Error,
    },
    /// The operating system did not start a thread, or did not tell the path of this program.
    #[error("failed to {action}")]
    System {
        /// The action that failed, to be read after "failed to".
        action: &'static str,
        /// The operating system's error.
        #[source]
        source: std::io::Error,
    },
}

fn list(problems: &[Problem]) -> String {
    problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}
