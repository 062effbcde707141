//! A taken service, from the take to the release: wait, probe, add the addresses, hold them, release.

mod authority;
mod failsafe;
mod release;
mod restore;
mod resume;

use std::collections::VecDeque;
use std::time::Duration;

use clock::Instant;
use coord::LeaseState;
use failpoints::{Bug, Failpoints};
use proto::vip::LocalPhase;
use uuid::Uuid;

use self::failsafe::Failsafe;
use self::release::Leaving;
use self::resume::Resume;
use super::{Core, Disk, State};
use crate::holder::timing::{KERNEL_SLACK, REFRESH_MIN};
use crate::holder::{Effect, Event, PutDone, PutEnd, Taken, Ticket};
use crate::net::Foreign;

/// Pause before the next check whether another machine still has one of the service's addresses.
const BLOCKED_AGAIN: Duration = Duration::from_secs(1);

/// Number of consecutive failed conflict probes after which the node counts as unhealthy for the service. `PROBE_AGAIN` is the
/// pause between them.
const PROBE_FAILURES_MAX: u32 = 3;
const PROBE_AGAIN: Duration = Duration::from_millis(250);

/// Time after which a conflict probe counts as failed. That happens only if its result is lost, because the probe has a shorter
/// deadline of its own.
const PROBE_MAX: Duration = Duration::from_secs(5);

/// Time for which the result of a probe that found no conflict remains valid.
const CLEAR_MAX: Duration = Duration::from_secs(1);

/// Time after which a service is abandoned if its lease has expired and could not be confirmed again. In failsafe mode, only time
/// with a connection counts.
const LAPSED_MAX: Duration = Duration::from_secs(120);

/// Minimum time between two announcements that defend an address against another machine. Operators see the conflict for
/// `CONFLICT_SHOWN`.
const DEFEND_PAUSE: Duration = Duration::from_secs(1);
const CONFLICT_SHOWN: Duration = Duration::from_secs(10);

/// Time and lifetime of the latest write of a service's addresses to the kernel.
#[derive(Clone, Copy, Debug)]
pub(super) struct InKernel {
    at: Instant,
    valid_s: u32,
}

impl InKernel {
    /// Returns the time by which the kernel has removed the addresses, even if no process does.
    pub(super) fn gone_by(&self) -> Instant {
        self.expires() + KERNEL_SLACK
    }

    fn expires(&self) -> Instant {
        self.at + Duration::from_secs(self.valid_s.into())
    }
}

/// State of the probe for other machines that have the addresses.
#[derive(Clone, Debug)]
enum Probe {
    Idle { not_before: Instant },
    Running { ticket: Ticket, since: Instant },
    Free { at: Instant },
    Occupied { again: Instant },
}

/// Progress of changing some addresses of a held service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Amendment {
    /// The new addresses are being recorded and probed.
    Preparing,
    /// The new addresses are being written to the kernel.
    Writing,
}

/// State of a service that this node has taken and not released yet.
#[derive(Debug)]
pub(super) struct Tenure {
    /// Distinguishes the promises for this tenure from those for an earlier one.
    id: Ticket,
    /// The ID of the take in the service's `term`. Resuming does not change it.
    take: Uuid,
    term_version: i32,
    /// Time that the next holder has to wait if this node does not release the service.
    grace: Duration,
    /// Number of the transaction that wrote the assignment under which this node took the service.
    mark: i64,
    wait_until: Instant,
    waited: bool,
    /// True if `grace` is that of an earlier holder, and longer than the configured one.
    inherited: bool,
    lease_held: bool,
    /// End of the lease, according to its last confirmation.
    lease_until: Instant,
    /// The time at which the latest successful renewal of the lease was sent.
    renewed_at: Instant,
    /// The end of the promise of all nodes, while it is in force.
    promised_until: Option<Instant>,
    /// The time at which the latest request that extended the lease or the promise was sent.
    confirmed_at: Instant,
    /// True after each such extension, because the addresses may get a longer lifetime then.
    refresh: bool,
    /// The time since which there is neither a lease nor a promise.
    lapsed_since: Option<Instant>,
    failsafe: Failsafe,
    resume: Option<Resume>,
    probe: Probe,
    probe_failures: u32,
    /// True if the addresses are in the kernel and should stay.
    up: bool,
    amendment: Option<Amendment>,
    contested: Option<(Foreign, Instant)>,
    defended: Option<Instant>,
    restores: VecDeque<Instant>,
    restore_at: Option<Instant>,
    restores_often: bool,
    leaving: Option<Leaving>,
}

impl Tenure {
    /// Begins a tenure that adds no address before `earliest`, nor before the wait of `taken` is over.
    pub(super) fn new(
        id: Ticket,
        taken: &Taken,
        mark: i64,
        earliest: Instant,
        failpoints: &Failpoints,
        own_grace: Duration,
    ) -> Self {
        // The wait applies even after an earlier incarnation of this node, whose addresses the startup cleanup has removed. The
        // term names a node, not a machine: a clone, or a container whose old network namespace still exists, may have the
        // addresses out of the cleanup's reach. The earlier incarnation may also have been waiting for another node's addresses.
        // Skipping the wait would need the take, the boot ID, the network namespace and the end of the wait on disk before each
        // put: one more fsync in every takeover, only to speed up restarts after a crash.
        let wait = match taken.wait {
            _ if failpoints.injects(Bug::NoTakeoverGrace) => Duration::ZERO,
            wait if failpoints.injects(Bug::OwnGraceOnly) => wait.min(own_grace),
            wait => wait,
        };
        let wait_until = earliest.max(taken.acked + wait);
        Self {
            id,
            take: taken.take,
            term_version: taken.term_version,
            grace: taken.grace,
            mark,
            wait_until,
            waited: wait_until <= taken.acked,
            inherited: taken.wait > own_grace,
            lease_held: true,
            lease_until: taken.acked,
            renewed_at: taken.sent,
            promised_until: None,
            confirmed_at: taken.sent,
            refresh: false,
            lapsed_since: None,
            failsafe: Failsafe::default(),
            resume: None,
            probe: Probe::Idle { not_before: taken.acked },
            probe_failures: 0,
            up: false,
            amendment: None,
            contested: None,
            defended: None,
            restores: VecDeque::new(),
            restore_at: None,
            restores_often: false,
            leaving: None,
        }
    }

    pub(super) fn taken_message(&self, taken: &Taken) -> String {
        match taken.wait.as_millis() {
            0 if self.waited => "acquired".to_owned(),
            0 => format!(
                "acquired; waiting {} ms because of a recent failsafe promise",
                self.wait_until.since(taken.acked).as_millis()
            ),
            wait => format!(
                "acquired from a node that did not release it; waiting {wait} ms for that node's \
                 addresses to expire"
            ),
        }
    }

    pub(super) fn phase(&self, now: Instant) -> LocalPhase {
        if self.leaving.is_some() {
            LocalPhase::Releasing
        } else if self.up && self.has_authority() {
            LocalPhase::Held
        } else if matches!(self.probe, Probe::Occupied { .. }) {
            LocalPhase::Blocked
        } else if now < self.wait_until || !self.has_authority() || self.is_suspended() {
            LocalPhase::Waiting
        } else {
            LocalPhase::Probing
        }
    }

    /// Returns whether this node may have the service's addresses in its kernel.
    pub(super) fn may_have_addresses(&self) -> bool {
        self.up && self.has_authority() && self.leaving.is_none()
    }

    pub(super) fn is_amending(&self) -> bool {
        self.amendment == Some(Amendment::Preparing)
    }

    /// Returns whether the release is being written to the coordination service. The lease is expected to be lost then.
    pub(super) fn is_releasing(&self) -> bool {
        matches!(self.leaving, Some(Leaving::Writing { .. }))
    }

    /// Marks the addresses for removal. Before they are added again, this node checks whether another machine has them.
    fn down(&mut self, now: Instant) {
        self.up = false;
        self.amendment = None;
        self.contested = None;
        self.restore_at = None;
        self.probe = Probe::Idle { not_before: now };
    }
}

impl Core {
    fn tenure(&mut self) -> Option<&mut Tenure> {
        match &mut self.state {
            State::Taken(tenure) => Some(tenure),
            State::Idle | State::Taking { .. } => None,
        }
    }

    /// Processes events that only matter while the service is taken.
    pub(super) fn tenure_event(&mut self, event: Event, now: Instant) {
        if let Event::Put(done) = event {
            return self.put_done(done, now);
        }
        let in_kernel = self.in_kernel;
        let Some(tenure) = self.tenure() else { return };
        match event {
            // The lease of an earlier session proves nothing.
            Event::Lease(_) | Event::LeaseExtended { .. } if tenure.is_detached() => {}
            Event::Lease(LeaseState::Held) => tenure.proved(),
            Event::Lease(LeaseState::Lapsed) => self.lapsed(now),
            Event::LeaseExtended { sent, remaining } => self.proved(sent, remaining, now),
            Event::Promised(id, result) => self.promised(id, result, now),
            Event::Probed(ticket, result) => self.probed(ticket, result, now),
            Event::Vanished(what) => {
                if let Some(in_kernel) = in_kernel {
                    self.vanished(&what, "another process removed", in_kernel, now);
                }
            }
            Event::Dropped(what) => {
                if let Some(in_kernel) = in_kernel {
                    self.vanished(&what, "the interface went down and the kernel removed", in_kernel, now);
                }
            }
            Event::Overwritten(what) => {
                if let Some(in_kernel) = in_kernel {
                    self.vanished(&what, "another process modified", in_kernel, now);
                }
            }
            Event::Conflict(foreign)
                if tenure.may_have_addresses()
                    && tenure.contested.is_none()
                    && tenure.defended.is_none_or(|at| now >= at + DEFEND_PAUSE) =>
            {
                tenure.contested = Some((foreign, now));
            }
            Event::LinkUp if tenure.may_have_addresses() => self.effects.push_back(Effect::Announce),
            // No other node can take over, and the failure was probably due to the interface.
            Event::LinkUp if tenure.is_suspended() => self.backoff = None,
            Event::Rewrite if tenure.may_have_addresses() => {
                let grace = tenure.grace;
                self.effects.extend([Effect::Put { grace }, Effect::Announce]);
            }
            Event::Redefined | Event::Amended if tenure.leaving.is_none() => {
                if event == Event::Amended && tenure.may_have_addresses() {
                    tenure.amendment = Some(Amendment::Preparing);
                    tenure.probe = Probe::Idle { not_before: now };
                } else {
                    tenure.down(now);
                }
                // The old entries stay on disk until all of the service's entries are removed.
                if self.disk != Disk::Clear {
                    self.disk = Disk::Outdated;
                }
            }
            Event::Released(ticket, result) => self.released(ticket, &result, now),
            _ => {}
        }
    }

    fn probed(&mut self, ticket: Ticket, result: Result<Option<Foreign>, String>, now: Instant) {
        let Some(tenure) = self.tenure() else { return };
        let Probe::Running { ticket: expected, .. } = tenure.probe else { return };
        if expected != ticket {
            return;
        }
        let waiting = now < tenure.wait_until;
        match result {
            Ok(None) => {
                tenure.probe_failures = 0;
                tenure.probe = Probe::Free { at: now };
                if self.conflict.take().is_some() {
                    self.note = None;
                    self.effects.push_back(Effect::Note("address conflict resolved".into()));
                }
            }
            // The previous holder may still have the addresses; the wait covers that.
            Ok(Some(_)) if waiting => tenure.probe = Probe::Idle { not_before: tenure.wait_until },
            Ok(Some(foreign)) => {
                tenure.probe = Probe::Occupied { again: now + BLOCKED_AGAIN };
                let message = format!(
                    "address conflict: {} is using {}; waiting until the address is free; find that \
                     machine and remove the address from it",
                    foreign.mac, foreign.address
                );
                if self.conflict.map(|(known, _)| known) != Some(foreign) {
                    self.effects.push_back(Effect::Note(message.clone()));
                }
                self.note = Some(message);
                self.conflict = Some((foreign, now + BLOCKED_AGAIN + PROBE_MAX));
            }
            Err(why) => {
                tenure.probe_failures += 1;
                tenure.probe = Probe::Idle { not_before: now + PROBE_AGAIN };
                if tenure.probe_failures >= PROBE_FAILURES_MAX {
                    self.back_off(format!("cannot probe for address conflicts: {why}"), now);
                }
            }
        }
    }

    fn put_done(&mut self, done: PutDone, now: Instant) {
        if let Some((at, valid_s)) = done.written {
            self.in_kernel = Some(InKernel { at, valid_s });
        }
        let Some(tenure) = self.tenure() else { return };
        match done.end {
            PutEnd::Done => {
                let first = !tenure.up;
                tenure.up = true;
                if tenure.amendment.take_if(|it| *it == Amendment::Writing).is_some() {
                    self.effects.extend([Effect::Announce, Effect::Amended]);
                } else if first {
                    tenure.restores.clear();
                    self.reset_backoff();
                    self.note = None;
                    self.effects.extend([Effect::Announce, Effect::Added]);
                }
            }
            PutEnd::OutsideLease => {
                tenure.promised_until = None;
                self.lapsed(now);
            }
            PutEnd::Rejected(why) => {
                tenure.down(now);
                self.back_off(format!("cannot add the addresses: {why}"), now);
            }
        }
    }

    /// Takes the steps that are due for a service that this node has taken: add its addresses, keep them, or release the service.
    pub(super) fn advance_tenure(&mut self, now: Instant) {
        if let Some(tenure) = self.tenure() {
            tenure.waited |= now >= tenure.wait_until;
        }
        if let Err(why) = self.advance_failsafe(now) {
            self.lost(&why);
            return self.wake_at(now);
        }
        self.check_authority(now);
        let (reason, is_protected) = (self.reason_to_release(), self.is_protected());
        let State::Taken(tenure) = &mut self.state else { return };
        if let Some(reason) = reason
            && tenure.leaving.is_none()
        {
            if tenure.up {
                self.effects.push_back(Effect::StopAnnouncing);
            }
            tenure.leaving = Some(Leaving::Removing);
            tenure.down(now);
            self.effects.push_back(Effect::Note(format!("releasing the service: {reason}")));
        }
        if tenure.leaving.is_some() {
            return self.advance_release(now);
        }
        if !tenure.has_authority() {
            let mut since = tenure.lapsed_since.unwrap_or(now);
            if is_protected {
                // A connected holder without a lease blocks the other nodes, so it does not stay dormant for long.
                let Some(connected) = self.connected_since.filter(|_| !tenure.is_detached()) else { return };
                since = since.max(connected);
            }
            if now >= since + LAPSED_MAX {
                return self.lost("the lease could not be renewed for two minutes");
            }
            return self.wake_at(since + LAPSED_MAX);
        }
        if tenure.is_suspended() {
            return;
        }
        // No address was added yet, so none has a lifetime that relies on the longer grace.
        if tenure.inherited && tenure.waited {
            let (term_version, mark) = (tenure.term_version, tenure.mark);
            return self.retake(term_version, mark, now);
        }
        let (is_up, is_amending) = (tenure.up, tenure.is_amending());
        if is_up {
            self.hold(now);
        }
        if !is_up || is_amending {
            self.put_when_ready(now);
        }
    }

    /// Renews the lifetimes of the addresses, and restores addresses that another program removed.
    fn hold(&mut self, now: Instant) {
        let unproved = self.injects(Bug::RefreshUnproved);
        let in_kernel = self.in_kernel;
        let Some(tenure) = self.tenure() else { return };
        let grace = tenure.grace;
        let again = in_kernel.and_then(|in_kernel| tenure.write_again(in_kernel, now));
        if let Some(at) = tenure.restore_at {
            if now >= at {
                tenure.restore_at = None;
                tenure.restores.push_back(now);
                self.effects.extend([Effect::Put { grace }, Effect::Announce]);
            } else {
                self.wake_at(at);
            }
        }
        match again {
            Some(at) if at <= now => self.effects.push_back(Effect::Put { grace }),
            Some(at) => self.wake_at(at),
            None => {}
        }
        if unproved && let Some(in_kernel) = in_kernel {
            if now >= in_kernel.at + REFRESH_MIN {
                self.effects.push_back(Effect::Put { grace });
            }
            self.wake_at(now.max(in_kernel.at) + REFRESH_MIN);
        }
    }

    /// Adds the addresses to the kernel once they are in the database on disk, the wait for the previous holder is over, and no
    /// other machine has them.
    fn put_when_ready(&mut self, now: Instant) {
        if matches!(self.disk, Disk::Clear | Disk::Outdated) {
            let ticket = self.ticket();
            self.disk = Disk::Writing { ticket, since: now };
            self.effects.push_back(Effect::Record(ticket));
        }
        let (takes, written, ticket) = (self.settings.probe_takes, self.disk == Disk::Written, self.ticket());
        let has_no_old_addresses = self.in_kernel.is_none() || self.is_amending();
        let State::Taken(tenure) = &mut self.state else { return };
        if let Some(ledger) = &self.settings.ledger {
            tenure.wait_until = tenure.wait_until.max(ledger.addresses_free_at());
        }
        let mut should_probe = false;
        match tenure.probe {
            // The probe runs at the end of the wait, so that both finish together.
            Probe::Idle { not_before } => {
                let due = not_before.max(tenure.wait_until - takes);
                should_probe = now >= due;
                self.wake_at(due);
            }
            Probe::Occupied { again } => {
                should_probe = now >= again;
                self.wake_at(again);
            }
            Probe::Running { since, .. } => {
                if now >= since + PROBE_MAX {
                    tenure.probe = Probe::Idle { not_before: now };
                }
                self.wake_at(since + PROBE_MAX);
            }
            Probe::Free { at } => {
                // The result is too old, so probe again.
                if now > at + CLEAR_MAX {
                    should_probe = true;
                } else if now >= tenure.wait_until && written && has_no_old_addresses {
                    tenure.amendment = tenure.amendment.map(|_| Amendment::Writing);
                    let grace = tenure.grace;
                    self.effects.push_back(Effect::Put { grace });
                    return;
                } else {
                    let due = tenure.wait_until;
                    self.wake_at(if now < due { due } else { at + CLEAR_MAX });
                }
            }
        }
        if should_probe {
            let State::Taken(tenure) = &mut self.state else { return };
            tenure.probe = Probe::Running { ticket, since: now };
            self.effects.push_back(Effect::Probe(ticket));
            self.wake_at(now + PROBE_MAX);
        }
    }
}
