//! Bundles: key and certificates of one participant, sorted from one file or from three.

use std::collections::HashSet;

use rustls_pki_types::PrivateKeyDer;

use crate::chain::Chain;
use crate::error::ReadError;
use crate::facts::{Facts, read};
use crate::key::{paired, read_key};

/// Key and certificates of one node or client.
#[derive(Debug)]
pub struct Bundle {
    /// The private key. `Debug` does not print it.
    pub key: PrivateKeyDer<'static>,
    /// The certificate that belongs to the key, and then those of CAs between it and the trusted ones: what TLS presents.
    pub chain: Vec<Facts>,
    /// Self-signed certificates of CAs: whom they signed is trusted. Empty if the file has none.
    pub trusted: Vec<Facts>,
}

impl Bundle {
    /// Sorts the contents of one PEM file that has everything. The order in the file does not matter.
    ///
    /// # Errors
    /// Fails if the key or its certificate is missing, or anything is damaged.
    pub fn read(file: &[u8]) -> Result<Self, ReadError> {
        Self::of(read_key(file)?, read(file)?)
    }

    /// Sorts certificates by their relation to `key`.
    ///
    /// # Errors
    /// Fails if none of the certificates belongs to the key.
    pub fn of(key: PrivateKeyDer<'static>, mut certificates: Vec<Facts>) -> Result<Self, ReadError> {
        // Vault lists the issuing CA twice.
        let mut seen = HashSet::new();
        certificates.retain(|one| seen.insert(one.fingerprint.clone()));
        let found = certificates.iter().enumerate().find_map(|(at, one)| Some((at, paired(&key, one)?)));
        let (own, key) = found.ok_or(ReadError::Mismatch)?;
        let own = certificates.remove(own);
        let (trusted, between): (Vec<_>, Vec<_>) =
            certificates.into_iter().partition(|one| one.is_self_signed);
        Ok(Self { key, chain: [vec![own], between].concat(), trusted })
    }

    /// Returns the certificate that belongs to the key.
    pub fn own(&self) -> Option<&Facts> {
        self.chain.first()
    }

    /// Returns the path from the key's certificate to one of the CAs in `trusted`.
    pub fn path_to<'a>(&'a self, trusted: &'a [Facts]) -> Option<Chain<'a>> {
        let (own, intermediates) = self.chain.split_first()?;
        Some(Chain::find(own, intermediates, trusted))
    }
}
