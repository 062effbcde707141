//! Leaving the roster for maintenance, so that holders do not need the promise of a machine that is switched off.

use std::collections::BTreeSet;

use promises::Standing;

use crate::handle::Handle;
use crate::local::Local;
use crate::options::Session;
use crate::store::{Found, StoreError};

/// The place of a node on the roster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listing {
    /// The roster does not list the node.
    Unlisted,
    /// The roster lists the node, which is not a member.
    Absent,
    /// The roster lists the node, which is a member.
    Present {
        /// False while the node is pending.
        is_admitted: bool,
        /// True if enough sponsors would remain without the node.
        may_leave: bool,
    },
}

/// Keeps this node off the roster while it is out of service.
#[derive(Debug, Default)]
pub(crate) struct Maintenance {
    /// The membership and the version of the roster from which this node has tried to remove its entry. That write can be committed
    /// for as long as both are current.
    removal: Option<(String, Option<i32>)>,
}

impl Maintenance {
    /// Removes this node's entry if that is due. Returns true if the node must neither register nor take over.
    pub(crate) async fn reconcile(
        &mut self,
        handle: &Handle,
        local: &mut Local,
        session: &Session,
        found: &Found,
    ) -> Result<bool, StoreError> {
        let (node, layout) = (&handle.options().settings.node, &handle.options().layout);
        let own = found.roster.get(node);
        let is_off_roster = session.is_out_of_service && own.is_none() && local.former.is_none();
        if std::mem::replace(&mut handle.published().is_off_roster, is_off_roster) != is_off_roster {
            tracing::info!(
                is_off_roster,
                "this node's place on the failsafe roster has changed for maintenance"
            );
        }
        if is_off_roster {
            handle.set_standing(&session.member, Standing::Pending);
            handle.published().awaited.clear();
            local.copy = None;
            return Ok(true);
        }
        let current = Some((session.member.clone(), found.version));
        if self.removal != current {
            let is_current =
                own.is_some_and(|it| it.member == session.member && it.peer.identity == local.identity());
            let is_due = session.should_leave
                && is_current
                && found.roster.may_leave(node, &BTreeSet::new())
                && found.roster.may_leave(node, &found.absent(&session.link, layout).await?);
            if !is_due || !handle.ledger().lock().resign() {
                return Ok(false);
            }
            local.copy = None;
            if !local.store().await {
                return Ok(false);
            }
            self.removal = current;
        }
        let mut roster = found.roster.clone();
        roster.leave(node);
        found.replace(&session.link, layout, &roster).await.map(|()| true)
    }
}
