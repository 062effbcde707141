//! Reads private keys, and pairs them with their certificates.

use rustls::crypto::ring::sign::any_supported_type;
use rustls_pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo};

use crate::error::ReadError;
use crate::facts::Facts;
use crate::pem;
use crate::pkcs8::{self, EcKey};

/// Reads the private key of a PEM file: PKCS#8, PKCS#1 (`RSA PRIVATE KEY`) or SEC1 (`EC PRIVATE KEY`).
///
/// An EC key may lack its public key, which TLS requires: [`Bundle::of`](crate::Bundle::of) adds it from the certificate.
///
/// # Errors
/// Fails if there is no key or more than one, or if the key is encrypted or of an unsupported type.
pub fn read_key(file: &[u8]) -> Result<PrivateKeyDer<'static>, ReadError> {
    let blocks = pem::blocks(file)?;
    let mut keys = blocks.iter().filter(|block| block.is_key());
    let Some(key) = keys.next() else {
        let found = blocks.first().map(|block| block.label.clone()).unwrap_or_default();
        return Err(ReadError::NoKey { found });
    };
    let others = keys.filter(|other| other.der != key.der).count();
    if others > 0 {
        return Err(ReadError::Keys(1 + others));
    }
    if key.encrypted {
        return Err(ReadError::Encrypted);
    }
    let der = PrivateKeyDer::try_from(key.der.clone()).map_err(|_| key.damaged())?;
    match EcKey::parse(&der) {
        Some(key) => key.check()?,
        None => drop(public_key(&der).ok_or(ReadError::KeyKind)?),
    }
    Ok(der)
}

/// Returns true if `key` is the private key of `certificate`.
pub fn belongs_to(key: &PrivateKeyDer<'_>, certificate: &Facts) -> bool {
    paired(key, certificate).is_some()
}

/// Returns `key` in the one encoding that both TLS and the CA accept. `None` if it is not the private key of `certificate`.
pub(crate) fn paired(key: &PrivateKeyDer<'_>, certificate: &Facts) -> Option<PrivateKeyDer<'static>> {
    let (_, certificate) = x509_parser::parse_x509_certificate(&certificate.der).ok()?;
    let public = &*certificate.public_key().subject_public_key.data;
    let encoded = match (EcKey::parse(key), key) {
        // Loading the result below verifies that the two halves match.
        (Some(key), _) => key.with_public_key(public)?,
        (None, PrivateKeyDer::Pkcs1(key)) => pkcs8::of_rsa(key.secret_pkcs1_der()),
        (None, key) => key.secret_der().to_vec(),
    };
    let key = PrivatePkcs8KeyDer::from(encoded).into();
    (public_key(&key)? == public).then_some(key)
}

/// Returns the public key as certificates encode it. `None` if TLS cannot load the key.
fn public_key(key: &PrivateKeyDer<'_>) -> Option<Vec<u8>> {
    let key = any_supported_type(key).ok()?;
    let encoded = key.public_key()?;
    let (_, info) = SubjectPublicKeyInfo::from_der(&encoded).ok()?;
    Some(info.subject_public_key.data.to_vec())
}
