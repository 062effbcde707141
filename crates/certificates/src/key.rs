//! Private keys: their three forms, and the certificate that belongs to one.

use rustls::crypto::ring::sign::any_supported_type;
use rustls_pki_types::PrivateKeyDer;
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo};

use crate::error::ReadError;
use crate::facts::Facts;
use crate::pem;

/// Reads the private key of a PEM file: PKCS#8, PKCS#1 (`RSA PRIVATE KEY`) or SEC1 (`EC PRIVATE KEY`).
///
/// # Errors
/// Fails if there is none or more than one, if it is encrypted, or of a kind that taskd's TLS does not know.
pub fn read_key(file: &[u8]) -> Result<PrivateKeyDer<'static>, ReadError> {
    let blocks = pem::blocks(file)?;
    let mut keys = blocks.iter().filter(|block| block.is_key());
    let Some(key) = keys.next() else {
        let found = blocks.first().map(|block| block.label.clone()).unwrap_or_default();
        return Err(ReadError::NoKey { found });
    };
    let others = keys.count();
    if others > 0 {
        return Err(ReadError::Keys(1 + others));
    }
    if key.encrypted {
        return Err(ReadError::Encrypted);
    }
    let der = PrivateKeyDer::try_from(key.der.clone()).map_err(|_| key.damaged())?;
    public_key(&der).map(|_| der).ok_or(ReadError::KeyKind)
}

/// Returns true if `key` is the private key of `certificate`.
pub fn belongs_to(key: &PrivateKeyDer<'_>, certificate: &Facts) -> bool {
    match x509_parser::parse_x509_certificate(&certificate.der) {
        Ok((_, certificate)) => {
            public_key(key).is_some_and(|public| public == *certificate.public_key().subject_public_key.data)
        }
        Err(_) => false,
    }
}

/// Returns the public key in the form in which certificates have it. `None` if the key is of a kind that TLS here does not know.
fn public_key(key: &PrivateKeyDer<'_>) -> Option<Vec<u8>> {
    let key = any_supported_type(key).ok()?;
    let encoded = key.public_key()?;
    let (_, info) = SubjectPublicKeyInfo::from_der(&encoded).ok()?;
    Some(info.subject_public_key.data.to_vec())
}
