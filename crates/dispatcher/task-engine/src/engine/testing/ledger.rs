//! The ledger of the node on which the leader runs.

use std::time::Duration;

use clock::Instant;
use promises::{Ledger, Settings, SharedLedger, Standing};
use proto::failsafe::{Peer, PromiseRequest, Subject};
use proto::{ClusterId, Incarnation, NodeId};

/// Returns the ledger of an admitted node, which is the first one in `roster`. Its promises last for `fence_ms`.
pub fn ledger(roster: &[&str], fence_ms: u64) -> SharedLedger {
    let mut ledger = Ledger::new(Settings {
        node: roster[0].parse().expect("valid"),
        incarnation: Incarnation::from_u128(1 << 64),
        fence: Duration::from_millis(fence_ms),
        drift: Duration::from_millis(10),
        leader_promise: Duration::MAX,
    });
    let peer = |node: &&str| (node.parse().expect("valid"), Peer { address: String::new(), identity: 1 });
    ledger.set_roster(Some((ClusterId::from_u128(1), roster.iter().map(peer).collect())));
    ledger.set_standing(Standing::Admitted);
    SharedLedger::new(ledger)
}

/// Requests a promise for the attempts of `holder`. Returns its duration in milliseconds, or `None` if it is denied.
pub fn promise(ledger: &SharedLedger, holder: &NodeId, now: Instant) -> Option<u64> {
    let mut ledger = ledger.lock();
    let (cluster, peers) = ledger.roster().cloned().expect("set");
    let recipients = peers.into_iter().map(|(node, peer)| (node, peer.identity)).collect();
    let subjects = vec![Subject::Attempts(holder.clone())];
    ledger
        .promise(
            &PromiseRequest {
                cluster,
                asked: recipients,
                digest: None,
                is_binding: true,
                subjects,
                attempts: None,
            },
            now,
        )
        .answers
        .remove(0)
        .ok()
}
