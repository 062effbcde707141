//! Claims in the node's ledger, which keep the node from taking a service that it has promised, and from promising one that it
//! has taken.

use std::time::Duration;

use clock::Instant;
use promises::{Blocked, Standing};

use super::{Core, State};

/// The interval at which a node that waits to take or resume a service checks whether it has been admitted to the roster.
pub(super) const ADMISSION_POLL: Duration = Duration::from_millis(50);

/// The interval at which the ledger is checked for less urgent changes. The ledger sends no events.
pub(super) const LEDGER_POLL: Duration = Duration::from_millis(250);

/// The reason why a pending node is reported as unhealthy.
pub(super) const PENDING: &str = "the node is waiting for admission to the failsafe roster";

impl Core {
    /// Claims the service, and returns the earliest time for adding its addresses. Returns `None` and schedules the next attempt if
    /// the node may not take the service yet. `turn` is the time that better nodes get after a promise has expired.
    pub(super) fn claim(&mut self, turn: Duration, now: Instant) -> Option<Instant> {
        let Some(ledger) = &self.settings.ledger else { return Some(Instant::default()) };
        let claim = ledger.claim(turn, now);
        self.is_claimed |= claim.is_ok();
        self.is_promised = matches!(claim, Err(Blocked::Promised(_)));
        self.take_not_before = match claim {
            Ok(earliest) => return Some(earliest),
            Err(Blocked::Promised(until)) => until + turn,
            Err(Blocked::Unadmitted) => now + ADMISSION_POLL,
        };
        self.wake_at(self.take_not_before);
        None
    }

    pub(super) fn claimed(&self, term_version: i32) {
        if let Some(ledger) = &self.settings.ledger {
            ledger.claimed(term_version);
        }
    }

    /// Releases the claim once the node no longer has the service and its kernel no longer has the addresses.
    pub(super) fn unclaim_if_gone(&mut self) {
        if matches!(self.state, State::Idle)
            && self.in_kernel.is_none()
            && std::mem::take(&mut self.is_claimed)
            && let Some(ledger) = &self.settings.ledger
        {
            ledger.unclaim();
        }
    }

    /// Polls the node's admission state in a new session until the node is admitted.
    pub(super) fn poll_standing(&mut self, now: Instant) {
        let matters = self.session.is_some() && matches!(self.state, State::Idle);
        let standing = self.settings.ledger.as_ref().filter(|_| matters).map(|ledger| ledger.standing());
        self.is_pending = standing == Some(Standing::Pending);
        if standing.is_some_and(|standing| standing != Standing::Admitted) {
            self.wake_at(now + LEDGER_POLL);
        }
    }
}
