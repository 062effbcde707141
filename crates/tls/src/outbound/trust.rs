//! TLS with the certificates of a file or of the system.

use std::io;
use std::sync::Arc;

use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{self, CertificateError, ClientConfig, RootCertStore};

use super::Stream;

/// The certificates against which servers are verified.
#[derive(Clone, Debug)]
pub struct Trust {
    /// The trusted certificates.
    pub roots: Arc<[CertificateDer<'static>]>,
    config: Arc<ClientConfig>,
}

impl Trust {
    /// Trusts the certificates in `pem`, or else those of the system. Returns `None` if none is usable. Blocks.
    pub fn new(pem: Option<&[u8]>) -> Option<Self> {
        let mut roots = match pem {
            Some(pem) => CertificateDer::pem_slice_iter(pem).map_while(Result::ok).collect(),
            None => rustls_native_certs::load_native_certs().certs,
        };
        let mut store = RootCertStore::empty();
        roots.retain(|root| store.add(root.clone()).is_ok());
        let builder = ClientConfig::builder_with_provider(crate::credentials::provider());
        let builder = builder.with_safe_default_protocol_versions().ok()?;
        let config = Arc::new(builder.with_root_certificates(store).with_no_client_auth());
        (!roots.is_empty()).then(|| Self { roots: roots.into(), config })
    }

    /// Performs the TLS handshake with `host`. The caller sets the deadline.
    pub async fn encrypt(&self, host: &str, stream: Box<dyn Stream>) -> io::Result<Box<dyn Stream>> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        Ok(Box::new(TlsConnector::from(Arc::clone(&self.config)).connect(name, stream).await?))
    }
}

/// Describes a failed handshake without naming the host.
pub fn handshake_error(error: &io::Error) -> String {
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
