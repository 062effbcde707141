//! TLS settings for connections between machines.

use std::path::PathBuf;

use proto::NodeId;
use serde::{Deserialize, Serialize};

use crate::{Node, Problem};

/// TLS settings for connections between machines. The settings are reloaded on SIGHUP, and the files once a minute.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tls {
    /// File that contains this node's certificate, typically a bundle from `taskd cert node` that also contains the key and the
    /// CA certificate. `None` disables TLS.
    pub cert: Option<PathBuf>,
    /// Private key file. If `None`, the key is read from `cert`.
    pub key: Option<PathBuf>,
    /// File that contains the trusted CA certificates. If `None`, they are read from `cert`.
    pub ca: Option<PathBuf>,
    /// Whether connections between nodes must be encrypted. If `None`, they must be unless `node.insecure` is set.
    pub peers: Option<TlsPeers>,
    /// DNS name shared by all node certificates. Defaults to [`tls::NODE_NAME`].
    pub name: Option<String>,
}

/// Stages of enabling TLS on a running cluster. Complete each stage on every node before starting the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TlsPeers {
    /// The node accepts encrypted and unencrypted connections, and opens unencrypted ones.
    Accept,
    /// The node accepts encrypted and unencrypted connections, and opens encrypted ones if the peer supports them.
    Dial,
    /// All connections with other machines are encrypted.
    Require,
}

impl TlsPeers {
    /// Returns the name of this stage in the configuration file.
    pub fn name(self) -> &'static str {
        match self {
            Self::Accept => "accept",
            Self::Dial => "dial",
            Self::Require => "require",
        }
    }
}

impl Tls {
    /// Returns this node's stage, or `None` if TLS is disabled.
    pub fn step(&self, node: &Node) -> Option<TlsPeers> {
        self.cert.as_ref()?;
        Some(self.peers.unwrap_or(if node.insecure { TlsPeers::Accept } else { TlsPeers::Require }))
    }
}

/// Returns the DNS name shared by all node certificates.
pub fn tls_name(settings: &Tls) -> &str {
    settings.name.as_deref().unwrap_or(tls::NODE_NAME)
}

/// Reads the certificate, key and CA certificates of `node`. Returns `None` if no certificate is configured.
///
/// # Errors
/// Fails if a file is unreadable or invalid, or if the certificate belongs to another node or to a client.
pub fn tls_credentials(settings: &Tls, node: &NodeId) -> Result<Option<tls::Credentials>, Problem> {
    let Some(cert) = settings.cert.clone() else {
        let without = [("tls.key", settings.key.is_some()), ("tls.ca", settings.ca.is_some())];
        return match without.iter().find(|(_, is_set)| *is_set) {
            Some((key, _)) => Err(Problem::at(key, "requires tls.cert")),
            None if settings.peers.is_some() => {
                let message = "requires tls.cert: create a certificate with taskd cert node";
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
                "{} is not a node certificate because it lacks the name {}: create one with taskd \
                 cert node",
                files.cert.display(),
                tls_name(settings)
            ),
        ));
    }
    if !credentials.own().is_of(node.as_str()) {
        return Err(Problem::at(
            "tls.cert",
            format!(
                "{} was issued for {}, but this node is {node}: create a certificate with taskd cert \
                 node {node}",
                files.cert.display(),
                text::and(credentials.own().names())
            ),
        ));
    }
    Ok(Some(credentials))
}
