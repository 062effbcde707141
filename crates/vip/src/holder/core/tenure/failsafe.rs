//! Keeps a service by promises while its lease is not being renewed.
//!
//! ```text
//!          probe overdue, connection or session lost          a local fault without a lease
//!   Leased ───────────────────────────────────────▶ Requesting ◀───────────────────────────▶ Suspended
//!      ▲                                                 │            the fault clears           │
//!      └───────── the lease is renewed, or the tenure is resumed in a new session ◀──────────────┘
//! ```
//!
//! A tenure without a lease and a promise is *dormant*: it has no addresses, but keeps its claim and can add them again.

use std::mem::discriminant;
use std::time::Duration;

use clock::Instant;
use promises::SERVICE_PROMISE;
use proto::failsafe::Denial;

use super::Tenure;
use crate::holder::core::claim::LEDGER_POLL;
use crate::holder::core::{Core, State};
use crate::holder::{Effect, FAILSAFE_HOLDING, Note, PromiseWanted, SUPERSEDED, Ticket, can_be_promised};

/// The time without authority after which a tenure is abandoned. It must be shorter than the absence after which a node is
/// removed from the roster, so that a dormant tenure always queries the node that has taken the service in the meantime.
const DORMANT_MAX: Duration = Duration::from_secs(15 * 60);

/// The use that a tenure makes of promises.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Mode {
    /// The lease is being renewed, or failsafe mode does not apply.
    #[default]
    Leased,
    Requesting,
    /// The node is unhealthy and cannot release the service. It requests no promises, which would delay a node that can reach
    /// ZooKeeper.
    Suspended,
}

/// The failsafe state of a tenure.
#[derive(Debug, Default)]
pub(super) struct Failsafe {
    mode: Mode,
    /// The reason why the latest request for promises failed.
    denial: Option<String>,
    /// The state for operators, while it differs from that under a lease.
    status: Option<Status>,
}

#[derive(Debug)]
enum Status {
    Holding,
    Denied(String),
}

impl Status {
    fn message(&self) -> &str {
        match self {
            Self::Holding => FAILSAFE_HOLDING,
            Self::Denied(message) => message,
        }
    }
}

impl Tenure {
    /// Returns true if a failed check or a local failure keeps the addresses down, but does not release the service yet.
    pub(super) fn is_suspended(&self) -> bool {
        self.failsafe.mode == Mode::Suspended
    }

    pub(in crate::holder::core) fn failsafe_note(&self) -> Option<&str> {
        self.failsafe.status.as_ref().map(Status::message)
    }

    fn is_abandoned(&self, now: Instant) -> bool {
        now >= self.confirmed_at + DORMANT_MAX
    }
}

impl Core {
    /// Returns the tenure for which the caller has to request promises at intervals, if there is one.
    pub(crate) fn wanted_promise(&self) -> Option<PromiseWanted> {
        let State::Taken(tenure) = &self.state else { return None };
        (tenure.failsafe.mode == Mode::Requesting)
            .then_some(PromiseWanted { tenure: tenure.id, term_version: tenure.term_version })
    }

    /// Returns the end of the promise under which this node may have the addresses. The time is in the past if there is none.
    pub(crate) fn promised_until(&self) -> Instant {
        let State::Taken(tenure) = &self.state else { return Instant::default() };
        tenure.promised_until.unwrap_or_default()
    }

    /// Returns true if the node has a tenure that may outlast its lease and its session.
    pub(in crate::holder::core) fn is_protected(&self) -> bool {
        let State::Taken(tenure) = &self.state else { return false };
        tenure.waited
            && !tenure.inherited
            && tenure.leaving.is_none()
            && can_be_promised(tenure.grace)
            && self.settings.ledger.as_ref().is_some_and(|ledger| ledger.has_roster())
    }

    /// Processes the result of a request for promises.
    pub(super) fn promised(&mut self, id: Ticket, result: Result<Instant, Denial>, now: Instant) {
        let Some(tenure) = self.tenure().filter(|tenure| tenure.id == id) else { return };
        if tenure.failsafe.mode != Mode::Requesting || tenure.is_abandoned(now) {
            return;
        }
        match result {
            Ok(until) if until <= now => {}
            Ok(until) => {
                tenure.promised_until = tenure.promised_until.max(Some(until));
                tenure.lapsed_since = None;
                tenure.failsafe.denial = None;
                self.confirmed(until - SERVICE_PROMISE, now);
            }
            // A valid lease proves that no other node has taken the service.
            Err(denial) if denial.is_superseded && !tenure.lease_held => self.lost(SUPERSEDED),
            Err(denial) => tenure.failsafe.denial = Some(denial.reason),
        }
    }

    /// Decides whether the tenure needs promises.
    ///
    /// # Errors
    /// The tenure must be abandoned, for this reason.
    pub(super) fn advance_failsafe(&mut self, now: Instant) -> Result<(), String> {
        let (is_protected, is_connected) = (self.is_protected(), self.connected_since.is_some());
        let fault = self.fault().map(str::to_owned);
        let State::Taken(tenure) = &mut self.state else { return Ok(()) };
        if !is_protected {
            if tenure.is_detached() {
                return Err("the node has no lease and no longer takes part in failsafe mode".to_owned());
            }
            (tenure.failsafe, tenure.promised_until) = (Failsafe::default(), None);
            if !tenure.waited && self.settings.ledger.is_some() {
                let at = tenure.wait_until;
                self.wake_at(at);
            }
            return Ok(());
        }
        let is_cut_off = !tenure.lease_held || !is_connected;
        let overdue_at = self.overdue_after.map(|after| tenure.renewed_at + after);
        if !is_cut_off && overdue_at.is_none_or(|at| now < at) {
            if let Some(Status::Holding) = std::mem::take(&mut tenure.failsafe).status {
                self.effects
                    .push_back(Effect::Note("the lease is valid again; leaving failsafe mode".to_owned()));
            }
            // Each renewal postpones this deadline before it is reached.
            if let Some(at) = overdue_at {
                self.wake_at(at);
            }
            return Ok(());
        }
        if tenure.is_abandoned(now) {
            return Err("the node has had neither a lease nor promises for 15 minutes".to_owned());
        }
        if !tenure.lease_held && self.settings.ledger.as_ref().is_some_and(|ledger| ledger.is_superseded()) {
            return Err(SUPERSEDED.to_owned());
        }
        tenure.promised_until.take_if(|until| *until <= now);
        let denied = |why: &String| Status::Denied(Note::Denied(why).to_string());
        let status = if let Some(fault) = fault.as_ref().filter(|_| is_cut_off) {
            if tenure.up {
                self.effects.push_back(Effect::StopAnnouncing);
            }
            tenure.down(now);
            (tenure.failsafe.mode, tenure.failsafe.denial, tenure.promised_until) =
                (Mode::Suspended, None, None);
            Some(denied(fault))
        } else {
            tenure.failsafe.mode = Mode::Requesting;
            match tenure.promised_until {
                Some(_) => (is_cut_off && tenure.up).then_some(Status::Holding),
                None => tenure.failsafe.denial.as_ref().filter(|_| !tenure.lease_held).map(denied),
            }
        };
        // The reason of a denial can alternate between requests, so only the first one is logged.
        if let Some(status) = &status
            && tenure.failsafe.status.as_ref().map(discriminant) != Some(discriminant(status))
        {
            self.effects.push_back(Effect::Note(status.message().to_owned()));
        }
        tenure.failsafe.status = status;
        let poll = now + LEDGER_POLL;
        let wake = tenure.promised_until.map_or(poll, |until| until.min(poll));
        self.wake_at(wake);
        self.advance_resume(now)
    }
}
