//! Follows the revision of the cluster configuration on a node that does not manage virtual IPs.
//!
//! Such a node may be the only one that can reach ZooKeeper. It must then stop promising services of an older revision, because the
//! wait for moving an address to another service begins when the new revision is applied.

use crate::handle::Handle;

/// Records each revision in the ledger. Returns immediately if another component does that, and otherwise never.
pub(crate) async fn follow(handle: &Handle) {
    let Some(decode) = handle.options().decode_revision else { return };
    let mut sessions = handle.observations();
    loop {
        let session = sessions.borrow_and_update().session.clone();
        let record = async {
            let Some(session) = session else { return };
            let mut follower = session.link.follow_node(handle.options().layout.config());
            while let Ok(node) = follower.next().await {
                if let Some(revision) = decode(node.as_ref()) {
                    handle.ledger().lock().set_revision(revision);
                }
            }
        };
        // The handle owns the sender, so the channel cannot close.
        tokio::select! {
            _ = sessions.changed() => {}
            () = record => drop(sessions.changed().await),
        }
    }
}
