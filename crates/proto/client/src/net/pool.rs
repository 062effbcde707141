//! The connections of one service, at most one per address.
//!
//! ```text
//!  first use ──▶ backoff ──▶ connecting ──▶ connected ──▶ failed, idle, silent or removed ──▶ next use
//! ```
//!
//! **Invariant:** a caller's timeout aborts neither a handshake nor a connection, so a slow peer causes no additional work.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use clock::{Backoff, Jitter};
use futures::TryFutureExt;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::connect::{connect_over, duplicate};
use super::traffic::Traffic;
use super::wire::SLOW_PEER_MAX;
use super::{ConnectError, Connection, Identity, Lane, Rpc, SharedNetwork};

/// The number of addresses above which those without a connection are removed.
const ADDRESSES_MAX: usize = 4_096;

/// The time between the starts of two attempts to connect to an address. The limit is below the callers' timeouts, so that they
/// wait for a new attempt instead of receiving the error of an old one.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));

/// The time without an attempt after which the backoff is reset.
const BACKOFF_RESET: Duration = Duration::from_secs(1);

/// Opens connections, and owns the tasks that drive them.
#[derive(Debug)]
pub(super) struct Dialer {
    pub(super) network: SharedNetwork,
    pub(super) identity: Identity,
    /// The time for which a caller waits for a connection.
    pub(super) timeout: Duration,
    pub(super) handshakes: Lane,
    /// `None` after the pools were closed.
    pub(super) tasks: Mutex<Option<JoinSet<()>>>,
}

/// A client, and the release of the node at the other end.
pub(super) type Pooled<C> = (C, Arc<str>);

/// The result of an attempt to connect. `None` while it is in progress, and after the connection has left the pool.
type Outcome<C> = Option<Result<Pooled<C>, ConnectError>>;

#[derive(Debug)]
pub(super) struct Pool<C> {
    idle_max: Duration,
    entries: Mutex<BTreeMap<String, Entry<C>>>,
}

/// The latest attempt to connect to an address.
#[derive(Debug)]
struct Entry<C> {
    /// Closed when the attempt has failed or its connection has left the pool.
    outcome: watch::Receiver<Outcome<C>>,
    traffic: Traffic,
    started_at: Instant,
    backoff: Backoff,
}

impl<C> Entry<C> {
    fn is_open(&self) -> bool {
        self.outcome.has_changed().is_ok()
    }
}

impl<C: Rpc> Pool<C> {
    /// Creates a pool that closes connections after they were unused for `idle_max`.
    pub(super) fn new(idle_max: Duration) -> Self {
        Self { idle_max, entries: Mutex::default() }
    }

    /// Returns the client for `address`, and connects if necessary. Concurrent callers share one attempt.
    ///
    /// # Cancel safety
    /// The attempt continues, and a later call uses its connection.
    pub(super) async fn client(&self, dialer: &Dialer, address: &str) -> Result<Pooled<C>, ConnectError> {
        loop {
            let closed = || ConnectError::Closed { address: address.to_owned() };
            let mut outcome = self.subscribe(dialer, address).ok_or_else(closed)?;
            if let Ok(Some(result)) = outcome.wait_for(Option::is_some).await.as_deref() {
                return result.as_ref().cloned().map_err(duplicate);
            }
        }
    }

    pub(super) fn evict(&self, address: &str) {
        lock(&self.entries).remove(address);
    }

    pub(super) fn evict_all(&self) {
        lock(&self.entries).clear();
    }

    /// Removes the connection to `address` if nothing has arrived for [`SLOW_PEER_MAX`] since a request was sent.
    pub(super) fn evict_if_silent(&self, address: &str) {
        let mut entries = lock(&self.entries);
        if entries.get(address).is_some_and(|entry| entry.traffic.silence() >= SLOW_PEER_MAX) {
            entries.remove(address);
        }
    }

    /// Returns the outcome of the current attempt, or starts another one. Returns `None` if the pool is closed.
    fn subscribe(&self, dialer: &Dialer, address: &str) -> Option<watch::Receiver<Outcome<C>>> {
        let mut entries = lock(&self.entries);
        let now = Instant::now();
        let (started_at, backoff) = match entries.get(address) {
            Some(entry) if entry.is_open() => {
                entry.traffic.mark_used();
                return Some(entry.outcome.clone());
            }
            Some(entry) if now < entry.started_at + BACKOFF_RESET => {
                let mut backoff = entry.backoff;
                (now.max(entry.started_at + backoff.next_delay()), backoff)
            }
            _ => (now, BACKOFF.jittered(Jitter::random())),
        };
        let (sender, outcome) = watch::channel(None);
        let traffic = Traffic::new();
        let stream = {
            let (network, address, traffic) = (dialer.network.clone(), address.to_owned(), traffic.clone());
            async move { network.connect(&address).map_ok(|stream| traffic.observe(stream)).await }
        };
        let (target, identity) = (address.to_owned(), dialer.identity.clone());
        let within = dialer.timeout.max(SLOW_PEER_MAX);
        let connecting = dialer.handshakes.run(async move {
            if started_at > now {
                sleep_until(started_at).await;
            }
            connect_over(stream, &target, &identity, within).await
        });

        let mut tasks = lock(&dialer.tasks);
        let tasks = tasks.as_mut()?;
        // Finished tasks would otherwise accumulate.
        while tasks.try_join_next().is_some() {}
        tasks.spawn(lifecycle::boxed(drive(connecting, sender, traffic.clone(), self.idle_max)));
        if entries.len() >= ADDRESSES_MAX {
            entries.retain(|_, entry| entry.is_open());
        }
        entries.insert(address.to_owned(), Entry { outcome: outcome.clone(), traffic, started_at, backoff });
        Some(outcome)
    }
}

/// Connects, publishes the outcome, and drives the connection until it closes.
async fn drive<C: Rpc>(
    connecting: impl Future<Output = Result<Connection<C>, ConnectError>>,
    outcome: watch::Sender<Outcome<C>>,
    traffic: Traffic,
    idle_max: Duration,
) {
    let connected = tokio::select! {
        connected = connecting => connected,
        () = outcome.closed() => return,
    };
    let Connection { client, mut dispatch, peer } = match connected {
        Ok(connection) => connection,
        Err(error) => return drop(outcome.send_replace(Some(Err(error)))),
    };
    tracing::debug!(service = ?C::SERVICE, node = ?peer.node, "connected");
    outcome.send_replace(Some(Ok((client, peer.version.into()))));
    let idle = async {
        while traffic.used_at().elapsed() < idle_max {
            sleep_until(traffic.used_at() + idle_max).await;
        }
    };
    let has_ended = tokio::select! {
        () = &mut dispatch => true,
        () = idle => false,
        () = outcome.closed() => false,
    };
    outcome.send_replace(None);
    drop(outcome);
    if !has_ended {
        // Calls in progress hold clones of the client. The connection closes when the last one is dropped.
        dispatch.await;
    }
}

/// Locks `mutex`, even if a thread has panicked while it held the lock. The data is consistent at every step.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
