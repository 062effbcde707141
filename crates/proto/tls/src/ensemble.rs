//! Verifies ZooKeeper servers, which may present their own certificate or that of a colocated node.

use std::io;
use std::sync::Arc;

use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};

use crate::credentials::shown;

/// Returns the expiry of the chain that a server presented in a `handshake`, in Unix milliseconds. After a
/// failed handshake, it is known only if it was the cause.
pub fn server_expiry_ms<S>(handshake: &io::Result<TlsStream<S>>) -> Option<u64> {
    match handshake {
        Ok(stream) => Some(shown(stream.get_ref().1).expires_ms()).filter(|ms| *ms > 0),
        Err(error) => match error.get_ref()?.downcast_ref()? {
            Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) => {
                Some(not_after.as_secs().saturating_mul(1_000))
            }
            _ => None,
        },
    }
}

/// Accepts a certificate that names the server, or a node certificate.
#[derive(Debug)]
pub(crate) struct ServerOrNode {
    pub(crate) trusted: Arc<WebPkiServerVerifier>,
    /// The name that all node certificates share.
    pub(crate) node: ServerName<'static>,
}

impl ServerCertVerifier for ServerOrNode {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        server: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let checked = |name| self.trusted.verify_server_cert(own, between, name, ocsp, now);
        checked(server).or_else(|error| checked(&self.node).map_err(|_| error))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trusted.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trusted.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trusted.supported_verify_schemes()
    }
}
