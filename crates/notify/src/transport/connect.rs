//! Opens TCP and TLS connections. Errors do not name the host, which can be part of a secret URL.

use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use lettre::transport::smtp::client::AsyncTokioStream;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf, Take};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{self, CertificateError, ClientConfig, RootCertStore};

use super::{blocking, secrets};
use crate::url::Url;

/// The timeout of name resolution. It lets the resolver fall back to a second server, which it does after 5 s.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(12);
/// The timeout for each address of a host, so that an unreachable one leaves time for the next.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// The maximum number of bytes that are read from a connection. It bounds the buffers of the HTTP and SMTP clients.
const READ_BYTES_MAX: u64 = 256 * 1024;
/// The maximum size of a CA file, in bytes. A distribution's whole bundle has about 200 KiB.
const CA_BYTES_MAX: usize = 1024 * 1024;

trait Stream: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {}

impl<S: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin> Stream for S {}

/// A connection whose input ends after [`READ_BYTES_MAX`] bytes.
#[derive(Debug)]
pub(super) struct Connection {
    stream: Take<Box<dyn Stream>>,
    pub(super) local: SocketAddr,
    remote: SocketAddr,
}

/// Connects to the host of a URL, with TLS if its scheme requires it.
pub(super) async fn open(url: &Url, ca: Option<&Path>) -> Result<Connection, String> {
    let (tcp, remote) = tcp(url).await?;
    let local = tcp.local_addr().map_err(|error| format!("cannot connect: {error}"))?;
    let stream: Box<dyn Stream> = if url.tls {
        let name = ServerName::try_from(url.host.clone()).map_err(|_| "invalid host name".to_owned())?;
        let connector = connector(roots(ca).await?)?;
        Box::new(connector.connect(name, tcp).await.map_err(|error| handshake_error(&error))?)
    } else {
        Box::new(tcp)
    };
    Ok(Connection { stream: stream.take(READ_BYTES_MAX), local, remote })
}

async fn tcp(url: &Url) -> Result<(TcpStream, SocketAddr), String> {
    let timed_out = || io::Error::from(io::ErrorKind::TimedOut);
    let resolved = timeout(RESOLVE_TIMEOUT, lookup_host((url.host.as_str(), url.port))).await;
    let resolved = resolved.unwrap_or_else(|_| Err(timed_out()));
    let addresses: Vec<_> =
        resolved.map_err(|error| format!("cannot resolve the host name: {error}"))?.collect();
    let mut failure = io::Error::other("the host has no address");
    for address in addresses {
        match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => return Ok((stream, address)),
            Ok(Err(error)) => failure = error,
            Err(_) => failure = timed_out(),
        }
    }
    Err(format!("cannot connect: {failure}"))
}

/// Returns the usable certificates of the `ca` file, or else of the system. They are read each time, so changes need no restart.
pub(super) async fn roots(ca: Option<&Path>) -> Result<Vec<CertificateDer<'static>>, String> {
    let ca = ca.map(Path::to_owned);
    blocking(move || {
        let mut roots = match &ca {
            Some(path) => {
                let pem = secrets::read_file(path, CA_BYTES_MAX)
                    .map_err(|error| format!("cannot read {} on the leader: {error}", path.display()))?;
                CertificateDer::pem_slice_iter(&pem).map_while(Result::ok).collect()
            }
            None => rustls_native_certs::load_native_certs().certs,
        };
        roots.retain(|root| RootCertStore::empty().add(root.clone()).is_ok());
        match ca {
            _ if !roots.is_empty() => Ok(roots),
            Some(path) => Err(format!("{} contains no PEM certificate", path.display())),
            None => Err("the leader has no root certificates: install ca-certificates, or set ca".to_owned()),
        }
    })
    .await
}

#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but it is the only provider in the build"
)]
fn connector(roots: Vec<CertificateDer<'static>>) -> Result<TlsConnector, String> {
    let mut store = RootCertStore::empty();
    store.add_parsable_certificates(roots);
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
    Ok(TlsConnector::from(Arc::new(builder.with_root_certificates(store).with_no_client_auth())))
}

fn handshake_error(error: &io::Error) -> String {
    let why = match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. })) => {
            "the certificate is not valid for the host name".to_owned()
        }
        Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            "the certificate has an unknown issuer; set ca to the issuer's certificate".to_owned()
        }
        _ => error.to_string(),
    };
    format!("TLS handshake failed: {why}")
}

impl AsyncTokioStream for Connection {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.remote)
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(self.stream.get_mut()).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(self.stream.get_mut()).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(self.stream.get_mut()).poll_shutdown(cx)
    }
}
