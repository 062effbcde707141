//! State of one service on one node, and the reaction to each event.

mod claim;
mod tenure;
mod turn;

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use clock::{Backoff, Instant};
use coord::LeaseState;
use failpoints::{Bug, Failpoints};
use proto::NodeId;
use proto::vip::LocalPhase;

use self::tenure::{InKernel, Tenure};
use self::turn::{TAKE_AGAIN, TAKE_MAX};
use super::{Assigned, Effect, Event, FAILSAFE_PROMISED, ServiceLedger, Session, Ticket, Tickets};
use crate::net::Foreign;
use crate::store::Term;

/// Time for which the node does not take or hold a service after a local failure (disk, network, kernel).
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(60));

/// Upper bound on a write to the database on disk. If the disk is slower, another node takes the service over.
const DISK_MAX: Duration = Duration::from_secs(3);

/// Pause between two attempts to remove addresses.
const REMOVE_AGAIN: Duration = Duration::from_millis(100);

/// Settings of a service's state machine that never change.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) me: NodeId,
    /// Duration of a conflict probe for the service's addresses if no machine responds.
    pub(crate) probe_takes: Duration,
    pub(crate) tickets: Tickets,
    pub(crate) failpoints: Failpoints,
    /// The node's promises. Without them, the service is held only under a lease.
    pub(crate) ledger: Option<ServiceLedger>,
}

/// The service's holder, as last read from the coordination service.
#[derive(Clone, Debug, PartialEq, Eq)]
enum HolderSeen {
    Unknown,
    /// The service has had no holder since this time.
    Vacant(Instant),
    Held {
        ours: bool,
        since: Instant,
    },
}

/// This node's current relation to the service.
#[derive(Debug)]
enum State {
    Idle,
    /// The take is being written. The addresses must not be added before `earliest`, whatever the term contains.
    Taking {
        ticket: Ticket,
        since: Instant,
        mark: i64,
        earliest: Instant,
    },
    Taken(Box<Tenure>),
}

/// Whether the service's addresses are in the database on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disk {
    Clear,
    Writing {
        ticket: Ticket,
        since: Instant,
    },
    Written,
    /// The entries are incomplete, or describe an earlier definition of the service.
    Outdated,
    Clearing {
        ticket: Ticket,
        since: Instant,
    },
}

impl Disk {
    fn writes(&self, expected: Ticket) -> bool {
        matches!(self, Self::Writing { ticket, .. } if *ticket == expected)
    }

    fn has_entries(self) -> bool {
        matches!(self, Self::Written | Self::Outdated)
    }

    fn clears(&self, expected: Ticket) -> bool {
        matches!(self, Self::Clearing { ticket, .. } if *ticket == expected)
    }
}

/// State machine that decides when this node takes, holds and releases one service.
#[derive(Debug)]
pub(crate) struct Core {
    settings: Settings,
    grace: Duration,
    session: Option<Session>,
    session_since: Instant,
    /// The time since which the session is connected, if it is.
    connected_since: Option<Instant>,
    overdue_after: Option<Duration>,
    /// True while the ledger has this node's claim to the service.
    is_claimed: bool,
    /// True if a promise has prevented the latest attempt to take the vacant service.
    is_promised: bool,
    /// True while the node has no tenure and waits for admission to the roster.
    is_pending: bool,
    /// Nodes that should hold the service. The outer `None` means that the assignment has not been read yet, and the inner `None`
    /// that it does not exist.
    assigned: Option<Option<Assigned>>,
    assigned_since: Instant,
    holder: HolderSeen,
    /// Time at which another node stopped holding the service, if that happened during the current session.
    vacated: Option<Instant>,
    term: Option<(i32, Term)>,
    present: BTreeSet<NodeId>,
    /// Nodes that cannot add an address yet, according to their reports.
    starting: BTreeSet<NodeId>,
    /// Nodes that can take the service. `None` until the nodes' reports have been read, and every node counts as eligible until
    /// then.
    able: Option<BTreeSet<NodeId>>,
    drained: bool,
    unhealthy: Option<String>,
    /// Set after a local failure, while this node must not hold the service: the end of that time, and the failure.
    backoff: Option<(Instant, String)>,
    backoff_next: Backoff,
    stopping: bool,
    /// Last time at which the node was taking or holding the service.
    busy_until: Instant,
    take_not_before: Instant,
    take_again: Backoff,
    yielded: Option<(i64, Instant)>,
    state: State,
    /// Time and lifetime of the latest write of the addresses to the kernel, or `None` once the addresses are certainly gone.
    in_kernel: Option<InKernel>,
    remove_not_before: Instant,
    remove_failed: bool,
    disk: Disk,
    wake: Option<Instant>,
    effects: VecDeque<Effect>,
    /// Another machine that claims one of the addresses, and the time until which the conflict is reported.
    conflict: Option<(Foreign, Instant)>,
    /// Message for operators, part of the node's report.
    note: Option<String>,
}

impl Core {
    /// Creates the state machine of a service about which nothing was read yet.
    pub(crate) fn new(settings: Settings, grace: Duration) -> Self {
        let never = Instant::default();
        Self {
            settings,
            grace,
            session: None,
            session_since: never,
            connected_since: None,
            overdue_after: None,
            is_claimed: false,
            is_promised: false,
            is_pending: false,
            assigned: None,
            assigned_since: never,
            holder: HolderSeen::Unknown,
            vacated: None,
            term: None,
            present: BTreeSet::new(),
            starting: BTreeSet::new(),
            able: None,
            drained: false,
            unhealthy: None,
            backoff: None,
            backoff_next: BACKOFF,
            stopping: false,
            busy_until: never,
            take_not_before: never,
            take_again: TAKE_AGAIN,
            yielded: None,
            state: State::Idle,
            in_kernel: None,
            remove_not_before: never,
            remove_failed: false,
            disk: Disk::Clear,
            wake: None,
            effects: VecDeque::new(),
            conflict: None,
            note: None,
        }
    }

    /// Processes one event, and returns the effects to execute, in sequence.
    pub(crate) fn step(&mut self, event: Event, now: Instant) -> Vec<Effect> {
        if !matches!(self.state, State::Idle) {
            self.busy_until = now;
        }
        self.handle(event, now);
        self.advance(now);
        self.effects.drain(..).collect()
    }

    /// Returns when the caller has to send the next [`Event::Tick`], or `None` if nothing is pending.
    pub(crate) fn wake(&self) -> Option<Instant> {
        self.wake
    }

    /// Returns the service's phase on this node, as operators see it.
    pub(crate) fn phase(&self, now: Instant) -> LocalPhase {
        match &self.state {
            State::Taken(tenure) => tenure.phase(now),
            State::Idle | State::Taking { .. } if self.in_kernel.is_some() => LocalPhase::Releasing,
            State::Idle | State::Taking { .. } => LocalPhase::Idle,
        }
    }

    /// Returns whether the addresses should be announced: they are in the kernel, under a lease or a promise.
    pub(crate) fn may_announce(&self) -> bool {
        self.in_kernel.is_some() && matches!(&self.state, State::Taken(tenure) if tenure.may_have_addresses())
    }

    /// Returns whether some addresses are in the kernel while those that the configuration has added are not ready yet.
    pub(crate) fn is_amending(&self) -> bool {
        matches!(&self.state, State::Taken(tenure) if tenure.is_amending())
    }

    /// Returns why this node could hold no service at present, whatever its configuration.
    pub(crate) fn unadmitted(&self) -> Option<&'static str> {
        self.is_pending.then_some(claim::PENDING)
    }

    /// Returns whether the state machine still awaits the response to this request to take the service.
    pub(crate) fn awaits(&self, take: Ticket) -> bool {
        match &self.state {
            State::Idle => false,
            State::Taking { ticket, .. } => *ticket == take,
            State::Taken(tenure) => tenure.is_resuming(take),
        }
    }

    /// Returns why this node cannot hold the service, or `None` if it can.
    pub(crate) fn unhealthy(&self) -> Option<&str> {
        self.fault().or(self.unadmitted())
    }

    /// Returns the failed check or the recent local failure that keeps this node from having the addresses.
    fn fault(&self) -> Option<&str> {
        self.unhealthy.as_deref().or(self.backoff.as_ref().map(|(_, why)| why.as_str()))
    }

    /// Returns another machine that claims one of the addresses, if there is one.
    pub(crate) fn conflict(&self) -> Option<Foreign> {
        self.conflict.map(|(foreign, _)| foreign)
    }

    /// Returns the message about the service for operators, if there is one.
    pub(crate) fn note(&self) -> Option<&str> {
        let failsafe = match &self.state {
            State::Taken(tenure) => tenure.failsafe_note(),
            State::Idle | State::Taking { .. } => self.is_promised.then_some(FAILSAFE_PROMISED),
        };
        failsafe.or(self.note.as_deref())
    }

    /// Returns whether nothing is left of the service on this node: no address, no entry in the database on disk, no claim in the
    /// coordination service.
    pub(crate) fn is_finished(&self) -> bool {
        matches!(self.state, State::Idle) && self.in_kernel.is_none() && self.disk == Disk::Clear
    }

    fn handle(&mut self, event: Event, now: Instant) {
        match event {
            Event::Session(session) => self.session(session, now),
            Event::Connected(is_connected) => {
                let since = self.connected_since.unwrap_or(now);
                self.connected_since = (is_connected && self.session.is_some()).then_some(since);
            }
            Event::OverdueAfter(after) => self.overdue_after = Some(after),
            Event::Assigned(assigned) => {
                self.assigned = Some(assigned);
                self.assigned_since = now;
                self.take_again.reset();
                // Earlier rejections concerned the previous assignment.
                self.take_not_before = now;
            }
            Event::Holder(holder) => {
                if holder.is_none() && matches!(self.holder, HolderSeen::Held { ours: false, .. }) {
                    self.vacated = Some(now);
                }
                self.holder = match (holder, &self.holder) {
                    (None, HolderSeen::Vacant(since)) => HolderSeen::Vacant(*since),
                    (None, _) => HolderSeen::Vacant(now),
                    (Some((_, ours)), HolderSeen::Held { ours: before, since }) if ours == *before => {
                        HolderSeen::Held { ours, since: *since }
                    }
                    (Some((_, ours)), _) => HolderSeen::Held { ours, since: now },
                };
            }
            Event::Term(term) => {
                let value = term.as_ref().map(|(_, value)| value);
                if matches!(&self.state, State::Taken(tenure) if tenure.is_replaced_by(value)) {
                    self.lost("its term changed while this node had no session");
                }
                self.term = term;
            }
            Event::Starting(nodes) => self.starting = nodes,
            Event::Peers { present, able, drained } => {
                (self.present, self.able) = (present, Some(able));
                self.drained = drained;
            }
            Event::Health(unhealthy) => self.unhealthy = unhealthy,
            Event::Grace(grace) => self.grace = grace,
            Event::Taken(ticket, result) => self.taken(ticket, result, now),
            Event::Recorded(ticket, result) if self.disk.writes(ticket) => match result {
                Ok(()) => self.disk = Disk::Written,
                Err(why) => {
                    // Part of the entries may be on disk: they have to be removed or written again.
                    self.disk = Disk::Outdated;
                    self.back_off(format!("cannot write the local address database: {why}"), now);
                }
            },
            Event::Unrecorded(ticket) if self.disk.clears(ticket) => self.disk = Disk::Clear,
            Event::Removed(result) => match result {
                Ok(()) => {
                    self.in_kernel = None;
                    self.effects.push_back(Effect::Removed);
                    self.remove_not_before = now;
                    self.remove_failed = false;
                }
                Err(why) if !std::mem::replace(&mut self.remove_failed, true) => {
                    self.effects.push_back(Effect::Note(format!(
                        "cannot remove the addresses; retrying until they are removed: {why}"
                    )));
                }
                Err(_) => {}
            },
            Event::Lease(LeaseState::Lost { reason: why }) if !self.injects(Bug::KeepOnWithoutSession) => {
                if matches!(&self.state, State::Taken(tenure) if !tenure.is_detached()) {
                    self.lost(&why);
                }
            }
            Event::Stop => self.stopping = true,
            Event::Tick | Event::Recorded(..) | Event::Unrecorded(_) => {}
            event => self.tenure_event(event, now),
        }
    }

    fn session(&mut self, session: Option<Session>, now: Instant) {
        if session == self.session {
            return;
        }
        (self.session, self.session_since) = (session, now);
        self.connected_since = session.map(|_| now);
        self.assigned = None;
        self.holder = HolderSeen::Unknown;
        self.vacated = None;
        self.term = None;
        // Reports read on the old session may be out of date.
        self.present.clear();
        self.starting.clear();
        self.able = None;
        if self.injects(Bug::KeepOnWithoutSession) {
            return;
        }
        match self.state {
            State::Taken(_) if self.is_protected() => self.detach(now),
            State::Taken(_) => self.lost("the session with the coordination service was lost"),
            // If the take succeeded, it expires with its session.
            State::Taking { .. } => self.state = State::Idle,
            State::Idle => {}
        }
    }

    /// Abandons the service because its lease is lost: the addresses are removed immediately, and nothing is written to the
    /// coordination service.
    fn lost(&mut self, why: &str) {
        let quiet = matches!(&self.state, State::Taken(tenure) if tenure.is_releasing());
        if !quiet {
            self.effects.push_back(Effect::Note(super::Note::Lost(why).to_string()));
        }
        self.end_tenure();
    }

    /// Returns to the state in which this node does not have the service, after a release or a lost lease.
    fn end_tenure(&mut self) {
        self.effects.extend([Effect::DropLease, Effect::StopAnnouncing]);
        self.state = State::Idle;
        self.conflict = None;
        self.note = None;
    }

    /// Keeps the node from holding the service for a while, for this reason.
    fn back_off(&mut self, why: String, now: Instant) {
        self.effects.push_back(Effect::Note(why.clone()));
        self.backoff = Some((now + self.backoff_next.next_delay(), why));
    }

    /// Resets the backoff to its shortest delay, after a success.
    fn reset_backoff(&mut self) {
        self.backoff_next.reset();
    }

    fn injects(&self, bug: Bug) -> bool {
        self.settings.failpoints.injects(bug)
    }

    fn ticket(&self) -> Ticket {
        self.settings.tickets.next()
    }

    /// Requests an [`Event::Tick`] at `at` or earlier.
    fn wake_at(&mut self, at: Instant) {
        self.wake = Some(self.wake.map_or(at, |wake| wake.min(at)));
    }

    /// Takes all steps that are due for the service, and sets the next deadline.
    fn advance(&mut self, now: Instant) {
        self.wake = None;
        self.poll_standing(now);
        if self.backoff.as_ref().is_some_and(|(until, _)| *until <= now) {
            self.backoff = None;
        }
        if let Disk::Writing { since, .. } | Disk::Clearing { since, .. } = self.disk {
            let late = since + DISK_MAX;
            if now < late {
                self.wake_at(late);
            } else if self.backoff.is_none() {
                self.back_off(
                    "timed out writing the local address database: check this node's disk".into(),
                    now,
                );
            }
        }
        if let Some((until, _)) = self.backoff {
            self.wake_at(until);
        }
        if self.conflict.is_some_and(|(_, until)| until <= now) {
            self.conflict = None;
            self.note = None;
        }
        if let Some((_, until)) = self.conflict {
            self.wake_at(until);
        }
        // This precedes the removal below, because it determines whether the addresses are allowed.
        match self.state {
            State::Idle => self.take_if_due(now),
            State::Taking { since, .. } if now >= since + TAKE_MAX => self.take_later(now),
            State::Taking { since, .. } => self.wake_at(since + TAKE_MAX),
            State::Taken(_) => self.advance_tenure(now),
        }
        self.remove_if_not_allowed(now);
        self.unrecord_if_gone(now);
        self.unclaim_if_gone();
    }

    /// Removes the service's addresses while this node must not have them, repeatedly until they are gone.
    fn remove_if_not_allowed(&mut self, now: Instant) {
        let Some(in_kernel) = self.in_kernel else { return };
        if matches!(&self.state, State::Taken(tenure) if tenure.may_have_addresses()) {
            return;
        }
        if now >= in_kernel.gone_by() {
            // The kernel's own timer has removed them.
            self.in_kernel = None;
            self.effects.push_back(Effect::Removed);
            self.wake_at(now);
        } else if now >= self.remove_not_before {
            self.remove_not_before = now + REMOVE_AGAIN;
            self.effects.push_back(Effect::Remove);
            self.wake_at(self.remove_not_before);
        } else {
            self.wake_at(self.remove_not_before);
        }
    }

    /// Removes the addresses from the database on disk, once the service is released and the kernel no longer has them.
    fn unrecord_if_gone(&mut self, now: Instant) {
        if matches!(self.state, State::Idle) && self.in_kernel.is_none() && self.disk.has_entries() {
            self.unrecord(now);
        }
    }

    fn unrecord(&mut self, now: Instant) {
        let ticket = self.ticket();
        self.disk = Disk::Clearing { ticket, since: now };
        self.wake_at(now + DISK_MAX);
        self.effects.push_back(Effect::Unrecord(ticket));
    }
}
