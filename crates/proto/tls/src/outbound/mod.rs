//! Opens the TCP and TLS connections of `notify` and `archive`. The archive pools them, and each notification uses a new one.

mod trust;
mod verifier;

use std::fmt::Debug;
use std::io;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
pub use trust::{HandshakeError, Trust};

/// The timeout of name resolution. It lets the resolver fall back to a second server, which it does after 5 s.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(12);
/// The timeout for each address of a host.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time after which the next address is tried concurrently (RFC 8305).
const ATTEMPT_DELAY: Duration = Duration::from_millis(300);

/// A connection with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {}

impl<S: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin> Stream for S {}

/// The step of [`connect`] that failed, and the cause. Neither names the host, which can be part of a secret URL.
#[derive(Debug, thiserror::Error)]
#[error("cannot {0}")]
pub struct Error(&'static str, #[source] io::Error);

/// Connects to the first address of `host` that responds.
pub async fn connect(host: &str, port: u16) -> Result<TcpStream, Error> {
    let resolved = async { timeout(RESOLVE_TIMEOUT, lookup_host((host, port))).await? }.await;
    let mut addresses = resolved.map_err(|error| Error("resolve the host name", error))?;
    let (mut attempts, mut failure) = (FuturesUnordered::new(), io::Error::other("the host has no address"));
    loop {
        attempts.extend(addresses.next().map(|address| async move {
            let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
            stream.set_nodelay(true).map(|()| stream)
        }));
        match timeout(ATTEMPT_DELAY, attempts.next()).await {
            Ok(Some(Ok(stream))) => return Ok(stream),
            Ok(Some(Err(error))) => failure = error,
            Ok(None) => return Err(Error("connect", failure)),
            Err(_) => {}
        }
    }
}
