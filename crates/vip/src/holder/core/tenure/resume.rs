//! Continues a tenure in a new session, without removing its addresses.

use std::time::Duration;

use clock::Instant;
use promises::Standing;

use super::Tenure;
use crate::holder::core::claim::ADMISSION_POLL;
use crate::holder::core::turn::TAKE_MAX;
use crate::holder::core::{Core, State};
use crate::holder::{Effect, Taken, Ticket, WriteFailure};
use crate::store::Term;

/// The pause after an attempt to resume whose outcome is unknown.
const RESUME_AGAIN: Duration = Duration::from_millis(200);

/// The progress of a *detached* tenure, whose session was lost.
#[derive(Clone, Copy, Debug)]
pub(super) enum Resume {
    Due { at: Instant },
    Writing { ticket: Ticket, since: Instant },
}

impl Tenure {
    pub(in crate::holder::core) fn is_detached(&self) -> bool {
        self.resume.is_some()
    }

    pub(in crate::holder::core) fn is_resuming(&self, expected: Ticket) -> bool {
        matches!(self.resume, Some(Resume::Writing { ticket, .. }) if ticket == expected)
    }

    /// Returns true if the tenure is detached and `term`, which was read in a later session, is no longer its own.
    pub(in crate::holder::core) fn is_replaced_by(&self, term: Option<&Term>) -> bool {
        self.is_detached() && !matches!(term, Some(Term::Held { take, .. }) if *take == self.take)
    }
}

impl Core {
    /// Drops the lease of the previous session, and keeps the tenure.
    pub(in crate::holder::core) fn detach(&mut self, now: Instant) {
        let Some(tenure) = self.tenure() else { return };
        if tenure.up && (tenure.lease_held || now < tenure.lease_until) {
            // The lifetimes rely on a lease that was lost early. They are replaced by those that the promise permits.
            tenure.restore_at = Some(now);
        }
        (tenure.lease_held, tenure.lease_until) = (false, Instant::default());
        tenure.resume = Some(Resume::Due { at: now });
        self.effects.push_back(Effect::DropLease);
    }

    /// Takes the service again if the tenure is detached and the node has a session.
    ///
    /// # Errors
    /// The tenure must be abandoned, for this reason. A detached tenure cannot release the service.
    pub(super) fn advance_resume(&mut self, now: Instant) -> Result<(), String> {
        let State::Taken(tenure) = &mut self.state else { return Ok(()) };
        let Some(resume) = tenure.resume else { return Ok(()) };
        if self.stopping {
            return Err("this node is stopping".to_owned());
        }
        if self.assigned == Some(None) {
            return Err("the assignment was removed".to_owned());
        }
        let due = match resume {
            _ if self.session.is_none() => return Ok(()),
            Resume::Due { at } => at,
            Resume::Writing { since, .. } => since + TAKE_MAX,
        };
        // While this node was not on the roster, an earlier holder could restore its addresses without its promise. The term does
        // not show that, but admission and a promise both rule it out.
        let is_admitted = self.settings.ledger.as_ref().is_some_and(|it| it.standing() == Standing::Admitted);
        if now < due {
            self.wake_at(due);
        } else if is_admitted || tenure.promised_until.is_some() {
            let ticket = self.settings.tickets.next();
            tenure.resume = Some(Resume::Writing { ticket, since: now });
            self.effects.push_back(Effect::Resume(ticket));
        } else {
            self.wake_at(now + ADMISSION_POLL);
        }
        Ok(())
    }

    /// Processes the result of [`Effect::Resume`].
    pub(in crate::holder::core) fn resumed(&mut self, result: Result<Taken, WriteFailure>, now: Instant) {
        let Some(tenure) = self.tenure() else { return };
        match result {
            Ok(taken) => {
                tenure.proved();
                (tenure.resume, tenure.term_version) = (None, taken.term_version);
                tenure.renewed_at = taken.sent;
                tenure.confirmed_at = tenure.confirmed_at.max(taken.sent);
                self.claimed(taken.term_version);
                self.effects.push_back(Effect::Note("resumed in a new session".to_owned()));
                self.effects.push_back(Effect::KeepLease(taken));
            }
            Err(WriteFailure::Stale(why)) => self.lost(&why),
            Err(WriteFailure::Failed(_)) => tenure.resume = Some(Resume::Due { at: now + RESUME_AGAIN }),
        }
    }
}
