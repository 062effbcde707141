//! Opens TCP and TLS connections. Errors do not name the host, which can be part of a secret URL.

use std::io;
use std::net::SocketAddr;
use std::path::Path;

use lettre::transport::smtp::client::AsyncTokioStream;
use tls::outbound::{self, Stream, Trust};
use tokio::io::AsyncReadExt as _;

use super::{blocking, secrets};
use crate::url::Url;

/// The maximum number of bytes that are read from a connection. It bounds the buffers of the HTTP and SMTP clients.
const READ_BYTES_MAX: u64 = 256 * 1024;
/// The maximum size of a CA file, in bytes. A distribution's whole bundle has about 200 KiB.
const CA_BYTES_MAX: usize = 1024 * 1024;

/// A stream that lettre accepts.
pub(super) trait Connection: Stream {}

impl<S: Stream> Connection for S {}

impl AsyncTokioStream for Box<dyn Connection> {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// Connects to the host of a URL, with TLS if its scheme requires it. Also returns the local address.
pub(super) async fn open(url: &Url, ca: Option<&Path>) -> Result<(Box<dyn Connection>, SocketAddr), String> {
    let tcp = outbound::connect(&url.host, url.port).await.map_err(|error| text::with_causes(&error))?;
    let local = tcp.local_addr().map_err(|error| format!("cannot connect: {error}"))?;
    let mut stream: Box<dyn Stream> = Box::new(tcp);
    if url.tls {
        stream = encrypt(url, ca, stream).await?;
    }
    let (reader, writer) = tokio::io::split(stream);
    Ok((Box::new(tokio::io::join(reader.take(READ_BYTES_MAX), writer)), local))
}

/// Performs the TLS handshake with the host of a URL.
pub(super) async fn encrypt(
    url: &Url,
    ca: Option<&Path>,
    stream: Box<dyn Stream>,
) -> Result<Box<dyn Stream>, String> {
    trust(ca).await?.encrypt(&url.host, stream).await.map_err(|error| error.to_string())
}

/// Returns the certificates of the `ca` file, or else of the system. They are read each time, so changes need no restart.
pub(super) async fn trust(ca: Option<&Path>) -> Result<Trust, String> {
    let Some(path) = ca.map(Path::to_owned) else {
        let missing = "the leader has no root certificates: install ca-certificates, or set ca";
        return blocking(move || Trust::new("ca", None).ok_or_else(|| missing.to_owned())).await;
    };
    blocking(move || {
        let pem = secrets::read_file(&path, CA_BYTES_MAX)
            .map_err(|error| format!("cannot read {} on the leader: {error}", path.display()))?;
        Trust::new("ca", Some(&pem)).ok_or_else(|| format!("{} contains no PEM certificate", path.display()))
    })
    .await
}
