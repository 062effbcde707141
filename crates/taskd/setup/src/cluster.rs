//! Creates and extends a cluster whose machines run the packages `taskd-node` and `taskd-zookeeper`.
//!
//! ```text
//!  init ───► CA, first server, first node ──┐
//!                                           ├─► NAME.join ──copied──► join ───► server (if listed), node
//!  invite ──────────────────────────────────┘
//!  update ─► applies a new server list on one machine
//! ```
//!
//! Each command has three phases, which it repeats until its plan is complete:
//!
//! ```text
//!  Locked ──observe──► Observed ──plan──► Planned ──finish, describe──► Finished
//!    ▲                                       │
//!    └─────────────────apply─────────────────┘
//! ```
//!
//! **Invariant:** a plan is computed without I/O from the machine's state, so any command can be repeated.
//!
//! **Invariant:** the machine is observed again after every wait, and before a vote is granted or a service
//! is restarted.
//!
//! **Invariant:** a server with an empty disk votes only while the cluster is being created.
//!
//! **Invariant:** a joining node starts only after another node has reported the cluster, so it never creates one.

mod init;
mod invite;
mod join;
mod update;

mod action;
mod facts;
mod phase;
mod plan;

mod admission;
mod archive;
mod bundle;
mod host;
mod join_file;
mod migration;
mod node;
mod paths;
mod peers;
mod server;
mod servers;
mod settings;
mod survey;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use ensemble::{MemberResponse, Members, Standing};

pub use self::archive::Location;
pub use self::host::{Event, Options};
pub use self::init::{Storage, init};
pub use self::invite::invite;
pub use self::join::join;
pub use self::server::refresh_certificates;
pub use self::servers::Machine;
use self::servers::Servers;
pub use self::update::update;
use crate::Error;
use crate::node_file::BUNDLE;

/// The result of a command.
#[derive(Debug, Default, serde::Serialize)]
pub struct Outcome {
    /// The outcome of the command, as a sentence without a final period.
    pub summary: String,
    /// The join files that the command has written.
    pub files: Vec<PathBuf>,
    /// The remaining steps for the operator.
    pub next: Vec<String>,
    /// The changes and waits that a dry run has planned.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub plan: Vec<String>,
}

/// Returns true if `init` or `join` has configured this machine.
pub(crate) fn is_configured() -> bool {
    Path::new(servers::FILE).exists()
}

/// Queries and evaluates the servers of this machine's cluster.
pub(crate) async fn check_servers() -> Result<(Members, Vec<MemberResponse>, Standing), Error> {
    host::require_root()?;
    let servers = Servers::require()?;
    let responses = survey::Survey::take(&servers, &bundle::tls(Path::new(BUNDLE))?).await.responses;
    let hint = format!("sudo taskd cluster update {servers}");
    let standing = ensemble::evaluate(servers.members(), server::PORTS, &responses, &hint);
    Ok((servers.members().clone(), responses, standing))
}
