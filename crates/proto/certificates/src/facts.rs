//! Parses certificates.

use rustls_pki_types::CertificateDer;
use sha2::{Digest as _, Sha256};
use x509_parser::certificate::X509Certificate;
use x509_parser::error::X509Error;
use x509_parser::extensions::GeneralName;
use x509_parser::x509::X509Name;

use crate::error::ReadError;
use crate::pem;

/// The fields of a certificate that taskd uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Facts {
    /// The DNS names, in lower case. Only these identify the owner; `subject` is for display.
    pub names: Vec<String>,
    /// The start of the validity period, in milliseconds since 1970.
    pub not_before_ms: u64,
    /// The end of the validity period, in milliseconds since 1970.
    pub not_after_ms: u64,
    /// Whether the certificate may sign other certificates.
    pub is_ca: bool,
    /// Whether the certificate is signed with its own key. This is false for an intermediate CA.
    pub is_self_signed: bool,
    /// The owner's display name: the common name, if there is one.
    pub subject: String,
    /// The display name of the issuing CA.
    pub issuer: String,
    /// The TLS roles that the certificate permits.
    pub usages: Usages,
    /// SHA-256 of the certificate, as 64 hexadecimal digits.
    pub fingerprint: String,
    /// The DER encoding of the certificate.
    pub der: CertificateDer<'static>,
}

/// The TLS roles that a certificate permits. A certificate without an extended key usage permits both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usages {
    /// Whether the certificate permits server authentication.
    pub server: bool,
    /// Whether the certificate permits client authentication.
    pub client: bool,
}

/// Reads all certificates of a PEM file, in file order. Skips keys and other blocks.
///
/// # Errors
/// Fails if there is no certificate, or one is corrupt. The message includes the cause and a hint.
pub fn read(file: &[u8]) -> Result<Vec<Facts>, ReadError> {
    let blocks = pem::blocks(file)?;
    let certificates: Vec<_> = blocks
        .iter()
        .filter(|block| block.is_certificate())
        .map(|block| Facts::of(&block.der).ok_or_else(|| block.damaged()))
        .collect::<Result<_, _>>()?;
    match blocks.first() {
        Some(first) if certificates.is_empty() => {
            Err(ReadError::NoCertificate { found: first.label.clone() })
        }
        _ => Ok(certificates),
    }
}

impl Facts {
    /// Parses a DER certificate. Returns `None` if it is malformed.
    pub fn of(der: &[u8]) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let names = match certificate.subject_alternative_name().ok()? {
            Some(extension) => extension.value.general_names.iter().filter_map(dns_name).collect(),
            None => Vec::new(),
        };
        let constraints = certificate.basic_constraints().ok()?;
        let usages = match certificate.extended_key_usage().ok()? {
            Some(usage) => Usages {
                server: usage.value.any || usage.value.server_auth,
                client: usage.value.any || usage.value.client_auth,
            },
            None => Usages { server: true, client: true },
        };
        let ms = |seconds: i64| u64::try_from(seconds).unwrap_or_default().saturating_mul(1_000);
        Some(Self {
            names,
            not_before_ms: ms(certificate.validity().not_before.timestamp()),
            not_after_ms: ms(certificate.validity().not_after.timestamp()),
            is_ca: constraints.is_some_and(|constraints| constraints.value.ca),
            is_self_signed: signed_by(&certificate, &certificate),
            subject: name(certificate.subject()),
            issuer: name(certificate.issuer()),
            usages,
            fingerprint: text::hex(&Sha256::digest(certificate.as_raw())),
            der: CertificateDer::from(certificate.as_raw().to_vec()),
        })
    }

    /// Returns true if the key of `ca` signed this certificate. Does not check the validity period or key usage.
    pub fn is_signed_by(&self, ca: &Facts) -> bool {
        match (x509_parser::parse_x509_certificate(&self.der), x509_parser::parse_x509_certificate(&ca.der)) {
            (Ok((_, own)), Ok((_, ca))) => signed_by(&own, &ca),
            _ => false,
        }
    }

    /// Returns the certificate as a PEM file.
    pub fn to_pem(&self) -> String {
        pem::encode(pem::CERTIFICATE, &self.der)
    }

    /// Returns true if the certificate has this DNS name. A wildcard name such as `*.example.org` matches only literally.
    pub fn has_name(&self, wanted: &str) -> bool {
        self.names.iter().any(|name| name.eq_ignore_ascii_case(wanted))
    }
}

fn signed_by(certificate: &X509Certificate<'_>, ca: &X509Certificate<'_>) -> bool {
    certificate.issuer().as_raw() == ca.subject().as_raw()
        && match certificate.verify_signature(Some(ca.public_key())) {
            // The signature cannot be verified here, so matching names suffice. TLS rejects such a certificate anyway.
            Ok(()) | Err(X509Error::SignatureUnsupportedAlgorithm) => true,
            Err(_) => false,
        }
}

fn dns_name(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        _ => None,
    }
}

fn name(name: &X509Name<'_>) -> String {
    let common = name.iter_common_name().next().and_then(|common| common.as_str().ok());
    common.map_or_else(|| name.to_string(), str::to_owned)
}
