//! Encryption for browsers and other clients that have no certificate of their own.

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

/// Certificate of an HTTP server, ready for connections. Clients are asked for none.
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

/// Equal if the certificates are.
impl PartialEq for Site {
    fn eq(&self, other: &Self) -> bool {
        self.chain == other.chain && self.expires_ms == other.expires_ms
    }
}

impl Site {
    /// Reads the certificate, those between it and the CA, and the private key, which may be in the same file.
    ///
    /// # Errors
    /// A file cannot be read, lacks a part, or the parts do not belong together.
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

    /// Encrypts a connection that a client has opened. Has no timeout of its own.
    ///
    /// # Errors
    /// The client speaks no TLS, or has ended the connection: browsers do that with a certificate that they do not trust.
    pub async fn accept<S>(&self, stream: S) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        self.acceptor.accept(stream).await
    }
}
