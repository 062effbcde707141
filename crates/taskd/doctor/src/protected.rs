//! Lists the files and directories that grant access to a node or its cluster. Performs no I/O.

use std::path::{Path, PathBuf};

use client::net::DEFAULT_SOCKET;
use node_config::{Config, EffectiveArchive};

use crate::facts::unit::Unit;

/// The key of the CA that `taskd cert ca` creates for root.
const SYSTEM_CA: &str = "/etc/taskd/ca/ca.pem";

/// The purpose of a protected path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Config,
    /// The access rules, which include the hashes of all tokens.
    Rules,
    /// A certificate or CA bundle without a private key.
    Certificate,
    NodeKey,
    HttpKey,
    CaKey,
    ClientKey,
    /// The key store of a local ZooKeeper server, often a copy of the node's bundle.
    KeyStore,
    Credentials,
    /// The access key of the archive's bucket.
    ArchiveKey,
    /// The directory of the archive.
    Archive,
    Secrets,
    Secret,
    WebhookSecret,
    Data,
    /// The directory of attempts.
    Runner,
    /// The directory of the embedded keeper, the audit log or the archive's index.
    Records,
    Record,
    Socket,
    Hook,
    Binary,
    Unit,
}

impl Kind {
    /// Returns the name for messages.
    pub(crate) fn noun(self) -> &'static str {
        match self {
            Self::Config => "the node configuration file",
            Self::Rules => "the access rules and tokens",
            Self::Certificate => "the certificates",
            Self::NodeKey => "the node's private key",
            Self::HttpKey => "the HTTPS private key",
            Self::CaKey => "the CA key",
            Self::ClientKey => "the client key",
            Self::KeyStore => "the ZooKeeper key store",
            Self::Credentials => "the ZooKeeper credentials",
            Self::ArchiveKey => "the archive's credentials",
            Self::Archive => "the archive",
            Self::Secrets | Self::Secret => "the task secrets",
            Self::WebhookSecret => "the secrets of webhooks",
            Self::Data | Self::Runner | Self::Records | Self::Record => "the node's data",
            Self::Socket => "the node's socket",
            Self::Hook => "the virtual IP hooks",
            Self::Binary => "the taskd binary",
            Self::Unit => "the systemd unit",
        }
    }

    /// Returns the kind of the files in a directory, if they are inspected too.
    pub(crate) fn contents(self) -> Option<Self> {
        match self {
            Self::Secrets => Some(Self::Secret),
            Self::Records => Some(Self::Record),
            _ => None,
        }
    }
}

/// A path that untrusted users must not modify and, for some kinds, not read. It need not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Protected {
    pub(crate) kind: Kind,
    pub(crate) path: PathBuf,
    /// False if the path may belong to a user other than root and the node's user.
    pub(crate) check_owner: bool,
}

impl Protected {
    pub(crate) fn new(kind: Kind, path: impl Into<PathBuf>) -> Self {
        Self { kind, path: path.into(), check_owner: true }
    }

    pub(crate) fn of_any_owner(kind: Kind, path: impl Into<PathBuf>) -> Self {
        Self { check_owner: false, ..Self::new(kind, path) }
    }
}

/// Lists the paths that a configuration references, except the data directory.
pub(crate) fn of_config(config: &Config) -> Vec<Protected> {
    let (tls, http) = (&config.tls, &config.http);
    let socket = match &config.node.socket {
        Some(path) => Some(path.clone()).filter(|path| !path.as_os_str().is_empty()),
        None => (config.node.listen.port() == proto::DEFAULT_PORT).then(|| DEFAULT_SOCKET.into()),
    };
    let paths = [
        (Kind::Rules, &config.access.file),
        (if tls.key.is_some() { Kind::Certificate } else { Kind::NodeKey }, &tls.cert),
        (Kind::NodeKey, &tls.key),
        (Kind::Certificate, &tls.ca),
        (if http.key.is_some() { Kind::Certificate } else { Kind::HttpKey }, &http.cert),
        (Kind::HttpKey, &http.key),
        (Kind::Credentials, &config.coordination.auth_file),
        (Kind::ArchiveKey, &config.archive.credentials_file),
        (Kind::Certificate, &config.archive.ca_file),
        (Kind::Secrets, &config.exec.secrets),
        (Kind::Socket, &socket),
        (Kind::Hook, &config.vip.on_take),
        (Kind::Hook, &config.vip.on_release),
    ];
    let paths = paths.into_iter().filter_map(|(kind, path)| Some(Protected::new(kind, path.as_ref()?)));
    // The owner of a shared directory may be a user ID from another machine.
    let archive = EffectiveArchive::of(config, false)
        .and_then(|archive| Some(Protected::of_any_owner(Kind::Archive, archive.directory()?)));
    paths.chain(archive).collect()
}

/// Lists the data directory and its subdirectories. `is_managed` is true if systemd sets their owner at each start.
pub(crate) fn of_data(dir: &Path, is_managed: bool) -> [Protected; 6] {
    [
        Protected { check_owner: !is_managed, ..Protected::new(Kind::Data, dir) },
        Protected::of_any_owner(Kind::Runner, dir.join("runner")),
        Protected::of_any_owner(Kind::Records, dir.join("keeper")),
        Protected::of_any_owner(Kind::Records, dir.join("audit")),
        Protected::of_any_owner(Kind::Archive, dir.join("archive")),
        Protected::of_any_owner(Kind::Records, dir.join("archive-index")),
    ]
}

/// Lists the files of a unit, and the binary that it starts.
pub(crate) fn of_unit(unit: &Unit) -> Vec<Protected> {
    let files = unit.files.iter().map(|file| Protected::new(Kind::Unit, file));
    let binary = unit.program().filter(|path| path.is_absolute());
    files.chain(binary.map(|path| Protected::new(Kind::Binary, path))).collect()
}

/// Lists the keys that commands use: those in the default locations, and the one that the environment names.
pub(crate) fn of_commands(variable: impl Fn(&str) -> Option<PathBuf>) -> Vec<Protected> {
    let mut paths = vec![Protected::new(Kind::CaKey, SYSTEM_CA)];
    if let Some(own) = variable("HOME").map(|home| home.join(".config/taskd")) {
        paths.push(Protected::of_any_owner(Kind::CaKey, own.join("ca/ca.pem")));
        paths.push(Protected::of_any_owner(Kind::ClientKey, own.join("client.pem")));
    }
    let named = variable("TASKD_KEY").or_else(|| variable("TASKD_CERT"));
    paths.extend(named.map(|path| Protected::of_any_owner(Kind::ClientKey, path)));
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_confidential_only_if_it_contains_the_key() {
        let mut config = Config::embedded("n1".parse().unwrap());
        let kinds = |config: &Config| of_config(config).iter().map(|path| path.kind).collect::<Vec<_>>();
        (config.tls.cert, config.http.cert) = (Some("/node.pem".into()), Some("/http.pem".into()));
        assert_eq!(kinds(&config), [Kind::NodeKey, Kind::HttpKey]);
        (config.tls.key, config.http.key) = (Some("/node.key".into()), Some("/http.key".into()));
        assert_eq!(kinds(&config), [Kind::Certificate, Kind::NodeKey, Kind::Certificate, Kind::HttpKey]);
    }
}
