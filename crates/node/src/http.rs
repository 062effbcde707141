//! The node's HTTP port, and the limits on its connections.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use client::net::{Acceptor, Duplex, SharedNetwork, Unread};
use clock::LogLimiter;
use tokio::io::AsyncWriteExt;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::config::Http;
use crate::error::StartError;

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
                tracing::info!("serving the web UI, API, health checks and metrics at {scheme}://{at}/");
                let [places, for_checks] =
                    [CONNECTIONS_MAX, CHECKS_MAX].map(|max| Arc::new(Semaphore::new(max)));
                Ok(Some(Self { acceptor, places, for_checks, log_limiter: LogLimiter::new(LOG_PERIOD) }))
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
                        tracing::warn!(%error, suppressed, "failed to accept an HTTP connection; continuing");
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
