//! TLS with the certificates of a file or of the system.

use std::io;
use std::sync::Arc;

use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::ServerCertVerifier as _;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{self, CertificateError, ClientConfig, RootCertStore};

use super::Stream;
use super::verifier::Verifier;
use crate::credentials::provider;

/// The reason why a server is not trusted, or the handshake with it failed. It does not name the host.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The host is neither a DNS name nor an IP address.
    #[error("invalid host name")]
    InvalidHost,
    /// The server's certificate chain is empty.
    #[error("the server presented no certificate")]
    NoCertificate,
    /// The certificate was issued for other hosts.
    #[error(
        "TLS handshake failed: the certificate is not valid for the host name, which its subjectAltName must list"
    )]
    WrongName,
    /// No trusted certificate has signed the server's.
    #[error(
        "TLS handshake failed: the certificate has an unknown issuer; set {key} to the issuer's certificate, or to the server's \
         if it is self-signed"
    )]
    UnknownIssuer {
        /// The configuration key that selects the trusted certificates.
        key: &'static str,
    },
    /// The certificate is invalid for another reason, such as its dates.
    #[error("TLS handshake failed: {}", crate::alert::reason(.0))]
    Certificate(rustls::Error),
    /// The connection or the protocol failed.
    #[error("TLS handshake failed: {0}")]
    Other(io::Error),
}

/// The certificates against which servers are verified.
#[derive(Clone, Debug)]
pub struct Trust {
    /// The configuration key that selects the certificates, for hints.
    key: &'static str,
    verifier: Arc<Verifier>,
    config: Arc<ClientConfig>,
}

impl Trust {
    /// Trusts the certificates in `pem`, or else those of the system. Returns `None` if none is usable. Blocks.
    pub fn new(key: &'static str, pem: Option<&[u8]>) -> Option<Self> {
        let mut roots = match pem {
            Some(pem) => CertificateDer::pem_slice_iter(pem).map_while(Result::ok).collect(),
            None => rustls_native_certs::load_native_certs().certs,
        };
        let mut store = RootCertStore::empty();
        roots.retain(|root| store.add(root.clone()).is_ok());
        let standard =
            WebPkiServerVerifier::builder_with_provider(Arc::new(store), provider()).build().ok()?;
        Self::with_verifier(key, Verifier { standard, roots, alias: None })
    }

    /// Returns a copy that also accepts a certificate for the name `alias` from any host. Returns `None` if
    /// the name is invalid.
    pub fn with_alias(&self, alias: &str) -> Option<Self> {
        let alias = Some(server_name(alias).ok()?);
        Self::with_verifier(self.key, Verifier { alias, ..Verifier::clone(&self.verifier) })
    }

    fn with_verifier(key: &'static str, verifier: Verifier) -> Option<Self> {
        let verifier = Arc::new(verifier);
        let builder =
            ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().ok()?;
        let config =
            builder.dangerous().with_custom_certificate_verifier(verifier.clone()).with_no_client_auth();
        Some(Self { key, verifier, config: Arc::new(config) })
    }

    /// Performs the TLS handshake with `host`. The caller sets the deadline.
    pub async fn encrypt(
        &self,
        host: &str,
        stream: Box<dyn Stream>,
    ) -> Result<Box<dyn Stream>, HandshakeError> {
        match TlsConnector::from(Arc::clone(&self.config)).connect(server_name(host)?, stream).await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(error) => Err(self.classify(error)),
        }
    }

    /// Verifies the DER certificates that `host` presented in the handshake of another library.
    pub fn verify(&self, host: &str, chain: Vec<Vec<u8>>) -> Result<(), HandshakeError> {
        let chain: Vec<_> = chain.into_iter().map(CertificateDer::from).collect();
        let (own, others) = chain.split_first().ok_or(HandshakeError::NoCertificate)?;
        let verified =
            self.verifier.verify_server_cert(own, others, &server_name(host)?, &[], UnixTime::now());
        verified.map(|_| ()).map_err(|error| self.classify(io::Error::other(error)))
    }

    fn classify(&self, error: io::Error) -> HandshakeError {
        use CertificateError::{BadSignature, NotValidForNameContext, UnknownIssuer};
        match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
            Some(rustls::Error::InvalidCertificate(NotValidForNameContext { .. })) => {
                HandshakeError::WrongName
            }
            Some(rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature)) => {
                HandshakeError::UnknownIssuer { key: self.key }
            }
            Some(error @ rustls::Error::InvalidCertificate(_)) => HandshakeError::Certificate(error.clone()),
            _ => HandshakeError::Other(error),
        }
    }
}

fn server_name(host: &str) -> Result<ServerName<'static>, HandshakeError> {
    ServerName::try_from(host.to_owned()).map_err(|_| HandshakeError::InvalidHost)
}
