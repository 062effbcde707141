//! Exclusion of members that the others deny, or that lack the TLS that the others require.
//!
//! Each member publishes its [`TlsState`] in its member record, and later changes below `<root>/tls` (`store`). Every node
//! applies the same pure `rule` to these states. An excluded node is not a candidate, and the daemon accepts no tasks there.
//!
//! While no member rejects another, a node watches only the data of `<root>/tls`, so that a join or a reload notifies no
//! follower. A member that finds a conflict after publishing its state writes that data. All nodes then watch the members
//! and their updates until the conflict is resolved.

pub(crate) mod rule;
pub(crate) mod store;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use proto::NodeId;
use proto::level::names;
use serde::{Deserialize, Serialize};

/// Upper bound on each list of names in a [`TlsState`], in bytes of JSON. Holds about a thousand names, and keeps the member
/// record far below ZooKeeper's limit for a request.
const NAMES_BYTES_MAX: usize = 16 * 1024;

/// A node's value of `tls.peers`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TlsStep {
    /// The node accepts TLS, and connects without it.
    Accept,
    /// The node uses TLS with every node that supports it.
    Dial,
    /// The node connects only with TLS, and requires it of other hosts.
    Require,
    /// A value of a later release. Treated like [`Dial`](Self::Dial), which conflicts with no other step.
    #[serde(other)]
    Unknown,
}

/// The TLS settings that a node publishes. The default is the state of a node without a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TlsState {
    #[serde(skip_serializing_if = "Option::is_none")]
    step: Option<TlsStep>,
    #[serde(skip_serializing_if = "Option::is_none")]
    host: Option<String>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    names: BTreeSet<String>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    denied: BTreeSet<String>,
}

impl TlsState {
    /// Creates the state of a node with a certificate.
    ///
    /// `host` identifies the node's network namespace, within which connections need no TLS. `names` are the names by which
    /// its certificate can be denied, and `denied` the names that it denies. Lists beyond 16 KiB are truncated with a warning.
    pub fn new(
        step: TlsStep,
        host: Option<String>,
        names: BTreeSet<String>,
        denied: BTreeSet<String>,
    ) -> Self {
        Self { step: Some(step), host, names: bounded(names), denied: bounded(denied) }
    }
}

fn bounded(mut names: BTreeSet<String>) -> BTreeSet<String> {
    let (count, mut bytes) = (names.len(), 0);
    names.retain(|name| {
        bytes += name.len() + r#""","#.len();
        bytes <= NAMES_BYTES_MAX
    });
    if names.len() < count {
        tracing::warn!(
            "publishing only the first {} of {count} certificate names; the remaining names do not \
             exclude any node from the election",
            names.len()
        );
    }
    names
}

/// Reason for an [`Exclusion`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    Denied,
    NoCertificate,
    /// The node has a certificate, but connects without TLS.
    PlainConnections,
}

/// A member that must neither lead nor accept tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exclusion {
    /// Name of the excluded node.
    pub node: NodeId,
    /// Address of its RPC server, which distinguishes members that share a name.
    pub address: String,
    cause: Cause,
    /// The nodes that reject it.
    by: Vec<NodeId>,
    /// True if the exclusion applies only because of nodes that have left the cluster.
    is_retained: bool,
}

impl Exclusion {
    /// Describes the cause, as a clause that follows the node's name.
    pub fn problem(&self) -> String {
        let (by, one) = (names(&self.by), self.by.len() == 1);
        let (deny, require) = if one { ("denies", "requires") } else { ("deny", "require") };
        let cause = match self.cause {
            Cause::Denied => format!("{by} {deny} its certificate"),
            Cause::NoCertificate => format!("it has no certificate and {by} {require} TLS"),
            Cause::PlainConnections => format!("it connects without TLS and {by} {require} TLS"),
        };
        format!("is excluded from leadership and tasks because {cause}")
    }

    /// Describes how to resolve the exclusion.
    pub fn hint(&self) -> String {
        let (node, by) = (&self.node, names(&self.by));
        let fix = match self.cause {
            Cause::Denied => format!(
                "if {node} was stolen, block its access to ZooKeeper; otherwise remove its certificate from denied in the \
                 access rules of {by}, and reload taskd there"
            ),
            Cause::NoCertificate => format!(
                "create a certificate for {node} (taskd cert node {node}), set tls.cert and tls.peers = \"require\" there, \
                 and reload taskd"
            ),
            Cause::PlainConnections => {
                format!(
                    "set tls.peers = \"dial\" or \"require\" in the configuration of {node}, and reload taskd there"
                )
            }
        };
        if self.is_retained {
            return format!("{fix}; if the rejecting nodes have left permanently, reload taskd on {node}");
        }
        fix
    }
}

/// The excluded members, as one node knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Exclusions {
    /// True once this node has first read the members' TLS states. It must not accept tasks until then.
    pub is_known: bool,
    /// Exclusion of this node, and its start as Unix time in milliseconds.
    pub own: Option<(Exclusion, u64)>,
    /// Exclusions of other members.
    pub others: Vec<Exclusion>,
}
