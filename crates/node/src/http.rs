//! The HTTP side of the node: its port, and what the server may ask of the node for one connection.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use access::{BadToken, Caller, Opener};
use client::net::{Acceptor, Duplex, Origin, SharedNetwork, Unread};
use clock::LogLimiter;
use futures::future::BoxFuture;
use proto::api::{Api, ApiClient};
use tarpc::server::Serve;
use tokio::io::AsyncWriteExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use web::{Backend, Calls, Check, Session};

use crate::audit::{self, Recorded};
use crate::builder::StartError;
use crate::config::Http;
use crate::guard::{Bearer, Guard, Hop};
use crate::run::Servers;

/// Upper bound on open connections. They are counted apart from those of nodes, so that neither can shut out the other.
const CONNECTIONS_MAX: usize = 256;

/// Upper bound on further connections, which get only health checks: whoever takes all places must not make the node look dead.
const CHECKS_MAX: usize = 32;

/// Pause after the operating system failed to accept a connection. The usual cause, a lack of file descriptors, does not pass at
/// once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Shortest time between two log lines about that.
const LOG_PERIOD: Duration = Duration::from_secs(10);

/// Answer to connections beyond the bound.
const FULL: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nRetry-After: 1\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";

/// Service that a connection gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Offer {
    Everything,
    /// A single health check. Every other request is answered with "too many".
    Checks,
}

/// The listening port for HTTP.
pub(crate) struct HttpPort {
    acceptor: Box<dyn Acceptor>,
    places: Arc<Semaphore>,
    /// Places that are left for health checks once all others are taken.
    for_checks: Arc<Semaphore>,
    log_limiter: LogLimiter<Instant>,
}

impl std::fmt::Debug for HttpPort {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HttpPort").field("address", &self.acceptor.local_addr()).finish_non_exhaustive()
    }
}

impl HttpPort {
    /// Listens on the configured address. `None` if there is none, or if it is optional and taken.
    pub(crate) async fn open(network: &SharedNetwork, http: &Http) -> Result<Option<Self>, StartError> {
        let address = http.address().map_err(|problem| StartError::Config(vec![problem]))?;
        let Some(address) = address else { return Ok(None) };
        match network.bind_patiently(address).await {
            Ok(acceptor) => {
                let at = acceptor.local_addr().unwrap_or(address);
                let scheme = if http.cert.is_some() { "https" } else { "http" };
                tracing::info!(
                    "{scheme}://{at}/ shows the cluster; health checks, metrics and the API are there too"
                );
                let [places, for_checks] =
                    [CONNECTIONS_MAX, CHECKS_MAX].map(|max| Arc::new(Semaphore::new(max)));
                Ok(Some(Self { acceptor, places, for_checks, log_limiter: LogLimiter::new(LOG_PERIOD) }))
            }
            Err(error) if http.optional => {
                tracing::info!(%address, %error, "this node serves no HTTP, because it cannot listen there; http.listen names another address");
                Ok(None)
            }
            Err(source) => Err(StartError::Listen { address, source }),
        }
    }

    /// Returns the next connection.
    ///
    /// # Cancel safety
    /// Cancelling the call loses no connection, except one that is just being refused.
    pub(crate) async fn accept(&mut self) -> (Unread, Offer) {
        let place = |places: &Arc<Semaphore>| Arc::clone(places).try_acquire_owned().ok();
        loop {
            match self.acceptor.accept_with_origin().await {
                Ok((stream, _, origin)) => {
                    if let Some(permit) = place(&self.places) {
                        return (Unread { stream, origin, permit }, Offer::Everything);
                    }
                    if let Some(permit) = place(&self.for_checks) {
                        return (Unread { stream, origin, permit }, Offer::Checks);
                    }
                    refuse(stream).await;
                }
                Err(error) => {
                    if let Some(suppressed) = self.log_limiter.due(Instant::now()) {
                        tracing::warn!(%error, suppressed, "failed to accept an HTTP connection; going on");
                    }
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Returns the listening address.
    pub(crate) fn address(&self) -> io::Result<SocketAddr> {
        self.acceptor.local_addr()
    }
}

/// Tells a client that there are too many. The answer fits into the socket's buffer, so that this does not wait.
async fn refuse(mut stream: Box<dyn Duplex>) {
    let _ = tokio::time::timeout(ACCEPT_PAUSE, stream.write_all(FULL)).await;
}

/// The node as one HTTP connection sees it.
#[derive(Debug)]
pub(crate) struct HttpConnection {
    servers: Servers,
    opener: Opener,
    origin: Origin,
    encrypted: bool,
    /// Origin of the connection, for records.
    from: String,
    _permit: OwnedSemaphorePermit,
}

impl HttpConnection {
    pub(crate) fn new(
        servers: Servers,
        opener: Opener,
        origin: Origin,
        encrypted: bool,
        permit: OwnedSemaphorePermit,
    ) -> Self {
        let from = match origin {
            Origin::Tcp { remote, .. } => format!("http {remote}"),
            Origin::Unix { .. } => "http unix".to_owned(),
            Origin::Other => "http".to_owned(),
        };
        Self { servers, opener, origin, encrypted, from, _permit: permit }
    }
}

impl Backend for HttpConnection {
    fn check(&self, check: Check<'_>) -> Result<String, String> {
        self.servers.api.options.status.check(check)
    }

    fn metrics(&self) -> BoxFuture<'_, String> {
        Box::pin(self.servers.metrics.text())
    }

    fn is_encrypted(&self) -> bool {
        self.encrypted
    }

    fn enter(&self, token: Option<String>) -> BoxFuture<'_, Result<Session, BadToken>> {
        Box::pin(async move {
            let Servers { api, gate, encryption, .. } = &self.servers;
            let now_ms = api.options.clock.wall().0;
            let proven = token.as_ref().map(|token| gate.bearer(token, now_ms)).transpose()?.flatten();
            let (caller, hop) = match (proven, token) {
                (Some(caller), Some(secret)) => {
                    (caller, Hop::Token(Bearer { secret, clock: Arc::clone(&api.options.clock) }))
                }
                _ => {
                    let caller = gate.caller(self.opener, self.origin).await;
                    let is_known = matches!(caller, Caller::User(_)) || encryption.trusts_http_callers();
                    let hop = if is_known { Hop::of(self.origin) } else { Hop::Stranger };
                    (caller, hop)
                }
            };
            let named = audit::Caller { who: caller.to_string(), from: self.from.clone() };
            let audit = api.options.audit.clone();
            let recorded = Recorded::new(api.clone().of(&caller).serve(), audit.clone(), named.clone());
            let guard = Guard::new(recorded, gate.clone(), audit, (caller, named.clone()), false).over(hop);
            let role = guard.role();
            let permits = Arc::new(guard.clone());
            let calls = Calls::new(move |context, request| Box::pin(guard.clone().serve(context, request)));
            Ok(Session {
                who: named.who,
                role,
                node: api.options.node.to_string(),
                api: ApiClient::from(calls),
                permits,
            })
        })
    }
}
