//! TLS for browsers and other clients that have no certificate.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use certificates::{Bundle, Facts};
use rustls_pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tokio_rustls::server::TlsStream;

use crate::alert::reason;
use crate::credentials::provider;
use crate::files::{FilesError, own};

/// The TLS configuration of an HTTP server. It requests no client certificates.
#[derive(Clone)]
pub struct Site {
    acceptor: TlsAcceptor,
    own: Facts,
    /// The certificates that are sent to clients.
    chain: Vec<CertificateDer<'static>>,
    expires_ms: u64,
}

impl fmt::Debug for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Site").field(&self.own.names).finish()
    }
}

/// Compares the certificate chains and their expiry.
impl PartialEq for Site {
    fn eq(&self, other: &Self) -> bool {
        self.chain == other.chain && self.expires_ms == other.expires_ms
    }
}

impl Site {
    /// Reads the certificate, its intermediates and the private key, which may be in the same file.
    ///
    /// # Errors
    /// A file cannot be read or is incomplete, or the key does not match the certificate.
    pub fn load(cert: &Path, key: Option<&Path>) -> Result<Self, FilesError> {
        let bundle = own(cert, key)?;
        let expires_ms = bundle.path_to(&bundle.trusted).map_or(0, |path| path.expires_ms());
        let Bundle { key, chain, .. } = bundle;
        let unusable = |error| FilesError::new(cert, reason(&error));
        let own = chain.first().cloned().ok_or_else(|| FilesError::new(cert, "no certificate found"))?;
        let chain: Vec<_> = chain.into_iter().map(|certificate| certificate.der).collect();
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13, &TLS12])
            .map_err(unusable)?
            .with_no_client_auth()
            .with_single_cert(chain.clone(), key)
            .map_err(unusable)?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Self { acceptor: TlsAcceptor::from(Arc::new(config)), own, chain, expires_ms })
    }

    /// Returns the certificate's DNS names, in lower case.
    pub fn names(&self) -> &[String] {
        &self.own.names
    }

    /// Returns the time at which the certificate chain expires, in milliseconds since 1970.
    pub fn expires_ms(&self) -> u64 {
        self.expires_ms
    }

    /// Performs the server handshake. The caller must apply a timeout.
    ///
    /// # Errors
    /// The client does not use TLS, or closed the connection, as browsers do when they do not trust the certificate.
    pub async fn accept<S>(&self, stream: S) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        self.acceptor.accept(stream).await
    }
}
