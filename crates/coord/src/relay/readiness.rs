//! Queries whether a server accepts sessions, with ZooKeeper's `srvr` command.
//!
//! The sessions of a node share the results, because each query costs the server a TLS handshake while it is
//! busy with an election.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use lifecycle::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::Server;

/// Interval between queries at the start of an outage. A lease loses up to this much time after an election.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Interval between queries in a long outage, and lifetime of a positive result. Shorter than the client's
/// connection timeout, so that the result has expired when the client leaves a dead server.
pub(super) const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Upper bound on a response to `srvr`.
const RESPONSE_BYTES_MAX: u64 = 4 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Readiness {
    /// The server responded, and did not report a missing quorum.
    Serving,
    /// The server has no quorum, or the connection failed.
    Unavailable,
    /// The connection closed without a response, as it would at a proxy that forwards only sessions.
    Unknown,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Observation {
    pub(super) readiness: Readiness,
    pub(super) expires: Instant,
    lifetime: Duration,
}

impl Observation {
    pub(super) fn new(readiness: Readiness, previous: Option<Self>, now: Instant) -> Self {
        let outage =
            previous.filter(|it| it.readiness != Readiness::Serving && now < it.expires + INTERVAL_MAX);
        let lifetime = match (readiness, outage) {
            (Readiness::Serving, _) => INTERVAL_MAX,
            (_, Some(previous)) => (previous.lifetime * 17 / 16).min(INTERVAL_MAX),
            (_, None) => INTERVAL_MIN,
        };
        Self { readiness, expires: now + lifetime, lifetime }
    }
}

/// The servers that the sessions of a node use.
#[derive(Debug, Default)]
pub(crate) struct Observations(Mutex<BTreeMap<Server, Weak<ObservedServer>>>);

impl Observations {
    pub(super) fn of(&self, address: &Server) -> Arc<ObservedServer> {
        let mut servers = self.0.lock();
        servers.retain(|_, server| server.strong_count() > 0);
        if let Some(server) = servers.get(address).and_then(Weak::upgrade) {
            return server;
        }
        let server = Arc::new(ObservedServer { address: address.clone(), latest: Default::default() });
        servers.insert(address.clone(), Arc::downgrade(&server));
        server
    }
}

#[derive(Debug)]
pub(super) struct ObservedServer {
    address: Server,
    /// Locked during a query, so that other sessions wait for its result.
    latest: tokio::sync::Mutex<Option<Observation>>,
}

impl ObservedServer {
    /// Returns a recent result. Does not return while the server is dead or hung.
    pub(super) async fn observe(&self) -> Observation {
        let mut latest = self.latest.lock().await;
        if let Some(recent) = latest.filter(|it| Instant::now() < it.expires) {
            return recent;
        }
        let observation = Observation::new(self.query().await, *latest, Instant::now());
        *latest.insert(observation)
    }

    /// Discards a positive result, after the server has rejected a session.
    pub(super) async fn invalidate(&self) {
        self.latest.lock().await.take_if(|it| it.readiness == Readiness::Serving);
    }

    /// Sends `request` on a new connection.
    pub(super) async fn send(&self, request: &[u8]) -> Option<TcpStream> {
        let mut stream = TcpStream::connect((self.address.host.as_str(), self.address.port)).await.ok()?;
        stream.set_nodelay(true).ok()?;
        stream.write_all(request).await.ok()?;
        Some(stream)
    }

    async fn query(&self) -> Readiness {
        let Some(stream) = self.send(b"srvr").await else { return Readiness::Unavailable };
        let mut response = Vec::new();
        // A reset may follow a complete response.
        let _ = stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response).await;
        if response.is_empty() {
            Readiness::Unknown
        } else if String::from_utf8_lossy(&response).contains("not currently serving") {
            Readiness::Unavailable
        } else {
            Readiness::Serving
        }
    }
}
