//! The owners of certificates, and their DNS names.

use std::fmt;
use std::str::FromStr;

use proto::NodeId;
use rustls_pki_types::DnsName;
use thiserror::Error;

use crate::NODE_NAME;

/// The maximum length of the common name in a certificate's subject.
const NAME_BYTES_MAX: usize = 64;

/// A node or a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Participant {
    /// A cluster node, which both accepts and opens connections.
    Node(NodeId),
    /// A user or an application, which only opens connections.
    Client(ClientName),
}

impl Participant {
    /// Returns the participant's name, which also names its bundle file.
    pub fn name(&self) -> &str {
        match self {
            Self::Node(id) => id.as_str(),
            Self::Client(name) => &name.0,
        }
    }

    /// Returns `node` or `client`.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Node(_) => "node",
            Self::Client(_) => "client",
        }
    }

    /// Returns the DNS names for the participant's certificate.
    pub fn dns_names(&self) -> Vec<String> {
        match self {
            Self::Node(id) => vec![NODE_NAME.to_owned(), node_name(id.as_str())],
            Self::Client(name) => vec![name.0.clone()],
        }
    }
}

impl fmt::Display for Participant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind(), self.name())
    }
}

/// Returns the DNS name of the node `id` in its certificate. This is usually the ID itself. The ID `10` becomes `10.node.taskd`,
/// because TLS treats a name with a numeric last label as a malformed IP address.
pub fn node_name(id: &str) -> String {
    if DnsName::try_from(id).is_ok() { id.to_owned() } else { format!("{id}.{NODE_NAME}") }
}

/// A client's name: a lowercase DNS name that is not reserved for nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientName(String);

/// An error in parsing a client name.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum NoClientName {
    /// The text is not a valid DNS name.
    #[error(
        "invalid certificate name {0:?}: expected up to {NAME_BYTES_MAX} letters, digits, '-' and '.', with a letter in \
         the last label, such as ada or ops.example.org"
    )]
    NotDns(String),
    /// The name would let the client impersonate a node.
    #[error("the name {0:?} is reserved for nodes; use `taskd cert node` to create a node certificate")]
    OfNodes(String),
}

impl FromStr for ClientName {
    type Err = NoClientName;

    fn from_str(text: &str) -> Result<Self, NoClientName> {
        let name = text.trim().to_ascii_lowercase();
        let fits = name.len() <= NAME_BYTES_MAX && !name.ends_with('.') && DnsName::try_from(&*name).is_ok();
        if !fits {
            return Err(NoClientName::NotDns(text::shorten_chars(text, 80)));
        }
        if name == NODE_NAME || name.strip_suffix(NODE_NAME).is_some_and(|above| above.ends_with('.')) {
            return Err(NoClientName::OfNodes(name));
        }
        Ok(Self(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_node_has_a_name_that_tls_takes() {
        for (id, expected) in
            [("n1", "n1"), ("1a", "1a"), ("10", "10.node.taskd"), ("0x1f", "0x1f.node.taskd")]
        {
            let names = Participant::Node(id.parse().unwrap()).dns_names();
            assert_eq!(names, ["node.taskd", expected]);
            assert!(names.iter().all(|name| DnsName::try_from(&**name).is_ok()), "{id}");
        }
    }

    #[test]
    fn no_client_is_called_like_a_node() {
        let name = |text: &str| text.parse::<ClientName>().map(|name| name.0);
        for (text, expected) in
            [("ada", "ada"), (" Ops.Example.org", "ops.example.org"), ("build_1", "build_1")]
        {
            assert_eq!(name(text).as_deref(), Ok(expected));
        }
        for of_nodes in ["node.taskd", "NODE.taskd", "10.node.taskd"] {
            assert!(matches!(name(of_nodes), Err(NoClientName::OfNodes(_))), "{of_nodes}");
        }
        for bad in [
            "",
            "node.taskd.",
            "*.taskd",
            "*",
            "ada@example.org",
            "Ada L",
            "1001",
            "../ada",
            "a/b",
            &"a.".repeat(33),
        ] {
            assert!(matches!(name(bad), Err(NoClientName::NotDns(_))), "{bad}");
        }
    }
}
