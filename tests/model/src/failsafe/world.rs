//! The state of the model, its invariants and the passage of time.

use promises::Standing;

use super::event::{Event, NODES};
use super::rules::{Call, History, Identities, NO_NODES, Row, Rules, Table};
use super::scenario::{Bug, Goal, Scenario, Subject};

/// One state. All durations are in ticks.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct World {
    pub(super) nodes: [Node; NODES],
    pub(super) roster: Table,
    /// For each name, the time since the membership in its entry ended. Counted only as far as a rule of the scenario reads it.
    pub(super) absence: [u8; NODES],
    /// The rest of the restore delay. Not set before a restore.
    pub(super) restore_delay: Option<u8>,
    /// The node whose session owns the service's `holder` znode.
    pub(super) holder: Option<usize>,
    /// True if the service's `term` makes the next holder wait for the grace.
    pub(super) is_held: bool,
    /// The time for which the attempt on m1 still runs.
    pub(super) attempt: u8,
    /// The rest of the fence and the tolerance, as the leaders count them.
    pub(super) countdown: u8,
    /// True once a second attempt runs.
    pub(super) is_replaced: bool,
    /// True once promises have kept the subject. Recorded only for [`Goal::TakesOverAfterPromises`].
    pub(super) was_kept: bool,
}

/// A machine with its disk and its daemon.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Node {
    pub(super) is_up: bool,
    pub(super) is_enabled: bool,
    pub(super) has_session: bool,
    /// True if an operator has released the node, so that the machine remains off.
    pub(super) is_released: bool,
    /// The name of the latest daemon that used the disk.
    pub(super) name: usize,
    /// That daemon's previous name, until its entry has the new one.
    pub(super) former: Option<usize>,
    /// The machine on which that daemon ran.
    pub(super) written_on: usize,
    /// True if the disk has not been copied, and the machine not rebooted, since that daemon started.
    pub(super) has_same_lock: bool,
    /// Zero for an empty disk.
    pub(super) identity: u8,
    /// An unused identity. Each machine has its own residue modulo [`NODES`].
    pub(super) next_identity: u8,
    pub(super) cluster: Cluster,
    /// The ledger. Its copy of the roster is also the one on disk.
    pub(super) history: History,
    /// True if the file makes the next daemon wait.
    pub(super) must_wait: bool,
    /// For each pending node in the copy, the time until this node may admit it.
    pub(super) sponsored: [Option<u8>; NODES],
    /// The version of the roster that the driver's next pass uses, if it lags.
    pub(super) lagging: Option<Table>,
    /// True while the removal of the node's own entry can still be committed.
    pub(super) is_leaving: bool,
    pub(super) tenure: Option<Tenure>,
    /// The time for which the address stays in the kernel without a renewal.
    pub(super) address: u8,
    pub(super) round: Option<Round>,
}

impl Node {
    /// Returns a machine that has never run a daemon.
    pub(super) const fn blank(index: usize) -> Self {
        Self {
            is_up: false,
            is_enabled: true,
            has_session: false,
            is_released: false,
            name: index,
            former: None,
            written_on: index,
            has_same_lock: false,
            identity: 0,
            next_identity: index as u8 + 1,
            cluster: Cluster::Current,
            history: History::new(NO_NODES),
            must_wait: false,
            sponsored: [None; NODES],
            lagging: None,
            is_leaving: false,
            tenure: None,
            address: 0,
            round: None,
        }
    }

    /// Returns true if the daemon may extend the attempt. A daemon with another name or disk does not adopt it.
    pub(super) const fn owns_attempt(&self) -> bool {
        self.name == 0 && self.identity == 1 && self.written_on == 0
    }
}

/// The relation of a disk's cluster to the one in ZooKeeper.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Cluster {
    Current,
    /// A restore has replaced the cluster, and the node has not noticed.
    Replaced,
    /// The node has noticed the restore. It cannot join with this disk.
    Foreign,
}

/// A node's right to a service that it has taken and not released.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Tenure {
    /// True if no other node has taken the service since.
    pub(super) is_latest: bool,
    /// The time until the node may add the address.
    pub(super) wait: u8,
    /// The rest of its promises.
    pub(super) promised: u8,
    /// The time without a lease and without promises. Counted only if nodes can be forgotten.
    pub(super) gap: u8,
}

/// A binding request in flight.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Round {
    pub(super) asked: Identities,
    pub(super) age: u8,
    /// The duration of each node's promise, or zero.
    pub(super) answers: [u8; NODES],
}

impl World {
    /// Returns a cluster at rest, in which m1 has the subject.
    pub(super) fn new(scenario: &Scenario, rules: &Rules) -> Self {
        let copy = std::array::from_fn(|index| if index < scenario.members { index as u8 + 1 } else { 0 });
        let member = |index: usize| Node {
            is_up: true,
            has_session: true,
            has_same_lock: true,
            identity: copy[index],
            next_identity: copy[index] + NODES as u8,
            history: History { standing: Standing::Admitted, ..History::new(copy) },
            must_wait: true,
            ..Node::blank(index)
        };
        let mut world = Self {
            nodes: std::array::from_fn(
                |index| if copy[index] == 0 { Node::blank(index) } else { member(index) },
            ),
            roster: std::array::from_fn(|index| {
                (copy[index] != 0).then(|| Row::new(index, index, copy[index]))
            }),
            absence: [0; NODES],
            restore_delay: None,
            holder: None,
            is_held: false,
            attempt: 0,
            countdown: 0,
            is_replaced: false,
            was_kept: false,
        };
        match scenario.subject {
            Subject::Service => {
                (world.holder, world.is_held) = (Some(0), true);
                let first = &mut world.nodes[0];
                first.tenure = Some(Tenure { is_latest: true, wait: 0, promised: 0, gap: 0 });
                (first.history.has_claim, first.address) = (true, rules.grace);
            }
            Subject::Attempt { tolerance } => {
                (world.attempt, world.countdown) = (rules.fence + tolerance, rules.fence + tolerance);
            }
        }
        world
    }

    /// Returns the invariant that this state violates.
    pub(super) fn violation(&self) -> Option<&'static str> {
        if self.nodes.iter().filter(|node| node.address > 0).count() > 1 {
            return Some("two nodes have the address");
        }
        (self.is_replaced && self.attempt > 0).then_some("two attempts are running")
    }
}

/// Applies events to a state.
pub(super) struct Stepper<'a> {
    pub(super) scenario: &'a Scenario,
    pub(super) rules: Rules,
    pub(super) world: World,
    /// The goals that any step so far has reached.
    pub(super) reached: Vec<Goal>,
}

impl Stepper<'_> {
    /// Applies an event. Returns `None` if it cannot occur, and may then have changed the state.
    pub(super) fn step(&mut self, event: Event) -> Option<()> {
        match event {
            Event::Tick => self.tick(),
            Event::Round(node) => self.round(node)?,
            Event::Send(node) => self.send(node)?,
            Event::Deliver(holder, node) => self.deliver(holder, node)?,
            Event::Conclude(node) => self.conclude(node)?,
            Event::Take(node) => self.take(node)?,
            Event::Release(node) => self.release(node)?,
            Event::Resume(node) => self.resume(node)?,
            Event::Heartbeat => self.heartbeat()?,
            Event::Abandon(node) => self.abandon(node)?,
            Event::Sync(node) => self.sync(node)?,
            Event::Lag(node) => self.lag(node)?,
            Event::Resign(node) => self.resign(node)?,
            Event::Leave(node) => self.leave(node)?,
            Event::Expire(node) => self.expire(node)?,
            Event::Crash(node) => self.crash(node)?,
            Event::Stop(node) => self.stop(node)?,
            Event::Start(node) => self.start(node, self.world.nodes[node].name)?,
            Event::StartAs(node, name) => self.start(node, name)?,
            Event::Switch(node) => self.switch(node)?,
            Event::PowerOff(node) => self.power_off(node),
            Event::Revert(node) => self.revert(node),
            Event::Wipe(node) => self.wipe(node)?,
            Event::CopyDisk(node, original) => self.copy_disk(node, original)?,
            Event::Forget(witness, name) => self.forget(witness, name)?,
            Event::Retire(name) => self.retire(name)?,
            Event::Restore => self.restore()?,
        }
        self.renew_addresses();
        Some(())
    }

    pub(super) fn has(&self, bug: Bug) -> bool {
        self.scenario.bug == Some(bug)
    }

    pub(super) fn reach_if(&mut self, condition: bool, goal: Goal) {
        if condition && !self.reached.contains(&goal) {
            self.reached.push(goal);
        }
    }

    /// Calls a node's ledger. Returns `None` if the call is denied.
    pub(super) fn call(&mut self, node: usize, call: Call) -> Option<u8> {
        self.rules.call(&self.world.nodes[node], call).ticks
    }

    pub(super) fn tick(&mut self) {
        let (horizon, gap_max) = (self.rules.horizon, self.scenario.gap_max);
        let older = |age: Option<u8>| age.map(|age| age + 1).filter(|age| *age < horizon);
        let mut is_kept = self.world.attempt > 1 && self.world.countdown <= 1;
        for index in 0..NODES {
            let has_lease = self.world.holder == Some(index);
            let node = &mut self.world.nodes[index];
            is_kept |= !has_lease && node.address > self.rules.grace;
            node.address = node.address.saturating_sub(1);
            node.history.promised = older(node.history.promised);
            node.history.assumed = older(node.history.assumed);
            node.history.restored = older(node.history.restored);
            node.history.opened = older(node.history.opened);
            node.sponsored = node.sponsored.map(|wait| wait.map(|wait| wait.saturating_sub(1)));
            // A round ends when its own promise does, because the responses can no longer extend anything.
            node.round = node.round.map(|round| Round { age: round.age + 1, ..round });
            node.round = node.round.filter(|round| round.age < round.answers[node.name]);
            if let Some(tenure) = &mut node.tenure {
                tenure.gap += u8::from(gap_max.is_some() && !has_lease && tenure.promised == 0);
                tenure.wait = tenure.wait.saturating_sub(1);
                tenure.promised = tenure.promised.saturating_sub(1);
            }
            if gap_max.is_some() && node.tenure.map(|tenure| tenure.gap) > gap_max {
                self.release(index);
            }
        }
        let absence_max = gap_max.map_or(0, |gap_max| gap_max + 1).max(self.scenario.vacancy);
        for row in self.world.roster.iter().flatten().filter(|row| row.member.is_none()) {
            self.world.absence[row.name] = absence_max.min(self.world.absence[row.name] + 1);
        }
        self.world.attempt = self.world.attempt.saturating_sub(1);
        self.world.countdown = self.world.countdown.saturating_sub(1);
        self.count_restore_delay();
        self.world.was_kept |= is_kept && self.scenario.goals.contains(&Goal::TakesOverAfterPromises);
        self.reach_if(is_kept, Goal::KeptByPromises);
        self.reach_if(
            is_kept && self.row(0).is_none_or(|row| row.identity != 1) && self.has_subject(0),
            Goal::KeptWhileUnlisted,
        );
        let is_tolerated = (1..=self.scenario.tolerance()).contains(&self.world.countdown);
        self.reach_if(is_tolerated && self.world.attempt > 0, Goal::KeptByTolerance);
    }
}
