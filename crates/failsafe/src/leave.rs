//! The node's last changes of its file and of the roster, during a graceful stop.

use crate::handle::Handle;
use crate::local::Local;
use crate::store::{Found, StoreError};

/// The number of attempts to change the roster, which suffices if all nodes stop simultaneously. The stop's deadline also
/// applies.
const TRIES_MAX: usize = promises::ROSTER_MAX;

/// Stops promising. The node retains its copy of the roster, so that it can promise again if it restarts during an outage. The last
/// running sponsor deletes its copy instead, so that new nodes can admit themselves.
pub(crate) async fn run(handle: &Handle, mut local: Local) {
    handle.set_copy(None);
    let observed = handle.observations().borrow().clone();
    if observed.is_replaced {
        local.copy = None;
    }
    if let Some(session) = observed.session.filter(|session| session.is_connected()) {
        let (link, layout, node) = (&session.link, &handle.options().layout, &handle.options().settings.node);
        for _ in 0..TRIES_MAX {
            let Ok(found) = Found::read(link, layout).await else { break };
            let Ok(absent) = found.absent(link, layout).await else { break };
            let own = found.roster.get(node).filter(|own| own.peer.identity == local.identity());
            if !own.is_some_and(|own| own.member == session.member || absent.contains(node)) {
                break;
            }
            if found.roster.is_admitted(node) && !found.roster.has_other_sponsor(node, &absent) {
                local.copy = None;
            }
            if !local.close().await {
                return;
            }
            let mut roster = found.roster.clone();
            roster.depart(node, local.copy.is_some(), local.bound_for());
            if !matches!(found.replace(link, layout, &roster).await, Err(StoreError::Contended)) {
                return;
            }
        }
    }
    local.close().await;
}
