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
        let verifier = Arc::new(Verifier { standard, roots });
        let builder =
            ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().ok()?;
        let config =
            builder.dangerous().with_custom_certificate_verifier(verifier.clone()).with_no_client_auth();
        Some(Self { key, verifier, config: Arc::new(config) })
    }

    /// Performs the TLS handshake with `host`. The caller sets the deadline. Errors do not name the host.
    pub async fn encrypt(&self, host: &str, stream: Box<dyn Stream>) -> Result<Box<dyn Stream>, String> {
        match TlsConnector::from(Arc::clone(&self.config)).connect(server_name(host)?, stream).await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(error) => Err(self.describe(&error)),
        }
    }

    /// Verifies the DER certificates that `host` presented in the handshake of another library.
    pub fn verify(&self, host: &str, chain: Vec<Vec<u8>>) -> Result<(), String> {
        let chain: Vec<_> = chain.into_iter().map(CertificateDer::from).collect();
        let (own, others) = chain.split_first().ok_or("the server presented no certificate")?;
        let verified =
            self.verifier.verify_server_cert(own, others, &server_name(host)?, &[], UnixTime::now());
        verified.map(|_| ()).map_err(|error| self.describe(&io::Error::other(error)))
    }

    fn describe(&self, error: &io::Error) -> String {
        use CertificateError::{BadSignature, NotValidForNameContext, UnknownIssuer};
        let why = match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
            Some(rustls::Error::InvalidCertificate(NotValidForNameContext { .. })) => {
                "the certificate is not valid for the host name, which its subjectAltName must list"
                    .to_owned()
            }
            Some(rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature)) => format!(
                "the certificate has an unknown issuer; set {} to the issuer's certificate, or to the server's \
                 if it is self-signed",
                self.key
            ),
            Some(error @ rustls::Error::InvalidCertificate(_)) => crate::alert::reason(error),
            _ => error.to_string(),
        };
        format!("TLS handshake failed: {why}")
    }
}

fn server_name(host: &str) -> Result<ServerName<'static>, &'static str> {
    ServerName::try_from(host.to_owned()).map_err(|_| "invalid host name")
}
