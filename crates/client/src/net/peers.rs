//! Connection pool: one client per address and service, connected on first use, reconnected after a failure, and closed when
//! idle.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use proto::api::ApiClient;
use proto::leader::LeaderRpcClient;
use proto::runner::RunnerRpcClient;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::connect::LongPollClient;
use super::{ConnectError, Connection, Identity, Rpc, SharedNetwork, connect};

/// Number of addresses that are remembered for each service. If there are more, addresses without a connection are forgotten.
const ADDRESSES_MAX: usize = 4_096;

/// Time without use after which a connection is closed. Otherwise, running `cluster status` once on every node would leave all
/// nodes connected to each other. Connections that a node needs all the time are used every second.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(10);

/// Pool of connections to other nodes. Clones share the connections, and [`close`](Self::close) closes all of them.
#[derive(Clone, Debug)]
pub struct Peers(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    network: SharedNetwork,
    identity: Identity,
    connect_deadline: Duration,
    api: Pool<ApiClient>,
    syncs: Pool<LongPollClient>,
    waits: Pool<LongPollClient>,
    runner: Pool<RunnerRpcClient>,
    leader: Pool<LeaderRpcClient>,
    /// Background tasks that drive the connections. `None` after the pool was closed.
    tasks: Mutex<Option<JoinSet<()>>>,
    closing: CancellationToken,
}

#[derive(Debug)]
#[derive_where::derive_where(Default)]
struct Pool<C>(Mutex<BTreeMap<String, Slot<C>>>);

/// Place for the client of one address. Its lock makes concurrent callers wait for the same attempt to connect.
type Slot<C> = Arc<tokio::sync::Mutex<Option<Cached<C>>>>;

#[derive(Debug)]
struct Cached<C> {
    client: C,
    /// The release of taskd that the other node runs.
    release: Arc<str>,
    /// Cancelled when the connection has ended.
    ended: CancellationToken,
    /// Time at which the client was last used.
    used: Instant,
}

impl Peers {
    /// Creates an empty pool. Getting a client takes at most `connect_deadline`, even if another caller is already connecting to
    /// the same address.
    pub fn new(network: SharedNetwork, identity: Identity, connect_deadline: Duration) -> Self {
        Self(Arc::new(Inner {
            network,
            identity,
            connect_deadline,
            api: Pool::default(),
            syncs: Pool::default(),
            waits: Pool::default(),
            runner: Pool::default(),
            leader: Pool::default(),
            tasks: Mutex::new(Some(JoinSet::new())),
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
    /// go on.
    pub fn forget(&self, address: &str) {
        lock(&self.0.api.0).remove(address);
        lock(&self.0.syncs.0).remove(address);
        lock(&self.0.waits.0).remove(address);
        lock(&self.0.runner.0).remove(address);
        lock(&self.0.leader.0).remove(address);
    }

    /// Removes all connections from the pool, so that the next requests open new ones, for example encrypted ones. Requests in progress
    /// go on.
    pub fn forget_all(&self) {
        lock(&self.0.api.0).clear();
        lock(&self.0.syncs.0).clear();
        lock(&self.0.waits.0).clear();
        lock(&self.0.runner.0).clear();
        lock(&self.0.leader.0).clear();
    }

    /// Closes all connections and waits until they are closed. After that, the pool opens no new connections and returns
    /// [`ConnectError::Closed`].
    pub async fn close(&self) {
        self.0.closing.cancel();
        let tasks = lock(&self.0.tasks).take();
        if let Some(mut tasks) = tasks {
            tasks.shutdown().await;
        }
        self.forget_all();
    }

    async fn client<C: Rpc>(&self, pool: &Pool<C>, address: &str) -> Result<(C, Arc<str>), ConnectError> {
        let within = self.0.connect_deadline;
        let closed = || ConnectError::Closed { address: address.to_owned() };
        let attempt = async {
            let slot = pool.slot(address);
            let mut cached = slot.lock().await;
            if let Some(Cached { client, release, ended, used }) = cached.as_mut()
                && !ended.is_cancelled()
            {
                *used = Instant::now();
                return Ok((client.clone(), Arc::clone(release)));
            }
            *cached = None;
            let Connection { client, dispatch, peer }: Connection<C> =
                connect(&self.0.network, address, &self.0.identity, within).await?;
            tracing::debug!(address, service = ?C::SERVICE, node = ?peer.node, "connected");
            let ended = CancellationToken::new();
            let guard = ended.clone().drop_guard();
            let idle = let_go_when_idle(Arc::downgrade(&slot));
            let spawned = self.spawn(async move {
                let mut dispatch = dispatch;
                tokio::select! {
                    () = &mut dispatch => {}
                    // Calls in flight hold clones of the client; the connection ends with the last of them.
                    () = idle => dispatch.await,
                }
                drop(guard);
            });
            if !spawned {
                return Err(closed());
            }
            let release: Arc<str> = peer.version.into();
            *cached = Some(Cached {
                client: client.clone(),
                release: Arc::clone(&release),
                ended,
                used: Instant::now(),
            });
            Ok((client, release))
        };
        tokio::select! {
            () = self.0.closing.cancelled() => Err(closed()),
            outcome = tokio::time::timeout(within, attempt) => outcome
                .unwrap_or_else(|_| Err(ConnectError::Deadline { address: address.to_owned(), within })),
        }
    }

    /// Starts a background task that drives a connection. Returns false if the pool is closed.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> bool {
        let mut tasks = lock(&self.0.tasks);
        let Some(tasks) = tasks.as_mut() else { return false };
        // Joins ended tasks, so that they do not pile up over years of reconnecting.
        while tasks.try_join_next().is_some() {}
        tasks.spawn(task);
        true
    }
}

/// Waits until a connection has not been used for [`IDLE_MAX`], then closes it. Returns early if the pool has forgotten the
/// address.
async fn let_go_when_idle<C>(slot: Weak<tokio::sync::Mutex<Option<Cached<C>>>>) {
    let mut look = Instant::now() + IDLE_MAX;
    loop {
        tokio::time::sleep_until(look).await;
        let Some(slot) = slot.upgrade() else { return };
        let mut cached = slot.lock().await;
        match cached.as_ref().map(|cached| cached.used + IDLE_MAX) {
            Some(until) if until > Instant::now() => look = until,
            _ => {
                *cached = None;
                return;
            }
        }
    }
}

impl<C: Rpc> Pool<C> {
    fn slot(&self, address: &str) -> Slot<C> {
        let mut slots = lock(&self.0);
        if slots.len() >= ADDRESSES_MAX && !slots.contains_key(address) {
            slots.retain(|_, slot| {
                slot.try_lock()
                    .map_or(true, |cached| cached.as_ref().is_some_and(|cached| !cached.ended.is_cancelled()))
            });
        }
        Arc::clone(slots.entry(address.to_owned()).or_default())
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

/// Locks `mutex`, even if a thread has panicked while it held the lock. The data is consistent at every step.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
