//! Accepts a bounded number of connections.

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::net::{Acceptor, Duplex, Identity, Lane, SharedNetwork};
use clock::LogLimiter;
use nix::unistd::Uid;
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;

use crate::arrival::{Arrival, Caller, Door, HandshakeContext, Incoming};
use crate::handshake::Rejection;
use crate::places::{Counts, Full, Party, Places};
use crate::unix::UnixSocket;

/// The target of this module's log events, as it appears in users' log filters.
const LOG_TARGET: &str = "client::net::listener";

/// The pause after `accept` fails. The usual cause, a lack of file descriptors, does not clear immediately.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The minimum interval between log lines about rejected connections.
const LOG_PERIOD: Duration = Duration::from_secs(10);

/// The maximum number of evicted handshakes that are still sending their rejection. Tokio lets a task accept 128 connections in a
/// row before the tasks that send these messages run.
const LEAVING_MAX: usize = 512;

/// The limits of a [`Listener`]. On a Unix socket, root and the node's own user may use all of each limit, any other user a
/// quarter, and all other users together three quarters.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The maximum number of open connections. Further peers are rejected with a message.
    pub connections_max: usize,
    /// The maximum number of pending handshakes. A further connection evicts the oldest one with a message, so that silent peers
    /// cannot lock others out.
    pub handshakes_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { connections_max: 4_096, handshakes_max: 1_024 }
    }
}

/// A listening port or Unix socket that accepts connections from nodes and clients.
pub struct Listener {
    source: Source,
    identity: Identity,
    limits: Limits,
    own_user: u32,
    places: Arc<Mutex<Places>>,
    handshakes: JoinSet<Result<Arrival, (Caller, Rejection)>>,
    lane: Lane,
    /// Whether HTTP connections are accepted.
    http: bool,
    door: Option<Door>,
    /// The handshakes that may still be pending, oldest first.
    begun: VecDeque<Handshake>,
    /// The evicted handshakes that are being closed.
    leaving: VecDeque<AbortHandle>,
    log_limiter: RejectionLog,
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Listener").field("identity", &self.identity).finish_non_exhaustive()
    }
}

/// Port or socket of a [`Listener`].
enum Source {
    Port(Box<dyn Acceptor>),
    Unix(UnixSocket),
}

/// A handshake that may still be pending.
struct Handshake {
    party: Party,
    task: AbortHandle,
    /// Aborts the handshake, and sends the message to the peer.
    leave: oneshot::Sender<String>,
}

impl Listener {
    /// Listens on `address`. With port 0 the system picks a port.
    ///
    /// # Errors
    /// The address is in use, not local, or not permitted.
    pub async fn bind(
        network: &SharedNetwork,
        address: SocketAddr,
        identity: Identity,
        limits: Limits,
    ) -> io::Result<Self> {
        Ok(Self::on(Source::Port(network.bind(address).await?), identity, limits))
    }

    /// Listens on a Unix socket at `path`, to which every local user may connect. Creates its directory if necessary, and
    /// replaces a stale socket file. Dropping the listener removes the socket.
    ///
    /// # Errors
    /// Another process is listening at `path`, the path exists and is not a socket, or permission is denied.
    pub async fn bind_unix(path: &Path, identity: Identity, limits: Limits) -> io::Result<Self> {
        Ok(Self::on(Source::Unix(UnixSocket::bind(path).await?), identity, limits))
    }

    fn on(source: Source, identity: Identity, limits: Limits) -> Self {
        Self {
            source,
            identity,
            limits,
            own_user: Uid::effective().as_raw(),
            places: Arc::new(Mutex::new(Places::new(limits.connections_max))),
            handshakes: JoinSet::new(),
            lane: Lane::default(),
            http: false,
            door: None,
            begun: VecDeque::new(),
            leaving: VecDeque::new(),
            log_limiter: RejectionLog::new(),
        }
    }

    /// Returns the listening address.
    ///
    /// # Errors
    /// The operating system returns an error, or this is a Unix socket, which has no such address.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.source {
            Source::Port(acceptor) => acceptor.local_addr(),
            Source::Unix(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    /// Accepts HTTP on the same port or socket: [`next`](Self::next) returns such connections too.
    #[must_use]
    pub fn with_http(self) -> Self {
        Self { http: true, ..self }
    }

    /// Also accepts TLS connections on the same port, and applies the admission check of `door` to every peer.
    #[must_use]
    pub fn behind(self, door: Door) -> Self {
        Self { door: Some(door), ..self }
    }

    /// Returns the next connection that has completed the handshake. Other connections are logged and closed.
    ///
    /// # Cancel safety
    /// Cancelling the call loses no connection. Dropping the listener closes the connections with a pending handshake.
    pub async fn accept(&mut self) -> Incoming {
        loop {
            if let Arrival::Rpc(incoming) = self.next().await {
                return *incoming;
            }
        }
    }

    /// Returns the next connection that has completed the handshake or, after [`with_http`](Self::with_http), uses HTTP. Other
    /// connections are logged and closed.
    ///
    /// # Cancel safety
    /// See [`accept`](Self::accept).
    pub async fn next(&mut self) -> Arrival {
        loop {
            tokio::select! {
                Some(done) = self.handshakes.join_next() => match done {
                    Ok(Ok(arrival)) => return arrival,
                    Ok(Err((from, turned))) => self.log_limiter.turned(from, &turned),
                    Err(error) if error.is_cancelled() => self.log_limiter.log(|more| {
                        tracing::warn!(target: LOG_TARGET, more, "aborted a pending handshake to make room for new connections");
                    }),
                    Err(error) => tracing::error!(target: LOG_TARGET, %error, "handshake task failed"),
                },
                accepted = self.source.accept() => {
                    match accepted {
                        Ok((stream, caller)) => self.begin(stream, caller),
                        Err(error) => {
                            self.log_limiter.log(|more| {
                                tracing::warn!(target: LOG_TARGET, %error, more, "cannot accept a connection; continuing");
                            });
                            tokio::time::sleep(ACCEPT_PAUSE).await;
                        }
                    }
                }
            }
        }
    }

    fn begin(&mut self, stream: Box<dyn Duplex>, caller: Caller) {
        let party = Party::of(caller.origin, self.own_user);
        let made_place = self.make_room(party);
        let (leave, evicted) = oneshot::channel();
        let hall = HandshakeContext {
            identity: self.identity.clone(),
            places: Arc::clone(&self.places),
            http: self.http,
            door: self.door.clone(),
        };
        let task = self.handshakes.spawn(self.lane.run(async move {
            hall.receive(stream, caller, party, evicted).await.map_err(|turned| (caller, turned))
        }));
        let handshake = Handshake { party, task, leave };
        match made_place {
            Ok(()) => self.begun.push_back(handshake),
            Err(full) => self.end(handshake, full),
        }
    }

    /// Evicts a handshake if one more from `party` would exceed a limit. Fails if `party` may not evict any.
    fn make_room(&mut self, party: Party) -> Result<(), Full> {
        self.begun.retain(|handshake| !handshake.task.is_finished());
        let mut taken = Counts::new();
        for handshake in &self.begun {
            *taken.entry(handshake.party).or_default() += 1;
        }
        let Err(full) = Full::check(self.limits.handshakes_max.max(1), &taken, party) else { return Ok(()) };
        let yielding = full.yielding(&taken, party);
        let oldest = self.begun.iter().position(|handshake| Some(handshake.party) == yielding);
        let oldest = oldest.and_then(|oldest| self.begun.remove(oldest)).ok_or(full)?;
        self.end(oldest, full);
        Ok(())
    }

    /// Rejects a pending handshake with a message, unless its hello has just arrived.
    fn end(&mut self, handshake: Handshake, full: Full) {
        // Sending fails if the handshake has already finished.
        let _ = handshake.leave.send(full.begun());
        self.leaving.retain(|task| !task.is_finished());
        // Sending the message is normally instant, but blocks if the peer does not read.
        if self.leaving.len() >= LEAVING_MAX
            && let Some(stuck) = self.leaving.pop_front()
        {
            stuck.abort();
        }
        self.leaving.push_back(handshake.task);
    }
}

impl Source {
    /// # Cancel safety
    /// Cancelling the call loses no connection.
    async fn accept(&mut self) -> io::Result<(Box<dyn Duplex>, Caller)> {
        match self {
            Self::Port(acceptor) => {
                let (stream, address, origin) = acceptor.accept_with_origin().await?;
                Ok((stream, Caller { address: Some(address), origin }))
            }
            Self::Unix(socket) => {
                let (stream, origin) = socket.accept().await?;
                Ok((stream, Caller { address: None, origin }))
            }
        }
    }
}

/// Limits the rate of log lines about rejected connections, because any host on the network can cause them.
#[derive(Debug)]
struct RejectionLog(LogLimiter<Instant>);

impl RejectionLog {
    fn new() -> Self {
        Self(LogLimiter::new(LOG_PERIOD))
    }

    fn turned(&mut self, from: Caller, turned: &Rejection) {
        match turned {
            Rejection::Silent => {
                tracing::debug!(target: LOG_TARGET, %from, "the client closed the connection without sending data");
            }
            Rejection::NotTaskd(what) => self.log(|more| {
                tracing::warn!(target: LOG_TARGET, %from, more, "closed a connection that does not use the taskd protocol: {what}");
            }),
            Rejection::Http => self.log(|more| {
                tracing::warn!(target: LOG_TARGET, %from, more, "closed an HTTP connection to the RPC port: HTTP is served on http.listen");
            }),
            Rejection::Tls => self.log(|more| {
                tracing::warn!(target: LOG_TARGET, %from, more, "closed a TLS connection: this node has no certificate (tls.cert)");
            }),
            Rejection::Refused(reason) => self.log(|more| {
                tracing::warn!(target: LOG_TARGET, %from, more, "rejected a connection: {reason}");
            }),
        }
    }

    /// Calls `line` to write a log line, unless the last one is less than [`LOG_PERIOD`] old. `line` receives the number of lines
    /// suppressed since then.
    fn log(&mut self, line: impl FnOnce(u64)) {
        if let Some(suppressed) = self.0.due(Instant::now()) {
            line(suppressed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn strangers_cannot_fill_the_log() {
        let mut log_limiter = RejectionLog::new();
        let mut lines = Vec::new();
        for _ in 0..5 {
            log_limiter.log(|more| lines.push(more));
        }
        tokio::time::advance(LOG_PERIOD).await;
        log_limiter.log(|more| lines.push(more));
        assert_eq!(lines, [0, 4], "one line, then one that counts the four in between");
    }
}
