//! Selects the server for each connection of a session.
//!
//! All servers are queried concurrently, with staggered starts, so that a dead one delays no other. Those
//! that serve receive the connect request one at a time, because a second request would move the session
//! away from the server that accepted the first.

use std::hash::{BuildHasher as _, RandomState};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use clock::Backoff;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::{sleep, sleep_until};

use super::readiness::{INTERVAL_MAX, Observations, ObservedServer, Readiness};
use crate::Server;

/// Upper bound on the head starts that delay a server, so that all are tried within a connection timeout.
const HEAD_STARTS_MAX: u32 = 2;

/// Delays after a serving server has rejected the session, for example because it lags behind the client.
const REJECTED: Backoff = Backoff::new(Duration::from_millis(100), INTERVAL_MAX);

/// A server that a session may use.
#[derive(Debug)]
pub(crate) struct Candidate {
    /// The server's real address, for the log.
    name: Server,
    server: Arc<ObservedServer>,
    is_local: bool,
    is_tunneled: bool,
    /// Number of recent connect requests, including that of the current connection. A server that responds
    /// to `srvr` but stalls sessions thus loses its rank.
    penalty: AtomicU32,
}

impl Candidate {
    /// Creates a candidate for the server `name`, which this process reaches at `address`.
    pub(crate) fn new(name: Server, address: &Server, is_local: bool, observations: &Observations) -> Self {
        Self {
            is_tunneled: name != *address,
            name,
            server: observations.of(address),
            is_local,
            penalty: AtomicU32::new(0),
        }
    }

    /// Retries until the server responds to `request`.
    async fn connect(&self, request: &[u8], turn: &Semaphore) -> TcpStream {
        let mut backoff = REJECTED;
        loop {
            let observation = self.server.observe().await;
            let permit = match observation.readiness {
                Readiness::Serving => turn.acquire().await.ok(),
                // A proxy may report a dead server in the same way, so this request must block no other.
                Readiness::Unknown if !self.is_tunneled => {
                    drop(turn.acquire().await);
                    None
                }
                // The tunnel closes the connection if it cannot reach the server.
                Readiness::Unknown | Readiness::Unavailable => {
                    sleep_until(observation.expires).await;
                    continue;
                }
            };
            self.penalty.fetch_add(1, Relaxed);
            if let Some(stream) = self.server.send(request).await
                && stream.peek(&mut [0]).await.is_ok_and(|bytes| bytes > 0)
            {
                return stream;
            }
            drop(permit);
            self.server.invalidate().await;
            sleep(backoff.next_delay()).await;
        }
    }
}

#[derive(Debug)]
pub(crate) struct Selector {
    candidates: Vec<Candidate>,
    head_start: Duration,
}

impl Selector {
    /// Creates a selector that gives each server a `head_start` over the next in rank.
    pub(crate) fn new(candidates: Vec<Candidate>, head_start: Duration) -> Self {
        Self { candidates, head_start }
    }

    /// Returns a connection on which the response to the connect request `request` is ready to be read.
    pub(super) async fn connect(&self, request: &[u8]) -> TcpStream {
        // The random order spreads nodes without a local server over the ensemble.
        let random = RandomState::new();
        let mut ranked: Vec<&Candidate> = self.candidates.iter().collect();
        ranked.sort_unstable_by_key(|it| (it.penalty.load(Relaxed), !it.is_local, random.hash_one(&it.name)));
        let turn = &Semaphore::new(1);
        let mut attempts = FuturesUnordered::new();
        for (rank, candidate) in (0..).zip(ranked) {
            attempts.push(async move {
                sleep(self.head_start * HEAD_STARTS_MAX.min(rank)).await;
                (candidate, candidate.connect(request, turn).await)
            });
        }
        let Some((selected, stream)) = attempts.next().await else { return std::future::pending().await };
        self.clear_penalties();
        selected.penalty.store(1, Relaxed);
        tracing::info!(server = %selected.name, local = selected.is_local, "connected to a ZooKeeper server");
        stream
    }

    /// Restores the preference for the local server. A server that closes a connection, as all do in an
    /// election, is not hung.
    pub(super) fn clear_penalties(&self) {
        self.candidates.iter().for_each(|candidate| candidate.penalty.store(0, Relaxed));
    }
}

/// Returns whether `address` belongs to this machine. Sends no packet.
pub fn is_local(address: SocketAddr) -> bool {
    // Binding to the address would prove nothing, because load balancers often set `ip_nonlocal_bind`.
    let source = || {
        let any: IpAddr =
            if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect(address)?;
        socket.local_addr()
    };
    address.ip().is_loopback() || source().is_ok_and(|source| source.ip() == address.ip())
}
