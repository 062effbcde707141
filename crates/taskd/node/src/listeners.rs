//! The node's listeners: the RPC port, the Unix socket for local users, and the HTTP port.

use std::io;
use std::path::{Path, PathBuf};

use client::net::{DEFAULT_SOCKET, Identity, SharedNetwork};
use futures::future::OptionFuture;
use listener::{Arrival, Door, Incoming, Limits, Listener, Unread};
use nix::unistd::Uid;
use proto::DEFAULT_PORT;
use rustix::process::{Resource, getrlimit};

use crate::config::{self, Config};
use crate::error::StartError;
use crate::http::{HttpArrival, HttpPort};

/// A connection from any of the node's listeners.
pub(crate) enum Accepted {
    Rpc(Box<Incoming>),
    Http(HttpArrival),
}

impl From<Arrival> for Accepted {
    fn from(arrival: Arrival) -> Self {
        match arrival {
            Arrival::Rpc(incoming) => Self::Rpc(incoming),
            Arrival::Http(Unread { stream, origin, permit }) => {
                Self::Http(HttpArrival { stream, origin, slot: web::Slot::holding(permit) })
            }
        }
    }
}

/// The node's listeners. Each has its own limits, so that a flood on the port does not lock out local users.
#[derive(Debug)]
pub(crate) struct Listeners {
    port: Listener,
    /// `None` if the node has no Unix socket.
    socket: Option<Listener>,
    /// `None` if the node has no HTTP port.
    http: Option<HttpPort>,
}

impl Listeners {
    /// Listens on the configured ports and socket. Replaces port 0 in the configuration with the assigned port, which other nodes
    /// and clients need.
    pub(crate) async fn open(
        network: &SharedNetwork,
        config: &mut Config,
        identity: &Identity,
        door: Door,
    ) -> Result<Self, StartError> {
        let node = &mut config.node;
        let limits = Limits { connections_max: node.connections_max, ..Limits::default() };
        let wish = SocketPolicy::of(node, Uid::effective().is_root(), Path::new(DEFAULT_SOCKET));
        let failed = |source| StartError::Listen { address: node.listen, source };
        let port = Listener::bind(network, node.listen, identity.clone(), limits).await.map_err(failed)?;
        if node.listen.port() == 0 {
            node.listen = port.local_addr().map_err(failed)?;
        }
        let files = getrlimit(Resource::Nofile).current;
        let socket = wish.grant(identity, affordable(limits, files)).await?;
        let http = HttpPort::open(network, &config.http).await?;
        if let Some(address) = http.as_ref().and_then(|http| http.address().ok()) {
            config.http.listen = Some(address.to_string());
        }
        Ok(Self { port: port.behind(door), socket: socket.map(Listener::with_http), http })
    }

    /// Returns false if HTTP is off, or if its optional port was taken.
    pub(crate) const fn has_http_port(&self) -> bool {
        self.http.is_some()
    }

    /// Returns the next connection.
    ///
    /// # Cancel safety
    /// Cancelling the call loses no connection.
    pub(crate) async fn accept(&mut self) -> Accepted {
        let Self { port, socket, http } = self;
        tokio::select! {
            arrival = port.next() => arrival.into(),
            Some(arrival) = OptionFuture::from(socket.as_mut().map(Listener::next)) => arrival.into(),
            Some(arrival) = OptionFuture::from(http.as_mut().map(HttpPort::accept)) => Accepted::Http(arrival),
        }
    }
}

/// Caps each limit of the Unix socket at half of the process's open file limit `files`. A single user gets a quarter of each
/// limit, which leaves the node most of its file descriptors.
fn affordable(limits: Limits, files: Option<u64>) -> Limits {
    let half = files.map_or(usize::MAX, |files| usize::try_from(files / 2).unwrap_or(usize::MAX)).max(1);
    let Limits { connections_max, handshakes_max } = limits;
    Limits { connections_max: connections_max.min(half), handshakes_max: handshakes_max.min(half) }
}

/// Whether the node should listen on a Unix socket.
#[derive(Debug, PartialEq, Eq)]
enum SocketPolicy {
    Without,
    /// The socket is the default one, and the node runs without it if binding fails.
    IfPossible(PathBuf),
    Required(PathBuf),
}

impl SocketPolicy {
    /// Determines the socket for `node`. Unless one is configured, only the machine's primary node uses `default`: the node that
    /// runs as root and listens on the default port.
    fn of(node: &config::Node, is_root: bool, default: &Path) -> Self {
        match &node.socket {
            Some(path) if path.as_os_str().is_empty() => Self::Without,
            Some(path) => Self::Required(path.clone()),
            None if is_root && node.listen.port() == DEFAULT_PORT => Self::IfPossible(default.to_owned()),
            None => Self::Without,
        }
    }

    async fn grant(self, identity: &Identity, limits: Limits) -> Result<Option<Listener>, StartError> {
        let (path, required) = match self {
            Self::Without => return Ok(None),
            Self::IfPossible(path) => (path, false),
            Self::Required(path) => (path, true),
        };
        match Listener::bind_unix(&path, identity.clone(), limits).await {
            Ok(listener) => {
                tracing::info!(path = %path.display(), "listening on Unix socket");
                Ok(Some(listener))
            }
            Err(error) if required => {
                let why = format!(
                    "{}: {error}; set node.socket to a different path, or to \"\" to disable the socket",
                    path.display()
                );
                let source = io::Error::new(error.kind(), why);
                Err(StartError::System { action: "listen on the Unix socket", source })
            }
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "cannot listen on the Unix socket; clients must use the TCP port. Set node.socket = \
                     \"\" to disable the socket and this warning");
                Ok(None)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    #[test]
    fn the_default_socket_is_for_the_machines_own_node() {
        let default = Path::new("/the/default");
        let wish = |socket: Option<&str>, port: u16, is_root| {
            let mut node = Config::new("n1".parse().unwrap(), "zk:2181").node;
            node.socket = socket.map(PathBuf::from);
            node.listen.set_port(port);
            SocketPolicy::of(&node, is_root, default)
        };
        assert_eq!(wish(None, DEFAULT_PORT, true), SocketPolicy::IfPossible(default.to_owned()));
        assert_eq!(wish(None, DEFAULT_PORT, false), SocketPolicy::Without);
        assert_eq!(wish(None, 10_602, true), SocketPolicy::Without);
        assert_eq!(wish(None, 0, true), SocketPolicy::Without);
        assert_eq!(wish(Some(""), DEFAULT_PORT, true), SocketPolicy::Without);
        assert_eq!(wish(Some("/a/socket"), 0, false), SocketPolicy::Required("/a/socket".into()));
        let embedded = Config::new("n1".parse().unwrap(), "zk:2181").node;
        assert_eq!(
            SocketPolicy::of(&embedded, true, default),
            SocketPolicy::Without,
            "a program that embeds a node has to ask for it"
        );
    }

    #[test]
    fn a_user_cannot_take_all_files_of_the_node() {
        let limits = |files| {
            let Limits { connections_max, handshakes_max } = affordable(Limits::default(), files);
            (connections_max, handshakes_max)
        };
        assert_eq!([limits(None), limits(Some(65_536))], [(4_096, 1_024); 2]);
        assert_eq!([limits(Some(1_024)), limits(Some(0))], [(512, 512), (1, 1)]);
    }

    #[tokio::test]
    async fn a_socket_that_cannot_be_had_matters_if_it_was_asked_for() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("taskd.sock");
        let (identity, limits) = (Identity::node("n1".parse().unwrap()), Limits::default());
        let held = SocketPolicy::IfPossible(path.clone()).grant(&identity, limits).await.unwrap();
        assert!(held.is_some());
        assert!(SocketPolicy::IfPossible(path.clone()).grant(&identity, limits).await.unwrap().is_none());
        let error = SocketPolicy::Required(path.clone()).grant(&identity, limits).await.unwrap_err();
        let error = text::with_causes(&error).to_string();
        assert!(error.contains(path.to_str().unwrap()) && error.contains("node.socket"), "{error}");
    }
}
