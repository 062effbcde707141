//! Settings of the encryption between machines.

use std::path::PathBuf;

use proto::NodeId;
use serde::{Deserialize, Serialize};

use crate::{Node, Problem};

/// Settings of the encryption between machines. Read again on SIGHUP, and the files once a minute.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tls {
    /// File with this node's certificate, mostly a bundle by `taskd cert node`, which has the key and the CA too. `None`: nothing is
    /// encrypted.
    pub cert: Option<PathBuf>,
    /// File with the private key. `None`: it is in `cert`.
    pub key: Option<PathBuf>,
    /// File with the certificates of every accepted CA. `None`: they are in `cert`.
    pub ca: Option<PathBuf>,
    /// Whether connections between nodes have to be encrypted. `None`: they have to, unless `node.insecure` is set.
    pub peers: Option<TlsPeers>,
    /// DNS name that the certificates of all nodes have in common. `None`: [`tls::NODE_NAME`].
    pub name: Option<String>,
}

/// Steps by which a living cluster comes to encrypted connections. Each one has to be taken on every node before the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TlsPeers {
    /// The node accepts both kinds of connections, and opens unencrypted ones.
    Accept,
    /// The node accepts both kinds, and encrypts the connections that it opens, unless the other node cannot.
    Dial,
    /// Connections with other machines are encrypted.
    Require,
}

impl TlsPeers {
    /// Returns the step as the configuration names it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Accept => "accept",
            Self::Dial => "dial",
            Self::Require => "require",
        }
    }
}

impl Tls {
    /// Returns the step that this node has taken. `None` if it encrypts nothing.
    pub fn step(&self, node: &Node) -> Option<TlsPeers> {
        self.cert.as_ref()?;
        Some(self.peers.unwrap_or(if node.insecure { TlsPeers::Accept } else { TlsPeers::Require }))
    }
}

/// Returns the name that the certificates of all nodes have in common.
pub fn tls_name(settings: &Tls) -> &str {
    settings.name.as_deref().unwrap_or(tls::NODE_NAME)
}

/// Reads the certificate, the key and the CA of `node`. `None` if the node has none.
///
/// # Errors
/// A file cannot be used, or the certificate is that of another node or of a client.
pub fn tls_credentials(settings: &Tls, node: &NodeId) -> Result<Option<tls::Credentials>, Problem> {
    let Some(cert) = settings.cert.clone() else {
        let without = [("tls.key", settings.key.is_some()), ("tls.ca", settings.ca.is_some())];
        return match without.iter().find(|(_, is_set)| *is_set) {
            Some((key, _)) => Err(Problem::at(key, "it has no effect without tls.cert")),
            None if settings.peers.is_some() => {
                let message = "it needs a certificate, tls.cert: make one with taskd cert node";
                Err(Problem::at("tls.peers", message))
            }
            None => Ok(None),
        };
    };
    let files = tls::Files { cert, key: settings.key.clone(), ca: settings.ca.clone() };
    let credentials = files.load(tls_name(settings)).map_err(|error| {
        let key = match &error.path {
            path if Some(path) == settings.key.as_ref() => "tls.key",
            path if Some(path) == settings.ca.as_ref() => "tls.ca",
            _ => "tls.cert",
        };
        Problem::at(key, error.to_string())
    })?;
    if !credentials.is_node() {
        return Err(Problem::at(
            "tls.cert",
            format!(
                "{} is not the certificate of a node, because it lacks the name {}: make one with taskd cert node",
                files.cert.display(),
                tls_name(settings)
            ),
        ));
    }
    if !credentials.own().is_of(node.as_str()) {
        return Err(Problem::at(
            "tls.cert",
            format!(
                "{} is the certificate of {}, and this node is {node}: make one with taskd cert node {node}",
                files.cert.display(),
                text::and(credentials.own().names())
            ),
        ));
    }
    Ok(Some(credentials))
}
