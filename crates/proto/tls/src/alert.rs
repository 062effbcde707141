//! Readable messages for TLS errors. The messages of rustls are often just the debug representation of an enum.

use std::io;

use certificates::{NODE_NAME, timestamp};
use rustls_pki_types::UnixTime;
use thiserror::Error as ThisError;
use tokio_rustls::rustls::{AlertDescription, CertificateError, Error};

const UNTRUSTED: &str = "the certificate is not signed by a trusted CA";
const MALFORMED: &str = "the certificate chain is malformed or uses an unsupported feature; inspect it with \
                         openssl x509 -text";
const USAGE: &str = "the extended key usage of the certificate or its CA does not allow this use; a client \
                     needs clientAuth, and a node needs clientAuth and serverAuth";

/// The reason why the peer of a connection is rejected.
#[derive(Debug, ThisError)]
#[error("{0}")]
struct NotAccepted(String);

/// Returns the error of a connection whose peer is rejected.
pub(crate) fn not_accepted(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, NotAccepted(why))
}

/// Describes why either end of a connection rejected the other's certificate. `None` if the error has another cause: the peer may
/// have closed the connection, or may not use TLS.
pub fn objection(error: &io::Error) -> Option<String> {
    if let Some(NotAccepted(why)) = error.get_ref()?.downcast_ref() {
        return Some(why.clone());
    }
    let theirs = |why: &str| format!("rejected by the peer: {why}");
    Some(match error.get_ref()?.downcast_ref::<Error>()? {
        Error::AlertReceived(alert) => theirs(match alert {
            AlertDescription::CertificateRequired => "a client certificate is required",
            AlertDescription::UnknownCA => UNTRUSTED,
            AlertDescription::DecryptError => {
                "the certificate is not signed by a trusted CA, or its signature algorithm is not supported"
            }
            AlertDescription::CertificateExpired => {
                "the certificate chain has expired or is not yet valid; renew it, or check both clocks"
            }
            AlertDescription::AccessDenied | AlertDescription::CertificateRevoked => {
                "the certificate is denied"
            }
            AlertDescription::BadCertificate
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::CertificateUnknown => "the certificate is not valid for this connection",
            _ => return None,
        }),
        Error::InvalidCertificate(error) => format!("cannot verify the peer: {}", certificate(error)),
        error @ Error::NoCertificatesPresented => reason(error),
        _ => return None,
    })
}

/// Describes any error of an encrypted connection.
pub fn describe(error: &io::Error) -> String {
    let of_tls = || error.get_ref()?.downcast_ref().map(reason);
    objection(error).or_else(of_tls).unwrap_or_else(|| error.to_string())
}

/// Describes an error of rustls.
pub(crate) fn reason(error: &Error) -> String {
    let text = match error {
        Error::InvalidCertificate(error) => return certificate(error),
        Error::NoCertificatesPresented => "the peer did not present a certificate",
        Error::InconsistentKeys(_) => "the private key does not match the certificate",
        Error::PeerIncompatible(_) | Error::AlertReceived(AlertDescription::ProtocolVersion) => {
            "the peer does not support the required TLS version or algorithms"
        }
        Error::AlertReceived(AlertDescription::HandshakeFailure) => {
            "the peer rejected the TLS handshake; see its log for the cause"
        }
        Error::AlertReceived(alert) => {
            return format!("the peer closed the connection with TLS alert {}", u8::from(*alert));
        }
        Error::InvalidMessage(_)
        | Error::InappropriateMessage { .. }
        | Error::InappropriateHandshakeMessage { .. }
        | Error::PeerMisbehaved(_) => "the peer sent data that is not valid TLS",
        Error::General(text) => text,
        other => return other.to_string(),
    };
    text.to_owned()
}

fn certificate(error: &CertificateError) -> String {
    let at = |time: &UnixTime| timestamp(time.as_secs().saturating_mul(1_000));
    let text = match error {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => UNTRUSTED,
        CertificateError::ExpiredContext { not_after, .. } => {
            return format!("the certificate chain expired at {}", at(not_after));
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            return format!("the certificate chain is not valid before {}; check the clocks", at(not_before));
        }
        CertificateError::Expired => "the validity period of a certificate ends before it begins",
        CertificateError::NotValidForNameContext { expected, .. } => match &*expected.to_str() {
            NODE_NAME => "the certificate is not a node certificate; create one with taskd cert node",
            name => return format!("the certificate is not valid for the name {name}"),
        },
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => USAGE,
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "the certificate chain uses an unsupported signature algorithm; sign with RSA and SHA-256, SHA-384 or \
             SHA-512, with ECDSA P-256 or P-384 and SHA-256 or SHA-384, or with Ed25519"
        }
        CertificateError::Other(other) => other.0.downcast_ref().map_or(MALFORMED, constraint),
        _ => MALFORMED,
    };
    text.to_owned()
}

/// Describes the verifier's errors that rustls has no variant for.
fn constraint(error: &webpki::Error) -> &'static str {
    match error {
        webpki::Error::CaUsedAsEndEntity => {
            "the certificate is a CA certificate; reissue it with basicConstraints=CA:FALSE"
        }
        webpki::Error::EndEntityUsedAsCa => {
            "an issuer in the certificate chain is not a CA; reissue it with basicConstraints=CA:TRUE"
        }
        webpki::Error::UnsupportedCertVersion => {
            "the certificate chain contains an X.509 version 1 certificate; reissue it as version 3, for example \
             with openssl x509 -req -extfile FILE"
        }
        webpki::Error::UnsupportedCriticalExtension => {
            "the certificate chain contains an unsupported critical extension; reissue the certificate without it"
        }
        webpki::Error::NameConstraintViolation => {
            "the name constraints of the CA do not permit all names in the certificate; use permitted names, \
             and set tls.name if node.taskd is not permitted"
        }
        webpki::Error::PathLenConstraintViolated | webpki::Error::MaximumPathDepthExceeded => {
            "the certificate chain has more intermediate CAs than permitted"
        }
        webpki::Error::EmptyEkuExtension => USAGE,
        _ => MALFORMED,
    }
}
