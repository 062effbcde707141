//! Bundles: the key and certificates of one node or client, assembled from one or several files.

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
    /// The chain that TLS presents: the certificate that matches the key, followed by the intermediates.
    pub chain: Vec<Facts>,
    /// The self-signed CA certificates, which are the trust anchors. Empty if the file has none.
    pub trusted: Vec<Facts>,
}

impl Bundle {
    /// Parses a PEM file that contains the key and all certificates, in any order.
    ///
    /// # Errors
    /// Fails if the key or its certificate is missing, or a block is corrupt.
    pub fn read(file: &[u8]) -> Result<Self, ReadError> {
        Self::of(read_key(file)?, read(file)?)
    }

    /// Splits `certificates` into the chain of `key` and the trusted CAs.
    ///
    /// # Errors
    /// Fails if no certificate matches the key.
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
