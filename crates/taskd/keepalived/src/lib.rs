//! Converts keepalived configurations to virtual IP services, with the semantics of keepalived 2.2. Does no I/O: the caller supplies
//! the text of one file per node, and reads the files that they [include](Includes).
//!
//! ```text
//! File ──source──► lines ──syntax──► statements ──node──► units ──merge──► [service.NAME]
//!        (variables, conditions,                  (instance, addresses,    findings and notes
//!         includes)                                trackers, command)
//! ```
//!
//! **Invariant:** the cluster configuration's parser accepts the output, because every entry and service is checked with it.
//!
//! **Invariant:** every statement is converted or becomes a [`Finding`].
//!
//! **Invariant:** no VRRP password appears in the result. The tokenizer discards it, comments are not copied, and findings do not
//! quote the arguments of unknown keywords.

mod addresses;
mod command;
mod instance;
mod keywords;
mod mail;
mod merge;
mod names;
mod node;
mod output;
mod report;
mod source;
mod syntax;
#[cfg(test)]
mod tests;
mod trackers;

use std::path::{Path, PathBuf};

use proto::NodeId;

pub use self::report::{Finding, Severity};

/// The maximum size of a file, in bytes.
pub const FILE_BYTES_MAX: usize = cluster_config::TEXT_BYTES_MAX;

/// The maximum number of nodes, which is also the limit of a service's `priority`.
pub const NODES_MAX: usize = 64;

/// The keepalived configuration of one node.
#[derive(Clone, Debug)]
pub struct File {
    /// The name of the node. If `None`, it is derived from `router_id` or from the path.
    pub node: Option<NodeId>,
    /// The file's path, which appears in messages and locates included files.
    pub path: PathBuf,
    /// The decoded content.
    pub text: String,
}

/// The reader of included files.
pub trait Includes {
    /// Returns the path and the content of each file that matches a pattern, sorted by path.
    ///
    /// # Errors
    /// A file cannot be read. The error is the reason.
    fn read(&self, pattern: &Path) -> Result<Vec<(PathBuf, String)>, String>;
}

/// The result of a conversion.
#[derive(Clone, Debug, Default)]
pub struct Conversion {
    /// The cluster configuration, in which every service is disabled.
    pub text: String,
    /// The findings, sorted by file and line.
    pub findings: Vec<Finding>,
    /// The points that the operator must verify or configure before enabling the services.
    pub notes: Vec<String>,
    /// The number of services.
    pub services: usize,
}

/// The error returned when nothing can be converted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The files cannot be assigned to distinct nodes.
    #[error("cannot determine a distinct node name for {0}; specify each file as NODE=FILE")]
    NodeName(String),
    /// An included file cannot be read.
    #[error("{place}: cannot read the included file {reason}")]
    Include {
        /// The file and line of the directive.
        place: String,
        /// The path and the error.
        reason: String,
    },
    /// The input exceeds a limit.
    #[error("{place}: {limit}")]
    Limit {
        /// The file and line at which the limit was exceeded.
        place: String,
        /// A description of the limit.
        limit: String,
    },
    /// The file has no VRRP instance.
    #[error("{0} has no vrrp_instance")]
    NoInstance(String),
    /// The services are valid individually but not together, for this reason.
    #[error("the result is not a valid cluster configuration: {0}")]
    Invalid(String),
}

/// Converts the files of all nodes. Instances that share an address become one service.
///
/// # Errors
/// See [`Error`]. A statement without an equivalent is not an error, but a [`Finding`].
pub fn convert(files: &[File], includes: &dyn Includes) -> Result<Conversion, Error> {
    let mut report = report::Report::default();
    let mut nodes = Vec::new();
    for file in files {
        let lines = source::expand(file, includes, &mut report)?;
        let node = node::read(&syntax::statements(lines, &mut report)?, &mut report);
        // The node would silently be missing from every service.
        if !node.has_instance && !node.has_virtual_server {
            return Err(Error::NoInstance(file.path.display().to_string()));
        }
        nodes.push(node);
    }
    let router_ids: Vec<_> = nodes.iter().map(|node| node.router_id.as_deref()).collect();
    let names = names::nodes(files, &router_ids, &mut report)?;
    let units =
        names.iter().zip(&nodes).flat_map(|(name, node)| node.units.iter().map(move |unit| (name, unit)));
    let services = merge::services(units, &mut report);
    let targets = mail::sections(nodes.iter().filter_map(|node| node.mail.as_ref()));
    let (findings, notes) = report.finish();
    let text = output::document(&[services.as_slice(), &targets].concat(), &findings);
    output::validate(&text).map_err(Error::Invalid)?;
    Ok(Conversion { text, findings, notes, services: services.len() })
}
