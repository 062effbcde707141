//! A taken service, from the take to the release: wait, probe, add the addresses, hold them, release.

mod release;
mod restore;

use std::collections::VecDeque;
use std::time::Duration;

use clock::Instant;
use failpoints::{Bug, Failpoints};
use proto::vip::LocalPhase;

use self::release::Leaving;
use super::{Core, Disk, State};
use crate::holder::timing::{KERNEL_SLACK, REFRESH_MIN, VALID_MAX_S, valid_s};
use crate::holder::{Effect, Event, LeaseNow, PutDone, PutEnd, Taken, Ticket};
use crate::net::Foreign;

/// Pause before the next check whether another machine still has one of the service's addresses.
const BLOCKED_AGAIN: Duration = Duration::from_secs(1);

/// Number of times in a row that the check for other machines with the same addresses may fail, before the node counts as unfit
/// for the service. `PROBE_AGAIN` is the pause in between.
const PROBE_FAILURES_MAX: u32 = 3;
const PROBE_AGAIN: Duration = Duration::from_millis(250);

/// Time after which the check for other machines with the same addresses counts as failed. That only happens if its result is
/// lost, because the check has a shorter deadline of its own.
const PROBE_MAX: Duration = Duration::from_secs(5);

/// Time for which a check that found no other machine with the same addresses stays valid.
const CLEAR_MAX: Duration = Duration::from_secs(1);

/// Time after which a service is given up if its lease has run out and could not be confirmed again.
const LAPSED_MAX: Duration = Duration::from_secs(120);

/// Minimum time between two announcements that defend an address against another machine. Operators see the conflict for
/// `CONFLICT_SHOWN`.
const DEFEND_PAUSE: Duration = Duration::from_secs(1);
const CONFLICT_SHOWN: Duration = Duration::from_secs(10);

/// Time after which the lifetimes of addresses are renewed even if the lease was not confirmed again, provided that the lease is
/// long enough. Half of the longest lifetime.
const REFRESH_AFTER: Duration = Duration::from_secs(VALID_MAX_S as u64 / 2);

/// Time and lifetime of the latest write of a service's addresses to the kernel.
#[derive(Clone, Copy, Debug)]
pub(super) struct InKernel {
    at: Instant,
    valid_s: u32,
}

impl InKernel {
    /// Returns the time by which the kernel has removed the addresses, even if nobody else does.
    pub(super) fn gone_by(&self) -> Instant {
        self.expires() + KERNEL_SLACK
    }

    fn expires(&self) -> Instant {
        self.at + Duration::from_secs(self.valid_s.into())
    }
}

/// State of the question whether another machine has the addresses.
#[derive(Clone, Debug)]
enum Probe {
    Idle { not_before: Instant },
    Running { ticket: Ticket, since: Instant },
    Free { at: Instant },
    Occupied { again: Instant },
}

/// State of a service that this node has taken and not released yet.
#[derive(Debug)]
pub(super) struct Tenure {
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
    /// True after each confirmation of the lease, because the addresses may get a longer lifetime then.
    refresh: bool,
    lapsed_since: Option<Instant>,
    probe: Probe,
    probe_failures: u32,
    /// True if the addresses are in the kernel and should stay.
    up: bool,
    contested: Option<(Foreign, Instant)>,
    defended: Option<Instant>,
    restores: VecDeque<Instant>,
    restore_at: Option<Instant>,
    restores_often: bool,
    leaving: Option<Leaving>,
}

impl Tenure {
    pub(super) fn new(taken: &Taken, mark: i64, failpoints: &Failpoints, own_grace: Duration) -> Self {
        // The wait applies even after an earlier incarnation of this very node, whose addresses the start-up cleaning has
        // removed. The term names a node, not a machine: a clone of it, or a container whose old network namespace still exists,
        // may have the addresses where no cleaning looks. The earlier incarnation may also have been waiting for another node's
        // addresses. Skipping the wait would need the take, the boot id, the network namespace and the end of the wait on disk
        // before each put: one more fsync in every takeover, only to speed up restarts after a crash.
        let wait = match taken.wait {
            _ if failpoints.injects(Bug::NoTakeoverGrace) => Duration::ZERO,
            wait if failpoints.injects(Bug::OwnGraceOnly) => wait.min(own_grace),
            wait => wait,
        };
        Self {
            term_version: taken.term_version,
            grace: taken.grace,
            mark,
            wait_until: taken.acked + wait,
            waited: wait.is_zero(),
            inherited: taken.wait > own_grace,
            lease_held: true,
            lease_until: taken.acked,
            refresh: false,
            lapsed_since: None,
            probe: Probe::Idle { not_before: taken.acked },
            probe_failures: 0,
            up: false,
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
            0 => "acquired".to_owned(),
            wait => format!(
                "acquired from a node that did not release it; waiting {wait} ms for that node's \
                 addresses to expire"
            ),
        }
    }

    pub(super) fn phase(&self, now: Instant) -> LocalPhase {
        if self.leaving.is_some() {
            LocalPhase::Releasing
        } else if self.up && self.lease_held {
            LocalPhase::Held
        } else if matches!(self.probe, Probe::Occupied { .. }) {
            LocalPhase::Blocked
        } else if now < self.wait_until || !self.lease_held {
            LocalPhase::Waiting
        } else {
            LocalPhase::Probing
        }
    }

    /// Returns whether this node may have the service's addresses in its kernel.
    pub(super) fn may_have_addresses(&self) -> bool {
        self.up && self.lease_held && self.leaving.is_none()
    }

    /// Returns when to renew the lifetimes of the addresses; none if they cannot be extended. That is now if the lease was
    /// confirmed again, or later if the lease is longer than the longest lifetime.
    fn write_again(&mut self, in_kernel: InKernel, now: Instant) -> Option<Instant> {
        let proved = std::mem::take(&mut self.refresh) && self.outlives(in_kernel, now);
        let at = if proved { now } else { now.max(in_kernel.at + REFRESH_AFTER) };
        self.outlives(in_kernel, at).then_some(at)
    }

    /// Returns whether a write to the kernel at `at` would extend the addresses' lifetime by at least [`REFRESH_MIN`].
    fn outlives(&self, in_kernel: InKernel, at: Instant) -> bool {
        valid_s(self.lease_until.since(at), self.grace).is_some_and(|valid_s| {
            at + Duration::from_secs(valid_s.into()) >= in_kernel.expires() + REFRESH_MIN
        })
    }

    /// Returns whether the release is being written to the coordination service. The lease is expected to end then.
    pub(super) fn is_releasing(&self) -> bool {
        matches!(self.leaving, Some(Leaving::Writing { .. }))
    }

    /// Marks the addresses for removal. Before they are added again, this node checks whether another machine has them.
    fn down(&mut self, now: Instant) {
        self.up = false;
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
            Event::Lease(LeaseNow::Held) => tenure.proved(),
            Event::Lease(LeaseNow::Lapsed) => self.lapsed(now),
            Event::LeaseExtended { sent, remaining } => self.proved(sent, remaining, now),
            Event::Probed(ticket, answer) => self.probed(ticket, answer, now),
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
            Event::Redefined if tenure.leaving.is_none() => {
                // The old entries stay on disk until the whole service is forgotten.
                tenure.down(now);
                self.disk = Disk::Clear;
            }
            Event::Released(ticket, answer) => self.released(ticket, &answer, now),
            _ => {}
        }
    }

    fn lapsed(&mut self, now: Instant) {
        let keeps_on = self.injects(Bug::KeepOnWithoutSession);
        let Some(tenure) = self.tenure() else { return };
        if !tenure.lease_held || (keeps_on && tenure.up) {
            return;
        }
        tenure.lease_held = false;
        tenure.lapsed_since = Some(now);
        let was_up = tenure.up;
        tenure.down(now);
        if was_up {
            let what =
                "the lease was not renewed in time; removing the addresses until it is renewed".to_owned();
            self.note = Some(what.clone());
            self.effects.extend([Effect::StopAnnouncing, Effect::Note(what)]);
        }
    }

    fn proved(&mut self, sent: Instant, remaining: Duration, now: Instant) {
        let Some(tenure) = self.tenure() else { return };
        if remaining.is_zero() {
            return;
        }
        tenure.proved();
        tenure.lease_until = tenure.lease_until.max(now + remaining);
        if !tenure.may_have_addresses() {
            return;
        }
        tenure.refresh = true;
        if let Some((foreign, at)) = tenure.contested
            && sent >= at
        {
            tenure.contested = None;
            tenure.defended = Some(now);
            let said = format!(
                "address conflict: {} also claims {}; this node has a valid lease and is announcing \
                 the address again; find the conflicting machine",
                foreign.mac, foreign.address
            );
            self.note = Some(said.clone());
            self.conflict = Some((foreign, now + CONFLICT_SHOWN));
            self.effects.extend([Effect::Announce, Effect::Note(said)]);
        }
    }

    fn probed(&mut self, ticket: Ticket, answer: Result<Option<Foreign>, String>, now: Instant) {
        let Some(tenure) = self.tenure() else { return };
        let Probe::Running { ticket: asked, .. } = tenure.probe else { return };
        if asked != ticket {
            return;
        }
        let waiting = now < tenure.wait_until;
        match answer {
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
                let said = format!(
                    "address conflict: {} is using {}; waiting until the address is free; find that \
                     machine and remove the address from it",
                    foreign.mac, foreign.address
                );
                if self.conflict.map(|(known, _)| known) != Some(foreign) {
                    self.effects.push_back(Effect::Note(said.clone()));
                }
                self.note = Some(said);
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
                if first {
                    tenure.restores.clear();
                    self.reset_backoff();
                    self.note = None;
                    self.effects.extend([Effect::Announce, Effect::Added]);
                }
            }
            PutEnd::OutsideLease => self.lapsed(now),
            PutEnd::Refused(why) => {
                tenure.down(now);
                self.back_off(format!("cannot add the addresses: {why}"), now);
            }
        }
    }

    /// Takes the steps that are due for a service that this node has taken: add its addresses, keep them, or release the service.
    pub(super) fn advance_tenure(&mut self, now: Instant) {
        let reason = self.reason_to_release();
        let State::Taken(tenure) = &mut self.state else { return };
        tenure.waited |= now >= tenure.wait_until;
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
        if !tenure.lease_held {
            let since = tenure.lapsed_since.unwrap_or(now);
            if now >= since + LAPSED_MAX {
                return self.lost("the lease could not be renewed for two minutes");
            }
            return self.wake_at(since + LAPSED_MAX);
        }
        // No address was added yet, so none has a lifetime that relies on the longer grace.
        if tenure.inherited && tenure.waited {
            let (term_version, mark) = (tenure.term_version, tenure.mark);
            return self.retake(term_version, mark, now);
        }
        if tenure.up {
            return self.hold(now);
        }
        self.put_when_ready(now);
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
        if self.disk == Disk::Clear {
            let ticket = self.ticket();
            self.disk = Disk::Writing { ticket, since: now };
            self.effects.push_back(Effect::Record(ticket));
        }
        let (takes, written, ticket) = (self.settings.probe_takes, self.disk == Disk::Written, self.ticket());
        let gone = self.in_kernel.is_none();
        let State::Taken(tenure) = &mut self.state else { return };
        let mut ask = false;
        match tenure.probe {
            // The probe runs at the end of the wait, so that both finish together.
            Probe::Idle { not_before } => {
                let due = not_before.max(tenure.wait_until - takes);
                ask = now >= due;
                self.wake_at(due);
            }
            Probe::Occupied { again } => {
                ask = now >= again;
                self.wake_at(again);
            }
            Probe::Running { since, .. } => {
                if now >= since + PROBE_MAX {
                    tenure.probe = Probe::Idle { not_before: now };
                }
                self.wake_at(since + PROBE_MAX);
            }
            Probe::Free { at } => {
                // The answer is too old: probe again.
                if now > at + CLEAR_MAX {
                    ask = true;
                } else if now >= tenure.wait_until && written && gone {
                    let grace = tenure.grace;
                    self.effects.push_back(Effect::Put { grace });
                    return;
                } else {
                    let due = tenure.wait_until;
                    self.wake_at(if now < due { due } else { at + CLEAR_MAX });
                }
            }
        }
        if ask {
            let State::Taken(tenure) = &mut self.state else { return };
            tenure.probe = Probe::Running { ticket, since: now };
            self.effects.push_back(Effect::Probe(ticket));
            self.wake_at(now + PROBE_MAX);
        }
    }
}

impl Tenure {
    fn proved(&mut self) {
        self.lease_held = true;
        self.lapsed_since = None;
    }
}
