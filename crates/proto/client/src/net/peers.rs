//! Connection pool: one client per address and service, connected on first use, reconnected after a failure, and closed when
//! idle.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use proto::api::{ApiClient, Method};
use proto::hello::Service;
use proto::leader::LeaderRpcClient;
use proto::runner::RunnerRpcClient;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::connect::LongPollClient;
use super::pool::{Dialer, Pool, Pooled, lock};
use super::{ConnectError, Identity, Lane, Rpc, SharedNetwork};

/// Time without use after which an API connection is closed. Otherwise, running `cluster status` once on every node would leave
/// all nodes connected to each other.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// The idle timeout for the services between nodes. It exceeds the interval of their periodic requests, so that these need no
/// handshake.
pub const NODE_IDLE_MAX: Duration = Duration::from_secs(300);

/// Pool of connections to other nodes. Clones share the connections, and [`close`](Self::close) closes all of them.
#[derive(Clone, Debug)]
pub struct Peers(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    dialer: Dialer,
    api: Pool<ApiClient>,
    syncs: Pool<LongPollClient>,
    waits: Pool<LongPollClient>,
    output: Pool<LongPollClient>,
    streams: Pool<LongPollClient>,
    values: Pool<ApiClient>,
    runner: Pool<RunnerRpcClient>,
    leader: Pool<LeaderRpcClient>,
    closing: CancellationToken,
}

impl Peers {
    /// Creates an empty pool. Getting a client takes at most `connect_deadline`. A handshake that takes longer continues in the
    /// background, so that a later request can use the connection.
    pub fn new(network: SharedNetwork, identity: Identity, connect_deadline: Duration) -> Self {
        let dialer = Dialer {
            network,
            identity,
            timeout: connect_deadline,
            handshakes: Lane::default(),
            tasks: Mutex::new(Some(JoinSet::new())),
        };
        Self(Arc::new(Inner {
            dialer,
            api: Pool::new(IDLE_MAX),
            syncs: Pool::new(IDLE_MAX),
            waits: Pool::new(IDLE_MAX),
            output: Pool::new(IDLE_MAX),
            streams: Pool::new(IDLE_MAX),
            values: Pool::new(IDLE_MAX),
            runner: Pool::new(NODE_IDLE_MAX),
            leader: Pool::new(NODE_IDLE_MAX),
            closing: CancellationToken::new(),
        }))
    }

    /// Returns a client for the API of the node at `address`.
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub async fn api(&self, address: &str) -> Result<ApiClient, ConnectError> {
        Ok(self.client(&self.0.api, address).await?.0)
    }

    /// Returns a client for the API of the node at `address`, and that node's release. Check the release before you send a
    /// request that older releases do not know, because an older node would close the connection.
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub async fn api_and_release(&self, address: &str) -> Result<(ApiClient, Arc<str>), ConnectError> {
        self.client(&self.0.api, address).await
    }

    /// Like [`api_and_release`](Self::api_and_release), but uses separate connections for long polls
    /// and for large values.
    pub(crate) async fn api_for(
        &self,
        method: Method,
        address: &str,
    ) -> Result<Pooled<ApiClient>, ConnectError> {
        let pool = match method {
            Method::WorkerSync => &self.0.syncs,
            Method::Wait => &self.0.waits,
            Method::WriteOutput => &self.0.output,
            Method::ReadStreams => &self.0.streams,
            Method::UploadValue | Method::WriteValue | Method::ReadValue => {
                return self.client(&self.0.values, address).await;
            }
            _ => return self.api_and_release(address).await,
        };
        let (LongPollClient(client), release) = self.client(pool, address).await?;
        Ok((client, release))
    }

    /// Returns a client for the runner of the node at `address`.
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub async fn runner(&self, address: &str) -> Result<RunnerRpcClient, ConnectError> {
        Ok(self.client(&self.0.runner, address).await?.0)
    }

    /// Returns a client for the dispatcher of the leader at `address`.
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub async fn leader(&self, address: &str) -> Result<LeaderRpcClient, ConnectError> {
        Ok(self.client(&self.0.leader, address).await?.0)
    }

    /// Removes the connections to `address` from the pool, so that the next request opens a new connection. Requests in progress
    /// continue.
    pub fn forget(&self, address: &str) {
        self.0.api.evict(address);
        self.0.syncs.evict(address);
        self.0.waits.evict(address);
        self.0.output.evict(address);
        self.0.streams.evict(address);
        self.0.values.evict(address);
        self.0.runner.evict(address);
        self.0.leader.evict(address);
    }

    /// Removes all connections from the pool, so that the next requests open new ones, for example encrypted ones. Requests in progress
    /// continue.
    pub fn forget_all(&self) {
        self.0.api.evict_all();
        self.0.syncs.evict_all();
        self.0.waits.evict_all();
        self.0.output.evict_all();
        self.0.streams.evict_all();
        self.0.values.evict_all();
        self.0.runner.evict_all();
        self.0.leader.evict_all();
    }

    /// Closes all connections and waits until they are closed. After that, the pool opens no new connections and returns
    /// [`ConnectError::Closed`].
    pub async fn close(&self) {
        self.0.closing.cancel();
        let tasks = lock(&self.0.dialer.tasks).take();
        if let Some(mut tasks) = tasks {
            tasks.shutdown().await;
        }
        self.forget_all();
    }

    async fn client<C: Rpc>(&self, pool: &Pool<C>, address: &str) -> Result<Pooled<C>, ConnectError> {
        let within = self.0.dialer.timeout;
        tokio::select! {
            biased;
            () = self.0.closing.cancelled() => Err(ConnectError::Closed { address: address.to_owned() }),
            outcome = tokio::time::timeout(within, pool.client(&self.0.dialer, address)) => outcome
                .unwrap_or_else(|_| Err(ConnectError::Deadline { address: address.to_owned(), within })),
        }
    }
}

/// Removes the connections to a service if they have delivered nothing for 8 s since a request. Call this after a timeout.
///
/// A connection is retained if its responses are merely late. The kernel detects a broken path; this function detects a proxy
/// that accepts data without forwarding it.
pub fn evict_if_silent(peers: &Peers, service: Service, address: &str) {
    match service {
        Service::Api => {
            peers.0.api.evict_if_silent(address);
            peers.0.syncs.evict_if_silent(address);
            peers.0.waits.evict_if_silent(address);
            peers.0.output.evict_if_silent(address);
            peers.0.streams.evict_if_silent(address);
            peers.0.values.evict_if_silent(address);
        }
        Service::Runner => peers.0.runner.evict_if_silent(address),
        Service::Leader => peers.0.leader.evict_if_silent(address),
    }
}

/// Like [`Peers::api`], but uses a separate connection for the syncs of workers, so that they neither delay other calls nor wait
/// behind them.
///
/// # Errors
/// See [`ConnectError`].
pub async fn api_for_syncs(peers: &Peers, address: &str) -> Result<ApiClient, ConnectError> {
    Ok(peers.client(&peers.0.syncs, address).await?.0.0)
}

/// Like [`api_for_syncs`], for calls that wait for results.
///
/// # Errors
/// See [`ConnectError`].
pub async fn api_for_waits(peers: &Peers, address: &str) -> Result<ApiClient, ConnectError> {
    Ok(peers.client(&peers.0.waits, address).await?.0.0)
}

/// Like [`api_for_syncs`], for the output that workers send.
///
/// # Errors
/// See [`ConnectError`].
pub async fn api_for_output(peers: &Peers, address: &str) -> Result<ApiClient, ConnectError> {
    Ok(peers.api_for(Method::WriteOutput, address).await?.0)
}

/// Like [`api_for_syncs`], for calls that read streams.
///
/// # Errors
/// See [`ConnectError`].
pub async fn api_for_streams(peers: &Peers, address: &str) -> Result<ApiClient, ConnectError> {
    Ok(peers.api_for(Method::ReadStreams, address).await?.0)
}
