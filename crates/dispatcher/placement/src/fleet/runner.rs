//! The leader's view of a node's runner.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use clock::Instant;
use proto::runner::{Capacity, NodeFault};
use proto::task::secret;
use proto::{AttemptId, Grant, Incarnation};

use super::quarantine::Quarantine;
use super::revocation::Revocation;
use super::size::Peak;
use super::workers::Seat;
use crate::queue::{Label, Need};

/// The leader's view of a node's runner, which is the part of its daemon that runs tasks.
#[derive(Debug, Default)]
pub struct Runner {
    /// The availability of a worker; `None` for a node.
    pub(super) seat: Option<Seat>,
    /// The versions of the workflows that a worker's code defines, by kind.
    pub(super) versions: BTreeMap<String, u32>,
    /// Whether a worker currently accepts starts with references to large values.
    pub(super) accepts_references: bool,
    /// The runner's address, according to its last heartbeat.
    pub address: String,
    /// Incarnation of the node that is a member of the cluster according to ZooKeeper. An incarnation is one run of the node's
    /// daemon.
    pub member: Option<Incarnation>,
    /// Incarnation of the node that sends heartbeats. It can differ from `member` for a short time after a restart.
    pub incarnation: Option<Incarnation>,
    /// Incarnation of the node that has announced its shutdown and starts no further attempts.
    pub(super) parted: Option<Incarnation>,
    /// The runner's capacity, such as labels, kinds of tasks and slots. It is changed only by
    /// [`Fleet::offer`](super::Fleet::offer), which updates the indices as well.
    pub capacity: Capacity,
    /// The runner's labels, sorted, with [`ANY`](crate::queue::ANY) in front.
    pub(super) labels: Vec<Label>,
    /// The grant that calls to the runner must carry. It changes whenever the runner is abandoned as lost.
    pub grant: Grant,
    /// True once the runner has confirmed `grant` in a heartbeat. Before that, it rejects starts.
    pub holds_grant: bool,
    /// Time at which a heartbeat of the runner was last acknowledged.
    pub acknowledged: Option<Instant>,
    /// Time until which the runner gets no further task, for example because it had no free slot.
    pub hold_until: Option<Instant>,
    /// Failures of the calls to the runner. While it is quarantined, it gets no further task.
    pub quarantine: Quarantine,
    /// The unconfirmed starts for which `grant` was replaced, until a heartbeat has resolved them.
    pub revocation: Option<Revocation>,
    /// True if an operator has drained the node, so that it gets no further task.
    pub(super) drained: bool,
    /// Number of slots that attempts occupy, including hook slots and decision slots.
    pub used: u32,
    /// Part of `used` that is in hook slots.
    pub hook_slots_used: u32,
    /// Part of `used` that the decisions of workflows occupy.
    pub(super) decisions: u32,
    /// Number of a worker's separate slots for decisions; `None` if they share its regular slots.
    pub(super) decision_slots: Option<u32>,
    /// The most slots that a worker has offered.
    pub(super) peak: Peak,
    /// Attempts that have yet to be sent to the runner, in this order.
    pub outbox: VecDeque<AttemptId>,
    /// Number of start requests in flight.
    pub calls: u32,
    /// Attempts about which the runner has to be queried. The value is true if the runner has to terminate the attempt.
    pub(crate) query: BTreeMap<AttemptId, bool>,
    /// True if a query for the runner's inventory is due.
    pub(crate) inventory_due: bool,
    /// True while the runner has yet to respond to a query.
    pub(crate) is_querying: bool,
    /// Time before which no further query is sent to the runner.
    pub(crate) query_at: Instant,
    /// Attempts whose output the node has yet to delete, because their tasks have been purged.
    pub(crate) purged: VecDeque<AttemptId>,
    /// The runner's key in the index of free nodes: its number of free slots. `None` if it is not in the index.
    pub(super) listed: Option<u32>,
    /// Like `listed`, for the index of free decision slots.
    pub(super) listed_for_decisions: Option<u32>,
    /// Time at which the runner starts or stops accepting work because a hold or a heartbeat expires.
    pub(super) turns_at: Option<Instant>,
}

impl Runner {
    /// Returns true if the runner could run a task with these requirements, provided that enough of its slots were free.
    pub fn suits(&self, need: &Need) -> bool {
        self.seat.is_some() == need.worker.is_some()
            && self.capacity.kinds.contains(&need.kind)
            && need.labels.iter().all(|(key, value)| self.capacity.labels.get(key) == Some(value))
            && need.terms.iter().all(|term| term.is_met_by(&self.capacity.labels))
            && need.slots <= self.size().max(1)
            && self.allows_user(need.user.as_deref())
            && need.capabilities.iter().all(|capability| self.lacks(capability).is_none())
            && (self.accepts_references || !need.has_references)
            && (need.accepts_older || self.missing_version(need).is_none())
    }

    /// Returns the runner's labels, sorted, with [`ANY`](crate::queue::ANY) in front.
    pub fn labels(&self) -> &[Label] {
        &self.labels
    }

    /// Returns true if an operator has drained the node.
    pub fn drained(&self) -> bool {
        self.drained
    }

    /// Returns the reason why a running node gets no tasks: a fault that it reports, or its quarantine.
    pub fn fault(&self) -> Option<&NodeFault> {
        self.capacity.fault.as_ref().or_else(|| self.quarantine.fault().filter(|_| !self.capacity.draining))
    }

    /// Returns true if attempts may be sent to the runner: it is a member of the cluster, has been in contact recently and is not
    /// being stopped, drained or quarantined.
    #[inline]
    pub fn ready(&self, now: Instant, fresh: Duration) -> bool {
        !self.drained && self.is_responsive(now, fresh)
    }

    /// Like [`ready`](Self::ready), but ignores an operator's drain.
    #[inline]
    pub fn is_responsive(&self, now: Instant, fresh: Duration) -> bool {
        if let Some(seat) = self.seat {
            return seat != Seat::Absent;
        }
        !self.capacity.draining
            && !self.quarantine.is_active()
            && self.incarnation.is_some()
            && self.member == self.incarnation
            && self.parted != self.incarnation
            && self.holds_grant
            && self.acknowledged.is_some_and(|at| now.since(at) <= fresh)
    }

    /// Returns the number of occupied slots other than hook slots and decision slots.
    #[inline]
    pub fn regular_slots_used(&self) -> u32 {
        let in_decision_slots = if self.decision_slots.is_some() { self.decisions } else { 0 };
        self.used.saturating_sub(self.hook_slots_used).saturating_sub(in_decision_slots)
    }

    /// Returns the number of free slots according to the leader.
    #[inline]
    pub fn free(&self) -> u32 {
        self.capacity.slots.saturating_sub(self.regular_slots_used())
    }

    /// Returns the number of slots that are available to new tasks; zero if the runner accepts no work.
    pub fn room(&self) -> u32 {
        self.listed.unwrap_or(0)
    }
}

impl Runner {
    /// Returns true if the runner can run commands as `user`. None represents the user of the daemon. Runners of earlier releases
    /// do not report which users they allow; they are assumed to allow all.
    pub fn allows_user(&self, user: Option<&str>) -> bool {
        let Some(user) = user else { return true };
        self.capacity.users.as_ref().is_none_or(|users| users.iter().any(|allowed| allowed == user))
    }

    /// Returns why the runner does not have a capability; none if it has the capability.
    pub fn lacks(&self, capability: &str) -> Option<&str> {
        let offered = &self.capacity.abilities;
        // A runner lists the secrets that it has, and reports once why it lacks the others.
        let of_secrets = || offered.get(secret::FLAG).filter(|_| capability.starts_with(secret::FLAG));
        match offered.get(capability).or_else(of_secrets) {
            Some(why) => Some(why.as_str()).filter(|why| !why.is_empty()),
            None => Some("not supported by the node's release"),
        }
    }

    /// Returns the capabilities that a runner offers.
    pub fn capabilities(capacity: &Capacity) -> impl Iterator<Item = &String> {
        capacity.abilities.iter().filter_map(|(capability, why)| why.is_empty().then_some(capability))
    }
}
