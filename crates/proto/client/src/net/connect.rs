//! Connections to the services of a node.

use std::fmt::{Debug, Display};
use std::io;
use std::time::Duration;

use futures::future::BoxFuture;
use proto::ClusterId;
use proto::api::ApiClient;
use proto::hello::Service;
use proto::leader::LeaderRpcClient;
use proto::runner::RunnerRpcClient;
use tarpc::client::{Config, NewClient};

use super::handshake::{HandshakeError, introduce};
use super::unix::SCHEME;
use super::upgrade::Denied;
use super::wire::{self, NODE_REQUESTS_MAX};
use super::{Duplex, Identity, Peer, SharedNetwork, Wire};

/// The error message for a connection that is closed before the node has responded.
const CLOSED: &str = "the connection was closed without a response: the node may be shutting down or overloaded; retry, \
     and if the error persists, check that taskd is listening at this address";

/// The future that drives one connection. It completes when the connection closes or the last clone of the client is dropped.
/// Spawn it, for example in a `JoinSet`, because the client receives no responses otherwise.
pub type Dispatch = BoxFuture<'static, ()>;

/// A connected client, with the future that drives its connection.
pub struct Connection<C> {
    /// The client.
    pub client: C,
    /// The future that drives the connection.
    pub dispatch: Dispatch,
    /// The remote node.
    pub peer: Peer,
}

impl<C> Debug for Connection<C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connection").field("peer", &self.peer).finish_non_exhaustive()
    }
}

/// The error returned when connecting to a node fails.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// No process is listening at the address, there is no route to it, or the connection was closed without a response.
    #[error("cannot reach {address}")]
    Unreachable {
        /// The address of the node.
        address: String,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// The connection was not established in time.
    #[error("connection to {address} timed out after {}", humantime::format_duration(*within))]
    Deadline {
        /// The address of the node.
        address: String,
        /// The timeout.
        within: Duration,
    },
    /// The server at the address is not taskd.
    #[error("the server at {address} is not a taskd node: check the {}", parts(address))]
    Stranger {
        /// The address of the server.
        address: String,
        /// The protocol error.
        #[source]
        source: io::Error,
    },
    /// The node rejected the connection.
    #[error("{address} rejected the connection: {reason}")]
    Refused {
        /// The address of the node.
        address: String,
        /// The reason given by the node.
        reason: String,
    },
    /// The node belongs to another cluster.
    #[error(
        "{address} belongs to cluster {theirs}, but this node belongs to cluster {ours}: check \
         coordination.hosts and coordination.root on both nodes"
    )]
    ForeignCluster {
        /// The address of the node.
        address: String,
        /// The cluster of the remote node.
        theirs: ClusterId,
        /// The cluster of this process.
        ours: ClusterId,
    },
    /// The connection pool is closed.
    #[error("cannot connect to {address}: shutting down")]
    Closed {
        /// The address of the node.
        address: String,
    },
}

/// Returns a copy of `error` for each caller that has waited for the same connection.
pub(super) fn duplicate(error: &ConnectError) -> ConnectError {
    let copy = |source: &io::Error| match (source.raw_os_error(), source.get_ref()) {
        (Some(code), _) => io::Error::from_raw_os_error(code),
        (None, Some(cause)) => match cause.downcast_ref::<Denied>() {
            Some(denied) => io::Error::other(denied.clone()),
            None => io::Error::new(source.kind(), cause.to_string()),
        },
        (None, None) => source.kind().into(),
    };
    match error {
        ConnectError::Unreachable { address, source } => {
            ConnectError::Unreachable { address: address.clone(), source: copy(source) }
        }
        ConnectError::Deadline { address, within } => {
            ConnectError::Deadline { address: address.clone(), within: *within }
        }
        ConnectError::Stranger { address, source } => {
            ConnectError::Stranger { address: address.clone(), source: copy(source) }
        }
        ConnectError::Refused { address, reason } => {
            ConnectError::Refused { address: address.clone(), reason: reason.clone() }
        }
        ConnectError::ForeignCluster { address, theirs, ours } => {
            ConnectError::ForeignCluster { address: address.clone(), theirs: *theirs, ours: *ours }
        }
        ConnectError::Closed { address } => ConnectError::Closed { address: address.clone() },
    }
}

/// Names the parts of an address that the user should check.
fn parts(address: &str) -> &'static str {
    if address.starts_with(SCHEME) { "path" } else { "address and port" }
}

/// An RPC client, generated by tarpc, that can run over a [`Wire`].
pub trait Rpc: Clone + Debug + Send + Sync + 'static {
    /// The service that this client requests in its handshake.
    const SERVICE: Service;

    /// Starts the client on a connection that is ready for requests.
    fn start(wire: Wire) -> (Self, Dispatch);
}

/// Returns the future that drives the connection of a `service`.
fn drive<E: Display>(
    service: Service,
    dispatch: impl Future<Output = Result<(), E>> + Send + 'static,
) -> Dispatch {
    Box::pin(async move {
        if let Err(error) = dispatch.await {
            tracing::debug!(?service, %error, "connection closed");
        }
    })
}

macro_rules! rpc {
    ($client:ident, $service:ident) => {
        impl Rpc for $client {
            const SERVICE: Service = Service::$service;

            fn start(wire: Wire) -> (Self, Dispatch) {
                let NewClient { client, dispatch } = Self::new(Config::default(), wire.transport());
                (client, drive(Self::SERVICE, dispatch))
            }
        }
    };
}

rpc!(ApiClient, Api);
rpc!(RunnerRpcClient, Runner);
rpc!(LeaderRpcClient, Leader);

/// An API client with which a node forwards long polls. It allows far more concurrent requests than the default of 1,000.
#[derive(Clone, Debug)]
pub(super) struct LongPollClient(pub(super) ApiClient);

impl Rpc for LongPollClient {
    const SERVICE: Service = Service::Api;

    fn start(wire: Wire) -> (Self, Dispatch) {
        let mut config = Config::default();
        // The server still counts requests that were just canceled.
        config.max_in_flight_requests = NODE_REQUESTS_MAX / 2;
        let NewClient { client, dispatch } = ApiClient::new(config, wire.transport());
        (Self(client), drive(Self::SERVICE, dispatch))
    }
}

/// Connects to `address` (`HOST:PORT`) and completes the handshake, within the given time.
///
/// # Errors
/// See [`ConnectError`]; each names the address.
///
/// # Cancel safety
/// Cancelling the call closes the connection.
pub async fn connect<C: Rpc>(
    network: &SharedNetwork,
    address: &str,
    identity: &Identity,
    within: Duration,
) -> Result<Connection<C>, ConnectError> {
    connect_over(network.connect(address), address, identity, within).await
}

/// Like [`connect`], over the connection that `stream` opens.
pub(super) async fn connect_over<C: Rpc>(
    stream: impl Future<Output = io::Result<Box<dyn Duplex>>>,
    address: &str,
    identity: &Identity,
    within: Duration,
) -> Result<Connection<C>, ConnectError> {
    let attempt = async {
        let address = address.to_owned();
        let stream = match stream.await {
            Ok(stream) => stream,
            Err(source) => return Err(ConnectError::Unreachable { address, source }),
        };
        let mut wire = wire::from_stream(stream);
        match introduce(&mut wire, identity, C::SERVICE).await {
            Ok(peer) => {
                let (client, dispatch) = C::start(wire);
                Ok(Connection { client, dispatch, peer })
            }
            Err(HandshakeError::NotTaskd(source)) => Err(ConnectError::Stranger { address, source }),
            Err(HandshakeError::Closed) => {
                let source = io::Error::new(io::ErrorKind::ConnectionReset, CLOSED);
                Err(ConnectError::Unreachable { address, source })
            }
            Err(HandshakeError::Rejected(reason)) => Err(ConnectError::Refused { address, reason }),
            Err(HandshakeError::Foreign { theirs, ours }) => {
                Err(ConnectError::ForeignCluster { address, theirs, ours })
            }
        }
    };
    tokio::time::timeout(within, attempt)
        .await
        .unwrap_or_else(|_| Err(ConnectError::Deadline { address: address.to_owned(), within }))
}

/// Connects to the API of a node, like [`connect`].
///
/// # Errors
/// See [`ConnectError`].
pub async fn connect_api(
    network: &SharedNetwork,
    address: &str,
    identity: &Identity,
    within: Duration,
) -> Result<Connection<ApiClient>, ConnectError> {
    connect(network, address, identity, within).await
}

/// Connects to a node's runner, like [`connect`].
///
/// # Errors
/// See [`ConnectError`].
pub async fn connect_runner(
    network: &SharedNetwork,
    address: &str,
    identity: &Identity,
    within: Duration,
) -> Result<Connection<RunnerRpcClient>, ConnectError> {
    connect(network, address, identity, within).await
}

/// Connects to the leader's dispatcher, like [`connect`].
///
/// # Errors
/// See [`ConnectError`].
pub async fn connect_leader(
    network: &SharedNetwork,
    address: &str,
    identity: &Identity,
    within: Duration,
) -> Result<Connection<LeaderRpcClient>, ConnectError> {
    connect(network, address, identity, within).await
}
