//! The leader's view of the runners: their membership, their capacity, and the calls that are pending for each.

mod availability;
pub(crate) mod calls;
mod decisions;
pub(crate) mod quarantine;
pub(crate) mod revocation;
pub(crate) mod runner;
mod selection;
mod size;
pub(crate) mod suspects;
mod versions;
pub(crate) mod workers;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clock::Instant;
use proto::leader::Heartbeat;
use proto::operate::Quota;
use proto::runner::Capacity;
use proto::{AttemptId, Epoch, Grant, Incarnation, NodeId};

use crate::members::MemberInfo;
use crate::queue::{ANY, ClassId, Label, Place, worker_label};

use self::quarantine::Quarantine;
pub(crate) use self::runner::Runner;
pub(crate) use self::workers::Seat;

/// Maximum number of pending output deletions per node. Beyond it, the output of the oldest attempt stays until the node's own
/// limits remove it.
const PURGED_MAX: usize = 65_536;

/// The slots that attempts occupy on one node or worker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Occupancy {
    /// The number of slots.
    pub slots: u32,
    /// The part of `slots` that the decisions of workflows occupy.
    pub decisions: u32,
}

/// Nodes by their number of free slots, most free slots first.
type FreeIndex = BTreeSet<(Reverse<u32>, NodeId)>;

/// The runners of all known nodes, with the indices used to select a node for a task. A [`Runner`] is changed only through the
/// methods of this type, so that the indices stay consistent.
#[derive(Debug, Default)]
pub struct Fleet {
    list: BTreeMap<NodeId, Runner>,
    /// The entries of `list` that are nodes. The others are workers.
    nodes: BTreeSet<NodeId>,
    /// Nodes with free regular slots.
    free: FreeIndex,
    /// Workers with free decision slots.
    free_for_decisions: FreeIndex,
    /// Nodes that an operator has drained, including nodes that are not known otherwise.
    drained: BTreeSet<NodeId>,
    /// Nodes whose free slots are reserved for a multi-slot task, with the task's queue position and class.
    reserved: BTreeMap<NodeId, (Place, ClassId)>,
    /// Nodes by each of their labels.
    carriers: BTreeMap<Label, BTreeSet<NodeId>>,
    /// Nodes that have gained capacity since tasks were last assigned, so that tasks which found no node before may fit now.
    opened: BTreeSet<NodeId>,
    /// Nodes whose labels, slots, kinds, users or capabilities have changed since tasks were last assigned.
    renewed: BTreeSet<NodeId>,
    /// Times at which nodes start or stop accepting work because a hold or a heartbeat expires.
    turns: BTreeSet<(Instant, NodeId)>,
    /// Number of running attempts of each kind of task that has a quota.
    kinds: BTreeMap<String, Kind>,
    /// Running attempts per node of tasks that are to be spread over the nodes, by their spread key (`--spread`).
    spread: BTreeMap<String, BTreeMap<NodeId, u32>>,
    suspects: suspects::Suspects,
    /// Nodes that may have attempts waiting to be sent.
    outbox_due: BTreeSet<NodeId>,
    /// Nodes with pending queries.
    query_due: BTreeSet<NodeId>,
    /// True if nodes may have left the cluster since the last [`take_gone`](Self::take_gone).
    gone_due: bool,
    /// Time before which no node counts as having left the cluster, because a new leader may not know all members yet.
    gone_from: Instant,
    /// True once all running workers have had time to connect to this leader.
    knows_workers: bool,
    epoch: Epoch,
    /// Number of grants that this leader has issued. Each grant is used only once.
    grants_given: u32,
    /// Number of times that a node has reported another boot than before.
    boots_seen: u64,
    /// Time after its last acknowledged heartbeat during which a runner counts as present.
    pub fresh: Duration,
    /// Number of times that a node was examined for a task; tests use it to measure the cost.
    #[cfg(any(test, feature = "testing"))]
    pub examined: std::sync::atomic::AtomicU64,
}

impl Fleet {
    /// Creates an empty fleet. Before `gone_from`, no node counts as having left the cluster.
    pub fn new(epoch: Epoch, fresh: Duration, gone_from: Instant) -> Self {
        Self { gone_from, epoch, fresh, ..Self::default() }
    }

    /// Returns a node or worker.
    #[inline]
    pub fn get(&self, node: &NodeId) -> Option<&Runner> {
        self.list.get(node)
    }

    /// Returns a number that changes whenever this leader learns of a node's boot.
    pub const fn boots_seen(&self) -> u64 {
        self.boots_seen
    }

    /// Returns the runners of nodes, without workers.
    pub fn iter(&self) -> impl Iterator<Item = (&NodeId, &Runner)> {
        self.nodes.iter().filter_map(|node| self.list.get_key_value(node))
    }

    /// Returns all kinds of tasks that the cluster can run, if it is certain that `kind` is not among them. Returns `None` if a
    /// node runs `kind`, or if a node has not yet reported what it runs.
    pub fn kinds_without(&self, kind: &str) -> Option<Vec<&str>> {
        let members = || self.iter().map(|(_, runner)| runner).filter(|runner| runner.member.is_some());
        let runs = |runner: &Runner| runner.capacity.kinds.iter().any(|known| known == kind);
        // Usually the first member runs the kind, so that the check is cheap for each submission.
        if members().any(|runner| runs(runner) || runner.acknowledged.is_none()) || members().next().is_none()
        {
            return None;
        }
        let kinds: BTreeSet<&str> =
            members().flat_map(|runner| &runner.capacity.kinds).map(String::as_str).collect();
        Some(kinds.into_iter().collect())
    }

    /// Adds the node, unless it is already known.
    pub fn ensure(&mut self, node: &NodeId) {
        if !self.nodes.contains(node) {
            // A node takes precedence over a worker with the same name.
            self.remove(node);
            self.nodes.insert(node.clone());
            let drained = self.drained.contains(node);
            self.list.insert(node.clone(), Runner { drained, ..Runner::default() });
        }
    }

    /// Stops assigning tasks to the node, or resumes if `drained` is false.
    pub fn set_drained(&mut self, node: &NodeId, drained: bool, now: Instant) {
        if drained {
            self.drained.insert(node.clone());
        } else {
            self.drained.remove(node);
        }
        self.change(node, now, |runner| runner.drained = drained);
    }

    /// Sets the quotas by kind of task, and starts to count the running attempts of these kinds from zero.
    pub fn set_quotas(&mut self, quotas: BTreeMap<String, Quota>) {
        let kinds = quotas.into_iter();
        self.kinds = kinds.map(|(kind, quota)| (kind, Kind { quota, ..Kind::default() })).collect();
        self.opened.extend(self.free.iter().chain(&self.free_for_decisions).map(|(_, node)| node.clone()));
    }

    /// Returns the number of running attempts of a kind, and the quota of the kind. None if the kind has no quota.
    #[inline]
    pub fn of_kind(&self, kind: &str) -> Option<(u32, Quota)> {
        self.kinds.get(kind).map(|kind| (kind.running, kind.quota))
    }

    /// Counts a new attempt on a node, for the quota of its kind and for the spreading of tasks over nodes.
    pub fn began(&mut self, kind: &str, spread: Option<&str>, node: &NodeId) {
        if let Some(kind) = self.kinds.get_mut(kind) {
            kind.running += 1;
            *kind.on.entry(node.clone()).or_default() += 1;
        }
        if let Some(key) = spread {
            *self.spread.entry(key.to_owned()).or_default().entry(node.clone()).or_default() += 1;
        }
    }

    /// Stops counting a finished attempt. Returns true if the quota of its kind limits the number of running tasks.
    pub fn ended(&mut self, kind: &str, spread: Option<&str>, node: &NodeId) -> bool {
        let mut limited = false;
        if let Some(kind) = self.kinds.get_mut(kind) {
            kind.running = kind.running.saturating_sub(1);
            less(&mut kind.on, node);
            limited = kind.quota.running.is_some();
            if kind.quota.per_node.is_some() {
                self.opened.insert(node.clone());
            }
        }
        if let Some(key) = spread
            && let Some(on) = self.spread.get_mut(key)
        {
            less(on, node);
            if on.is_empty() {
                self.spread.remove(key);
            }
        }
        limited
    }

    /// Updates which nodes are members of the cluster. New members are queried for their attempts.
    pub fn set_members(&mut self, now: Instant, members: &[MemberInfo]) {
        for member in members {
            self.ensure(&member.node);
        }
        for node in self.nodes.clone() {
            let member = members.iter().find(|member| member.node == node);
            let joined = self.change(&node, now, |runner| {
                let incarnation = member.map(|member| member.incarnation);
                let joined = incarnation.is_some() && incarnation != runner.member;
                runner.member = incarnation;
                if joined && let Some(member) = member {
                    runner.address.clone_from(&member.address);
                    runner.inventory_due = true;
                    runner.query_at = now;
                }
                joined
            });
            if joined == Some(true) {
                self.query_due.insert(node);
            }
        }
        self.gone_due = true;
    }

    /// Makes the next [`take_gone`](Self::take_gone) return true.
    pub fn check_gone(&mut self) {
        self.gone_due = true;
    }

    /// Returns true if nodes may have left the cluster since the last call, so that their attempts have to be checked.
    pub fn take_gone(&mut self, now: Instant) -> bool {
        self.knows_members(now) && std::mem::take(&mut self.gone_due)
    }

    /// Returns true once this leader has had time to discover all members. Before that, a missing node does not count as lost.
    pub fn knows_members(&self, now: Instant) -> bool {
        now >= self.gone_from
    }

    fn new_grant(&mut self) -> Grant {
        self.grants_given += 1;
        Grant::new(self.epoch, self.grants_given)
    }

    /// Updates a runner from its heartbeat; its attempts occupy `used` slots. Returns the grant that calls to the runner must
    /// carry, or `None` if the heartbeat must be ignored because another live daemon with the same node name is a member.
    pub fn record_heartbeat(&mut self, now: Instant, beat: &Heartbeat, used: u32) -> Option<Grant> {
        let Heartbeat { node, address, incarnation, ended_incarnations: ended, grant: held, .. } = beat;
        let incarnation = *incarnation;
        let fresh = self.fresh;
        // Heartbeats do not get a new grant each: a long term with many runners would run out of numbers.
        let known = self.has_reported(node, incarnation);
        let new = (!known || held.is_none()).then(|| self.new_grant());
        let grant = self.change(node, now, |runner| {
            if runner.incarnation != Some(incarnation) {
                // A daemon with the same name must not displace a running member.
                let alive = runner.incarnation.filter(|incarnation| {
                    runner.member == Some(*incarnation)
                        && runner.acknowledged.is_some_and(|at| now.since(at) <= fresh)
                        && !ended.contains(incarnation)
                });
                if alive.is_some() {
                    return None;
                }
                runner.incarnation = Some(incarnation);
                runner.used = used;
                runner.acknowledged = None;
                runner.quarantine = Quarantine::default();
            }
            runner.quarantine.record_heartbeat();
            runner.grant = new.unwrap_or(runner.grant);
            // The response with a new grant could arrive after the first start.
            runner.holds_grant = *held == Some(runner.grant);
            runner.address.clone_from(address);
            Some(runner.grant)
        });
        grant.flatten()
    }

    /// Returns true if `incarnation` is the one that sends the node's heartbeats.
    pub fn has_reported(&self, node: &NodeId, incarnation: Incarnation) -> bool {
        self.get(node).and_then(|runner| runner.incarnation) == Some(incarnation)
    }

    /// Records that a heartbeat of this incarnation is acknowledged now.
    pub fn acknowledged(&mut self, node: &NodeId, incarnation: Incarnation, now: Instant) {
        self.change(node, now, |runner| {
            if runner.incarnation == Some(incarnation) {
                runner.acknowledged = Some(now);
            }
        });
    }

    /// Stops assigning tasks to this incarnation of the node, because it has announced its shutdown. Earlier heartbeats that
    /// arrive late do not undo this.
    pub fn part(&mut self, node: &NodeId, incarnation: Incarnation, now: Instant) {
        self.change(node, now, |runner| runner.parted = Some(incarnation));
    }

    /// Replaces the grant of an abandoned incarnation, so that its runner rejects starts that are still in flight.
    pub fn revoke(&mut self, node: &NodeId, incarnation: Incarnation, now: Instant) {
        let grant = self.new_grant();
        self.change(node, now, |runner| {
            if runner.incarnation == Some(incarnation) {
                runner.grant = grant;
                runner.acknowledged = None;
            }
        });
    }

    /// Assigns no tasks to the node until the given time.
    pub fn hold(&mut self, node: &NodeId, until: Instant, now: Instant) {
        self.change(node, now, |runner| runner.hold_until = Some(until));
    }

    /// Counts the slots of a new attempt as occupied, if it is on the node's current incarnation.
    pub fn take_slots(&mut self, node: &NodeId, incarnation: Incarnation, taken: Occupancy, now: Instant) {
        self.change(node, now, |runner| {
            if runner.incarnation == Some(incarnation) {
                runner.used = runner.used.saturating_add(taken.slots);
                runner.decisions = runner.decisions.saturating_add(taken.decisions);
            }
        });
    }

    /// Frees the slots of a finished attempt, and drops unsent queries about it.
    pub fn free_slots(
        &mut self,
        attempt: AttemptId,
        node: &NodeId,
        incarnation: Incarnation,
        freed: Occupancy,
        now: Instant,
    ) {
        self.change(node, now, |runner| {
            runner.query.remove(&attempt);
            if runner.incarnation == Some(incarnation) {
                runner.used = runner.used.saturating_sub(freed.slots);
                runner.decisions = runner.decisions.saturating_sub(freed.decisions);
            }
        });
    }

    /// Removes nodes that have left the cluster, send no heartbeats and have no calls in flight. A node is retained while
    /// `is_busy` returns true, which means that it still has attempts.
    pub fn remove_idle(&mut self, now: Instant, is_busy: impl Fn(&NodeId) -> bool) {
        let idle = self.iter().filter(|(node, runner)| {
            runner.member.is_none()
                && runner.outbox.is_empty()
                && runner.calls == 0
                && !runner.is_querying
                && runner.acknowledged.is_none_or(|at| now.since(at) > self.fresh)
                && !is_busy(node)
        });
        for node in idle.map(|(node, _)| node.clone()).collect::<Vec<_>>() {
            self.remove(&node);
        }
    }

    /// Changes a runner and updates the indices. Returns `None` if the node is not known.
    fn change<R>(&mut self, node: &NodeId, now: Instant, change: impl FnOnce(&mut Runner) -> R) -> Option<R> {
        let runner = self.list.get_mut(node)?;
        let result = change(runner);
        if runner.hold_until.is_some_and(|until| now >= until) {
            runner.hold_until = None;
        }
        let ready = runner.ready(now, self.fresh);
        let accepts = ready && runner.hold_until.is_none() && runner.seat != Some(Seat::Connected);
        let (room, decision_room) =
            if accepts { (runner.free(), runner.free_decision_slots()) } else { (0, 0) };
        let gains_slots = relist(&mut self.free, node, &mut runner.listed, room);
        let gains_decision_slots =
            relist(&mut self.free_for_decisions, node, &mut runner.listed_for_decisions, decision_room);
        if gains_slots || gains_decision_slots {
            self.opened.insert(node.clone());
        }
        // The last response is too old only after the instant `at + fresh`.
        let stale_at =
            runner.acknowledged.filter(|_| ready).map(|at| at + self.fresh + Duration::from_nanos(1));
        let turns_at = runner.hold_until.or(stale_at);
        if turns_at != runner.turns_at {
            if let Some(at) = runner.turns_at {
                self.turns.remove(&(at, node.clone()));
            }
            if let Some(at) = turns_at {
                self.turns.insert((at, node.clone()));
            }
            runner.turns_at = turns_at;
        }
        Some(result)
    }

    /// Updates a node's labels, slots, task kinds, users and capabilities.
    pub fn offer(&mut self, node: &NodeId, now: Instant, capacity: Capacity) {
        let Some(runner) = self.list.get_mut(node) else { return };
        let known = &runner.capacity;
        self.boots_seen += u64::from(known.boot.map(|it| it.id) != capacity.boot.map(|it| it.id));
        let is_worker = runner.seat.is_some();
        let labels = known.labels != capacity.labels
            || runner.labels.is_empty()
            || is_worker && known.kinds != capacity.kinds;
        if labels
            || known.kinds != capacity.kinds
            || known.slots != capacity.slots
            || known.users != capacity.users
            || known.abilities != capacity.abilities
        {
            self.renewed.insert(node.clone());
            self.opened.insert(node.clone());
        }
        if labels {
            let carried = capacity.labels.iter().map(|(key, value)| (key.clone(), value.clone()));
            let mut implied = vec![ANY.clone()];
            if is_worker {
                implied = capacity.kinds.iter().map(|kind| worker_label(kind)).collect();
            }
            let carried: Vec<Label> = implied.into_iter().chain(carried).collect();
            let before = std::mem::replace(&mut runner.labels, carried.clone());
            self.uncarry(node, before);
            for label in carried {
                self.carriers.entry(label).or_default().insert(node.clone());
            }
        }
        self.change(node, now, |runner| runner.capacity = capacity);
    }

    fn uncarry(&mut self, node: &NodeId, labels: Vec<Label>) {
        for label in labels {
            if let Some(nodes) = self.carriers.get_mut(&label) {
                nodes.remove(node);
                if nodes.is_empty() {
                    self.carriers.remove(&label);
                }
            }
        }
    }

    /// Schedules the deletion of an attempt's output. The node receives the request in the response to its next heartbeat.
    pub fn purge_output(&mut self, node: &NodeId, attempt: AttemptId) {
        let Some(runner) = self.list.get_mut(node) else { return };
        if runner.purged.len() >= PURGED_MAX {
            runner.purged.pop_front();
        }
        runner.purged.push_back(attempt);
    }

    /// Removes a node's runner from memory and from the indices.
    fn remove(&mut self, node: &NodeId) {
        let Some(mut runner) = self.list.remove(node) else { return };
        self.nodes.remove(node);
        relist(&mut self.free, node, &mut runner.listed, 0);
        relist(&mut self.free_for_decisions, node, &mut runner.listed_for_decisions, 0);
        if let Some(at) = runner.turns_at {
            self.turns.remove(&(at, node.clone()));
        }
        self.uncarry(node, runner.labels);
    }

    /// Updates the nodes that start or stop accepting work because a hold or a heartbeat has expired.
    pub fn tick(&mut self, now: Instant) {
        let due: Vec<NodeId> =
            self.turns.iter().take_while(|(at, _)| *at <= now).map(|(_, node)| node.clone()).collect();
        for node in due {
            self.change(&node, now, |_| ());
        }
    }
}

/// Quota of one kind of task, and its running attempts.
#[derive(Debug, Default)]
struct Kind {
    quota: Quota,
    /// Number of running attempts on all nodes together.
    running: u32,
    /// Number of running attempts on each node.
    on: BTreeMap<NodeId, u32>,
}

impl Kind {
    fn has_room_on(&self, node: &NodeId) -> bool {
        self.quota.per_node.is_none_or(|max| self.on.get(node).copied().unwrap_or(0) < max)
    }
}

/// Moves a node from the key `listed` of an index to `room`, or removes it if that is zero. Returns true if the
/// node has gained room.
fn relist(index: &mut FreeIndex, node: &NodeId, listed: &mut Option<u32>, room: u32) -> bool {
    let new = Some(room).filter(|room| *room > 0);
    let old = std::mem::replace(listed, new);
    if new != old {
        if let Some(free) = old {
            index.remove(&(Reverse(free), node.clone()));
        }
        if let Some(free) = new {
            index.insert((Reverse(free), node.clone()));
        }
    }
    new > old
}

fn less(on: &mut BTreeMap<NodeId, u32>, node: &NodeId) {
    if let Some(count) = on.get_mut(node) {
        *count = count.saturating_sub(1);
        if *count == 0 {
            on.remove(node);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queue::Need;

    fn capacity(slots: u32, zone: &str) -> Capacity {
        let labels = [("zone".to_owned(), zone.to_owned())].into();
        Capacity { slots, free: slots, labels, kinds: vec!["noop".to_owned()], ..Capacity::default() }
    }

    #[test]
    fn most_free_first_and_only_where_it_suits() {
        let now = Instant::from_nanos(5_000_000_000);
        let incarnation = Incarnation::from_u128(1);
        let mut runners = Fleet::new(Epoch(1), Duration::from_secs(3), now);
        let nodes: Vec<NodeId> = ["n1", "n2", "n3"].iter().map(|n| n.parse().expect("valid")).collect();
        for (node, (slots, zone)) in nodes.iter().zip([(2, "a"), (3, "b"), (3, "a")]) {
            runners.ensure(node);
            runners.offer(node, now, capacity(slots, zone));
            runners.change(node, now, |runner| {
                (runner.member, runner.incarnation, runner.acknowledged) =
                    (Some(incarnation), Some(incarnation), Some(now));
                runner.holds_grant = true;
            });
        }
        let need = |kind: &str, zone: Option<&str>| Need {
            kind: kind.to_owned(),
            labels: zone.map(|zone| ("zone".to_owned(), zone.to_owned())).into_iter().collect(),
            terms: Vec::new(),
            slots: 1,
            user: None,
            capabilities: Vec::new(),
            worker: None,
            versions: Default::default(),
            accepts_older: false,
            is_decision: false,
            avoids: crate::Avoids::Nothing,
            has_references: false,
        };
        let mut placed = Vec::new();
        while let Some(node) = runners.best(&need("noop", None), None).cloned() {
            placed.push(node.as_str().to_owned());
            runners.change(&node, now, |runner| runner.used += 1);
        }
        assert_eq!(placed, ["n2", "n3", "n1", "n2", "n3", "n1", "n2", "n3"]);
        assert!(!runners.any_free());
        for node in &nodes {
            runners.change(node, now, |runner| runner.used = 0);
        }
        assert_eq!(runners.best(&need("noop", Some("a")), None).map(NodeId::as_str), Some("n3"));
        assert_eq!(runners.best(&need("exec", None), None), None);
        assert_eq!(runners.best(&need("noop", Some("c")), None), None);

        let late = now + Duration::from_secs(4);
        runners.tick(late);
        assert_eq!(runners.best(&need("noop", None), None), None, "nobody has been heard of lately");
        runners.change(&nodes[0], late, |runner| {
            (runner.acknowledged, runner.hold_until) = (Some(late), Some(late + Duration::from_millis(1)));
        });
        assert_eq!(runners.best(&need("noop", None), None), None, "held");
        runners.take_opened();
        runners.tick(late + Duration::from_millis(1));
        assert_eq!(runners.take_opened().into_iter().collect::<Vec<_>>(), nodes[..1]);
        assert_eq!(runners.best(&need("noop", None), None), Some(&nodes[0]));
    }
}
