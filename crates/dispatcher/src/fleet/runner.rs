//! A node's runner, as the leader sees it.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use clock::Instant;
use proto::runner::{Capacity, NodeFault};
use proto::task::secret;
use proto::{AttemptId, Grant, Incarnation};

use super::quarantine::Quarantine;
use super::revocation::Revocation;
use super::workers::Seat;
use crate::queue::{Label, Need};

/// A node's runner, which is the part of its daemon that runs tasks, as the leader knows it.
#[derive(Debug)]
pub(crate) struct Runner {
    /// The availability of a worker; `None` for a node.
    pub(super) seat: Option<Seat>,
    /// Address under which the runner can be called, according to its last heartbeat.
    pub(crate) address: String,
    /// Incarnation of the node that is a member of the cluster according to ZooKeeper. An incarnation is one run of the node's
    /// daemon.
    pub(crate) member: Option<Incarnation>,
    /// Incarnation of the node that sends heartbeats. It can differ from `member` for a short time after a restart.
    pub(crate) incarnation: Option<Incarnation>,
    /// Incarnation of the node that has said farewell, so that it starts no attempt any more.
    pub(super) parted: Option<Incarnation>,
    /// What the runner offers, such as labels, kinds of tasks and slots. It is changed only by
    /// [`Fleet::offer`](super::Fleet::offer), which updates the indices as well.
    pub(crate) capacity: Capacity,
    /// The runner's labels, sorted, with [`ANY`](crate::queue::ANY) in front.
    pub(super) labels: Vec<Label>,
    /// Number with which the runner recognises calls that are meant for it. It changes whenever the runner is given up as lost.
    pub(crate) grant: Grant,
    /// True once the runner has confirmed `grant` in a heartbeat. Before that, it refuses to start attempts.
    pub(crate) holds_grant: bool,
    /// Time at which a heartbeat of the runner was last answered.
    pub(crate) answered: Option<Instant>,
    /// Time until which the runner gets no further task, for example because it had no free slot.
    pub(crate) hold_until: Option<Instant>,
    /// Failures of the calls to the runner. While it is quarantined, it gets no further task.
    pub(crate) quarantine: Quarantine,
    /// The unconfirmed starts for which `grant` was replaced, until a heartbeat has resolved them.
    pub(crate) revocation: Option<Revocation>,
    /// True if an operator has drained the node, so that it gets no further task.
    pub(super) drained: bool,
    /// Number of slots that attempts occupy, including hook slots.
    pub(crate) used: u32,
    /// Part of `used` that is in hook slots.
    pub(crate) hook_slots_used: u32,
    /// Attempts that have yet to be sent to the runner, in this order.
    pub(crate) outbox: VecDeque<AttemptId>,
    /// Number of calls under way that ask the runner to start attempts.
    pub(crate) calls: u32,
    /// Attempts about which the runner has to be asked. The value is true if the runner has to end the attempt.
    pub(crate) ask: BTreeMap<AttemptId, bool>,
    /// True if the runner has to be asked for everything that it runs.
    pub(crate) inventory_due: bool,
    /// True while the runner has yet to answer a question.
    pub(crate) asking: bool,
    /// Time before which no further question is sent to the runner.
    pub(crate) ask_at: Instant,
    /// Attempts whose output the node has yet to delete, because their tasks have been forgotten.
    pub(crate) forgotten: VecDeque<AttemptId>,
    /// Number of free slots under which the runner is found in the index of free nodes. None if it is not in this index.
    pub(super) listed: Option<u32>,
    /// Time at which the runner starts or stops taking work merely because time passes.
    pub(super) turns_at: Option<Instant>,
}

impl Runner {
    pub(super) fn new() -> Self {
        Self {
            seat: None,
            address: String::new(),
            member: None,
            incarnation: None,
            parted: None,
            capacity: Capacity::default(),
            labels: Vec::new(),
            grant: Grant::default(),
            holds_grant: false,
            answered: None,
            hold_until: None,
            quarantine: Quarantine::default(),
            revocation: None,
            drained: false,
            used: 0,
            hook_slots_used: 0,
            outbox: VecDeque::new(),
            calls: 0,
            ask: BTreeMap::new(),
            inventory_due: false,
            asking: false,
            ask_at: Instant::default(),
            forgotten: VecDeque::new(),
            listed: None,
            turns_at: None,
        }
    }

    /// Returns true if the runner could run a task with these requirements, provided that enough of its slots were free.
    pub(crate) fn suits(&self, need: &Need) -> bool {
        self.seat.is_some() == need.worker.is_some()
            && self.capacity.kinds.contains(&need.kind)
            && need.labels.iter().all(|(key, value)| self.capacity.labels.get(key) == Some(value))
            && need.terms.iter().all(|term| term.is_met_by(&self.capacity.labels))
            && need.slots <= self.capacity.slots.max(1)
            && self.allows_user(need.user.as_deref())
            && need.abilities.iter().all(|ability| self.lacks(ability).is_none())
    }

    /// Returns the runner's labels, sorted, with [`ANY`](crate::queue::ANY) in front.
    pub(crate) fn labels(&self) -> &[Label] {
        &self.labels
    }

    /// Returns true if an operator has drained the node.
    pub(crate) fn drained(&self) -> bool {
        self.drained
    }

    /// Returns the reason why a running node gets no tasks: a fault that it reports, or its quarantine.
    pub(crate) fn fault(&self) -> Option<&NodeFault> {
        self.capacity.fault.as_ref().or_else(|| self.quarantine.fault().filter(|_| !self.capacity.draining))
    }

    /// Returns true if attempts may be sent to the runner: it is a member of the cluster, has been in contact recently and is not
    /// being stopped, drained or quarantined.
    pub(crate) fn ready(&self, now: Instant, fresh: Duration) -> bool {
        if let Some(seat) = self.seat {
            return seat != Seat::Absent && !self.drained;
        }
        !self.capacity.draining
            && !self.drained
            && !self.quarantine.is_active()
            && self.incarnation.is_some()
            && self.member == self.incarnation
            && self.parted != self.incarnation
            && self.holds_grant
            && self.answered.is_some_and(|at| now.since(at) <= fresh)
    }

    /// Returns the number of free slots according to the leader.
    pub(crate) fn free(&self) -> u32 {
        self.capacity.slots.saturating_sub(self.used.saturating_sub(self.hook_slots_used))
    }

    /// Returns the number of slots that new tasks can get now. It is zero if the runner takes no work.
    pub(crate) fn room(&self) -> u32 {
        self.listed.unwrap_or(0)
    }
}

impl Runner {
    /// Returns true if the runner can run commands as `user`. None stands for the user of the daemon. Runners of earlier releases
    /// do not say which users they allow; they count as able.
    pub(crate) fn allows_user(&self, user: Option<&str>) -> bool {
        let Some(user) = user else { return true };
        self.capacity.users.as_ref().is_none_or(|users| users.iter().any(|allowed| allowed == user))
    }

    /// Returns why the runner does not have an ability; none if it has the ability.
    pub(crate) fn lacks(&self, ability: &str) -> Option<&str> {
        let offered = &self.capacity.abilities;
        // A runner lists the secrets that it has, and says once why it lacks the others.
        let of_secrets = || offered.get(secret::FLAG).filter(|_| ability.starts_with(secret::FLAG));
        match offered.get(ability).or_else(of_secrets) {
            Some(why) => Some(why.as_str()).filter(|why| !why.is_empty()),
            None => Some("not supported by the node's release"),
        }
    }

    /// Returns the abilities that a runner offers.
    pub(crate) fn abilities(capacity: &Capacity) -> impl Iterator<Item = &String> {
        capacity.abilities.iter().filter_map(|(ability, why)| why.is_empty().then_some(ability))
    }
}
