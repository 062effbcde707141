//! The digest of a roster, which keeps the size of a request for promises independent of the size of the cluster.

use proto::failsafe::Peers;
use sha2::{Digest as _, Sha256};

/// The size up to which a request lists the nodes. A short list costs less than the second request after a mismatch.
const LISTED_MAX: usize = 8;

/// Returns the digest of the names, addresses and identities of `peers`, or `None` if a request lists them instead.
///
/// Nodes of different releases compare their digests, so the encoding must not change.
pub fn digest(peers: &Peers) -> Option<u128> {
    if peers.len() <= LISTED_MAX {
        return None;
    }
    let mut hasher = Sha256::new();
    for (node, peer) in peers {
        for text in [node.as_str(), &peer.address] {
            hasher.update((text.len() as u64).to_be_bytes());
            hasher.update(text);
        }
        hasher.update(peer.identity.to_be_bytes());
    }
    hasher.finalize().first_chunk().copied().map(u128::from_be_bytes)
}
