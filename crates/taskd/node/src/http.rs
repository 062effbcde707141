//! The node's HTTP port, and the limits on its connections.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use client::net::{Acceptor, Duplex, Origin, SharedNetwork};
use clock::LogLimiter;
use rustix::process::{Resource, getrlimit};
use tokio::time::Instant;
use web::{Slot, Slots};

use crate::config::{Config, Http};
use crate::error::StartError;

/// The maximum number of open connections. They are counted separately from RPC connections, so that neither can lock out the
/// other.
const CONNECTIONS_MAX: usize = 256;

/// The maximum number of additional connections, which serve only health checks. A client that takes all regular slots must not
/// make the node appear dead.
const CHECKS_MAX: usize = 64;

/// The pause after `accept` fails. The usual cause, a lack of file descriptors, does not clear immediately.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The minimum interval between log lines about failures of `accept`.
const LOG_PERIOD: Duration = Duration::from_secs(10);

/// Returns the host names that the node accepts regardless of its certificates: `http.names`, its ID and its advertised host.
pub(crate) fn names(config: &Config) -> Vec<String> {
    let advertised = config.node.advertise.as_deref().and_then(|address| address.rsplit_once(':'));
    let mut names = config.http.names.clone();
    names.push(config.node.id.to_string());
    names.extend(advertised.map(|(host, _)| host.to_owned()));
    names
}

/// Returns the limits of the HTTP server. Workers and waiting clients can each use a quarter of the process's
/// file descriptors, and the writers and readers of live output an eighth each.
pub(crate) fn limits() -> web::Limits {
    let limits = web::Limits::default();
    let files = getrlimit(Resource::Nofile).current.and_then(|files| usize::try_from(files).ok());
    let files = files.unwrap_or(usize::MAX);
    web::Limits {
        long_polls_max: limits.long_polls_max.min(files / 4),
        output_connections_max: limits.output_connections_max.min(files / 8),
        ..limits
    }
}

/// An HTTP connection that was accepted on the port or on the Unix socket.
pub(crate) struct HttpArrival {
    pub(crate) stream: Box<dyn Duplex>,
    pub(crate) origin: Origin,
    pub(crate) slot: Slot,
}

/// The listening port for HTTP.
pub(crate) struct HttpPort {
    acceptor: Box<dyn Acceptor>,
    slots: Slots,
    /// The connection that is waiting for a slot. Later ones wait in the kernel's backlog.
    waiting: Option<(Box<dyn Duplex>, Origin)>,
    log_limiter: LogLimiter<Instant>,
}

impl std::fmt::Debug for HttpPort {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HttpPort").field("address", &self.acceptor.local_addr()).finish_non_exhaustive()
    }
}

impl HttpPort {
    /// Listens on the configured address. `None` if there is none, or if it is optional and cannot be bound.
    pub(crate) async fn open(network: &SharedNetwork, http: &Http) -> Result<Option<Self>, StartError> {
        let address = http.address().map_err(|problem| StartError::Config(vec![problem]))?;
        let Some(address) = address else { return Ok(None) };
        match network.bind_patiently(address).await {
            Ok(acceptor) => {
                let at = acceptor.local_addr().unwrap_or(address);
                let scheme = if http.cert.is_some() { "https" } else { "http" };
                tracing::info!("serving the web UI, API, health checks and metrics at {scheme}://{at}/");
                let (slots, log_limiter) =
                    (Slots::new(CONNECTIONS_MAX, CHECKS_MAX), LogLimiter::new(LOG_PERIOD));
                Ok(Some(Self { acceptor, slots, waiting: None, log_limiter }))
            }
            Err(error) if http.optional => {
                tracing::info!(%address, %error, "HTTP disabled: cannot listen on the address; set http.listen to use a different one");
                Ok(None)
            }
            Err(source) => Err(StartError::Listen { address, source }),
        }
    }

    /// Returns the next connection.
    ///
    /// # Cancel safety
    /// Cancelling the call loses no connection.
    pub(crate) async fn accept(&mut self) -> HttpArrival {
        loop {
            if self.waiting.is_some() {
                let slot = self.slots.acquire().await;
                if let Some((stream, origin)) = self.waiting.take() {
                    return HttpArrival { stream, origin, slot };
                }
            }
            match self.acceptor.accept_with_origin().await {
                Ok((stream, _, origin)) => self.waiting = Some((stream, origin)),
                Err(error) => {
                    if let Some(suppressed) = self.log_limiter.due(Instant::now()) {
                        tracing::warn!(%error, suppressed, "failed to accept an HTTP connection; continuing");
                    }
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    pub(crate) fn address(&self) -> io::Result<SocketAddr> {
        self.acceptor.local_addr()
    }
}
