//! Passes the state of the leases on services to their cores.

use clock::Instant;
use coord::{Hold, LeaseState};
use proto::vip::ServiceName;
use tokio::task::AbortHandle;
use uuid::Uuid;

use super::{Driver, Notice};
use crate::holder::{Event, Taken};

/// Lease under which this node may have the addresses of a service that it has taken.
#[derive(Debug)]
pub(super) struct Holding {
    /// Distinguishes the notices about this lease from those about an earlier lease of the same tenure.
    id: Uuid,
    pub(super) hold: Hold,
    watching: AbortHandle,
}

impl Drop for Holding {
    fn drop(&mut self) {
        self.watching.abort();
    }
}

impl Driver {
    /// Starts to renew the lease on a service that the current session has taken.
    pub(super) fn prove(&mut self, service: &ServiceName, taken: &Taken) {
        let id = self.uuid();
        let (Some(connected), Some(local)) = (&self.connected, self.services.get_mut(service)) else {
            return;
        };
        let Some(store_taken) = local.taken.as_ref().filter(|known| known.take == taken.take) else { return };
        let hold = connected.lease.hold(store_taken.authority(&connected.control.layout), taken.sent);
        let (mut states, sender, name) = (hold.states.clone(), self.notices.0.clone(), service.clone());
        let watching = async move {
            loop {
                let state = states.borrow_and_update().clone();
                if sender.send(Notice::Lease(name.clone(), id, state)).await.is_err()
                    || states.changed().await.is_err()
                {
                    return;
                }
            }
        };
        let watching =
            self.passing_on.spawn(self.options.pulse.watch("lease monitor", lifecycle::boxed(watching)));
        local.hold = Some(Holding { id, hold, watching });
        self.update_guard(service);
    }

    /// Processes a notice about the lease `id`.
    pub(super) fn lease(&mut self, service: &ServiceName, id: Uuid, state: &LeaseState) {
        let Some(local) = self.services.get(service) else { return };
        if local.hold.as_ref().is_none_or(|hold| hold.id != id) {
            return;
        }
        let has_ended = self.connected.as_ref().is_some_and(|it| it.state.borrow().ended().is_some());
        // The lease can report the loss of the session first. Unlike a changed `holder` or `term`, that need not terminate the
        // tenure.
        if has_ended && matches!(state, LeaseState::Lost { .. }) {
            return self.session_over();
        }
        self.feed(service, Event::Lease(state.clone()));
    }

    /// Extends the leases of all held services, because the coordination service has confirmed them. `sent` is the time of the
    /// request.
    pub(super) fn committed(&mut self, sent: Instant) {
        let mut proved = Vec::new();
        for (service, local) in &self.services {
            let Some(hold) = &local.hold else { continue };
            let remaining = hold.hold.flag.proved_remaining();
            if !remaining.is_zero() {
                self.update_guard(service);
                proved.push((service.clone(), remaining));
            }
        }
        for (service, remaining) in proved {
            self.feed(&service, Event::LeaseExtended { sent, remaining });
        }
    }
}
