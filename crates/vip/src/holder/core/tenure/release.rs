//! Releases a service: removes its addresses, then records the release in the coordination service.

use std::time::Duration;

use clock::Instant;
use failpoints::Bug;

use crate::holder::core::{Core, State};
use crate::holder::{Effect, Ticket, WriteFailure};

/// Time after which a release counts as failed and is repeated. That only happens if the response is lost, because the write has
/// a shorter deadline of its own.
const RELEASE_MAX: Duration = Duration::from_secs(15);
const RELEASE_AGAIN: Duration = Duration::from_millis(100);

/// Progress of releasing a service.
#[derive(Clone, Copy, Debug)]
pub(super) enum Leaving {
    /// The addresses are being removed.
    Removing,
    /// The addresses are gone; the release is written to the coordination service at `at`.
    Due { at: Instant },
    /// The release is being written to the coordination service.
    Writing { ticket: Ticket, since: Instant },
}

impl Core {
    /// Returns why the service has to be released, or `None` if it may stay.
    pub(super) fn reason_to_release(&self) -> Option<String> {
        let State::Taken(tenure) = &self.state else { return None };
        if tenure.is_detached() {
            // The service can be released only after it was resumed.
            return None;
        }
        if self.stopping {
            return Some("this node is stopping".to_owned());
        }
        if let Some(unhealthy) = self.unhealthy().filter(|_| !tenure.is_suspended()) {
            return Some(unhealthy.to_owned());
        }
        match &self.assigned {
            None => None,
            Some(None) => Some("the assignment was removed".to_owned()),
            Some(Some(assigned)) if assigned.mark <= tenure.mark => None,
            Some(Some(assigned)) => match assigned.order.first() {
                Some(node) if *node == self.settings.me => None,
                Some(node) => Some(format!("reassigned to {node}")),
                None => Some("not assigned to any node".to_owned()),
            },
        }
    }

    /// Removes the addresses, then releases the service in the coordination service. The database on disk is updated in the
    /// meantime, so that the next holder need not wait for it.
    pub(super) fn advance_release(&mut self, now: Instant) {
        let gone = self.in_kernel.is_none() || self.injects(Bug::ReleaseBeforeRemoval);
        let disk = self.disk;
        let Some(tenure) = self.tenure() else { return };
        match tenure.leaving {
            Some(Leaving::Removing) if gone => {
                tenure.leaving = Some(Leaving::Due { at: now });
                if disk.has_entries() {
                    self.unrecord(now);
                }
                self.advance_release(now);
            }
            // `remove_if_not_allowed` removes the addresses, and the release continues when its result arrives.
            Some(Leaving::Removing) | None => {}
            Some(Leaving::Due { at }) if now >= at => {
                let (term_version, free) = (tenure.term_version, tenure.waited);
                let ticket = self.ticket();
                if let Some(tenure) = self.tenure() {
                    tenure.leaving = Some(Leaving::Writing { ticket, since: now });
                }
                // The lease is dropped first, because a lease probe that finds `holder` deleted would not renew the node's other
                // services.
                self.effects.extend([Effect::DropLease, Effect::Release { ticket, term_version, free }]);
                self.wake_at(now + RELEASE_MAX);
            }
            Some(Leaving::Due { at }) => self.wake_at(at),
            Some(Leaving::Writing { since, .. }) if now >= since + RELEASE_MAX => {
                tenure.leaving = Some(Leaving::Due { at: now });
                self.advance_release(now);
            }
            Some(Leaving::Writing { since, .. }) => self.wake_at(since + RELEASE_MAX),
        }
    }

    pub(super) fn released(&mut self, ticket: Ticket, result: &Result<(), WriteFailure>, now: Instant) {
        let Some(tenure) = self.tenure() else { return };
        match tenure.leaving {
            Some(Leaving::Writing { ticket: expected, .. }) if expected == ticket => {}
            _ => return,
        }
        match result {
            Ok(()) => {
                self.effects.push_back(Effect::Note("released".to_owned()));
                self.yielded(now);
            }
            Err(WriteFailure::Stale(_)) => self.yielded(now),
            Err(WriteFailure::Failed(_)) => tenure.leaving = Some(Leaving::Due { at: now + RELEASE_AGAIN }),
        }
    }
}
