//! One service's part of the node's ledger of promises.

use std::time::Duration;

use clock::Instant;
use promises::{Blocked, SERVICE_PROMISE, SharedLedger, Standing};
use proto::vip::ServiceName;

use super::timing::{RTT_MAX, Remaining};

/// Returns true if a promise lasts long enough for the shortest lifetime of an address, given the service's takeover grace.
pub(crate) fn can_be_promised(grace: Duration) -> bool {
    let promise = Remaining { lease: Duration::ZERO, promise: SERVICE_PROMISE.saturating_sub(RTT_MAX) };
    promise.valid_s(grace).is_some()
}

/// The node's [`promises::Ledger`], restricted to one service.
#[derive(Clone, Debug)]
pub(crate) struct ServiceLedger {
    ledger: SharedLedger,
    service: ServiceName,
}

impl ServiceLedger {
    pub(crate) fn new(ledger: SharedLedger, service: ServiceName) -> Self {
        Self { ledger, service }
    }

    /// Returns true if this node takes part in failsafe mode.
    pub(super) fn has_roster(&self) -> bool {
        self.ledger.lock().roster().is_some()
    }

    pub(super) fn standing(&self) -> Standing {
        self.ledger.lock().standing()
    }

    /// Claims the service unless a promise was in force within the last `turn`. Returns the earliest time for adding its addresses.
    pub(super) fn claim(&self, turn: Duration, now: Instant) -> Result<Instant, Blocked> {
        let mut ledger = self.ledger.lock();
        match ledger.service_promise(&self.service, now - turn) {
            Some(until) => Err(Blocked::Promised(until)),
            None => ledger.claim(&self.service, now),
        }
    }

    pub(super) fn addresses_free_at(&self) -> Instant {
        self.ledger.lock().addresses_free_at()
    }

    /// Records that ZooKeeper has confirmed this node as the holder, at this version of the term.
    pub(super) fn claimed(&self, term_version: i32) {
        self.ledger.lock().claimed(&self.service, term_version);
    }

    pub(super) fn unclaim(&self) {
        self.ledger.lock().unclaim(&self.service);
    }

    pub(super) fn is_superseded(&self) -> bool {
        self.ledger.lock().is_superseded(&self.service)
    }
}
