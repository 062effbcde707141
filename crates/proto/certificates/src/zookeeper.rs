//! The key stores of a ZooKeeper server, derived from the bundle of the node on its machine.
//!
//! ZooKeeper accepts every certificate of a trusted CA on its quorum ports, and the cluster's CA also signs
//! client certificates. The servers therefore trust each other through a second CA. Its key is derived from the
//! ZooKeeper password, which only node bundles contain, so it needs no distribution, backup or renewal.

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair, date_time_ymd,
};
use ring::hmac;

use crate::pem::{self, CERTIFICATE, PRIVATE_KEY};
use crate::{Bundle, Facts, MakeError};

/// The PKCS#8 encoding of an Ed25519 key, up to its 32-byte seed (RFC 8410, section 7).
const ED25519_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// The name of the quorum's CA. It is also an input of the key derivation, so it must never change.
const QUORUM_CA: &str = "taskd ZooKeeper quorum CA";

/// The PEM files of a ZooKeeper server. The same bundle always yields the same files.
#[expect(missing_debug_implementations, reason = "the files contain a private key")]
pub struct ZooKeeperStores {
    /// The key and the chain that the server presents to clients.
    pub server: String,
    /// The CAs whose certificates the server accepts from clients.
    pub trusted: String,
    /// The key store and trust store of the quorum ports.
    pub quorum: String,
}

impl ZooKeeperStores {
    /// Derives the files from a node's bundle and its ZooKeeper credentials.
    ///
    /// # Errors
    /// The bundle's key has an unsupported type.
    pub fn derive(bundle: &Bundle, credentials: &str) -> Result<Self, MakeError> {
        let secret = hmac::Key::new(hmac::HMAC_SHA256, credentials.as_bytes());
        let seed = hmac::sign(&secret, QUORUM_CA.as_bytes());
        let ca_key = KeyPair::try_from([ED25519_PREFIX, seed.as_ref()].concat())?;
        let mut ca = without_expiry(QUORUM_CA);
        ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let root = ca.self_signed(&ca_key)?;
        let leaf = without_expiry("taskd ZooKeeper server")
            .signed_by(&KeyPair::try_from(&bundle.key)?, &Issuer::new(ca, ca_key))?;

        let key = pem::encode(PRIVATE_KEY, bundle.key.secret_der());
        let chain: String = bundle.chain.iter().map(Facts::to_pem).collect();
        Ok(Self {
            server: format!("{key}{chain}"),
            trusted: bundle.trusted.iter().map(Facts::to_pem).collect(),
            quorum: [key, pem::encode(CERTIFICATE, leaf.der()), pem::encode(CERTIFICATE, root.der())]
                .concat(),
        })
    }
}

fn without_expiry(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = date_time_ymd(1970, 1, 1);
    params.not_after = date_time_ymd(9999, 12, 31);
    params
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Authority, Participant, read_credentials};

    const NOW_MS: u64 = 1_800_000_000_000;

    fn bundle(ca: &Authority, node: &str) -> Bundle {
        let issued = ca.issue(&Participant::Node(node.parse().unwrap()), 1, NOW_MS).unwrap();
        Bundle::read(issued.bundle.as_bytes()).unwrap()
    }

    #[test]
    fn the_quorum_trusts_only_holders_of_the_password() {
        let ca = Authority::new(NOW_MS).unwrap();
        let quorum = |ca: &Authority, node, password| {
            let stores = ZooKeeperStores::derive(&bundle(ca, node), password).unwrap();
            Bundle::read(stores.quorum.as_bytes()).unwrap()
        };
        let first = quorum(&ca, "n1", "secret");
        let [root] = &first.trusted[..] else { panic!("{:?}", first.trusted) };
        assert!(quorum(&ca.renewed(NOW_MS).unwrap(), "n2", "secret").chain[0].is_signed_by(root));
        assert!(!quorum(&ca, "n2", "other").chain[0].is_signed_by(root));
        let client = ca.issue(&Participant::Client("ada".parse().unwrap()), 1, NOW_MS).unwrap();
        assert!(!client.facts.is_signed_by(root));
        // Servers of different releases must derive the same CA.
        assert_eq!(root.fingerprint, "1adf04bc787d3e91d3a36307c3c38081fc6cb786eb09a7cec482e35f31c77705");
    }

    #[test]
    fn the_files_are_reproducible_and_omit_the_password() {
        let ca = Authority::new(NOW_MS).unwrap();
        let bundle = bundle(&ca, "n1");
        let derive = || {
            let stores = ZooKeeperStores::derive(&bundle, ca.credentials().unwrap()).unwrap();
            [stores.server, stores.trusted, stores.quorum].concat()
        };
        assert_eq!(derive(), derive());
        assert_eq!(read_credentials(derive().as_bytes()), None);
    }
}
