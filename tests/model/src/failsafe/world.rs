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
    /// The node whose session owns the service's `holder` znode.
    pub(super) holder: Option<usize>,
    /// True if the service's `term` makes the next holder wait for the grace.
    pub(super) is_held: bool,
    /// The time for which the attempt on n1 still runs.
    pub(super) attempt: u8,
    /// The rest of the fence and the tolerance, as the leaders count them.
    pub(super) countdown: u8,
    /// True once a second attempt runs.
    pub(super) is_replaced: bool,
    /// True once promises have kept the subject. Recorded only for [`Goal::TakesOverAfterPromises`].
    pub(super) was_kept: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Node {
    pub(super) is_up: bool,
    pub(super) is_enabled: bool,
    pub(super) has_session: bool,
    /// Zero for a node that an operator has released, which stays off.
    pub(super) identity: u8,
    /// The ledger. Its copy of the roster is also the one on disk.
    pub(super) history: History,
    /// True if the file makes the next daemon wait.
    pub(super) must_wait: bool,
    /// For each pending node in the copy, the time until this node may admit it.
    pub(super) sponsored: [Option<u8>; NODES],
    /// The version of the roster that the driver's next pass uses, if it lags.
    pub(super) lagging: Option<Table>,
    /// The time since the membership in the node's entry ended. Counted only if nodes can be forgotten.
    pub(super) absence: u8,
    pub(super) tenure: Option<Tenure>,
    /// The time for which the address stays in the kernel without a renewal.
    pub(super) address: u8,
    pub(super) round: Option<Round>,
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
    /// Returns a cluster at rest, in which n1 has the subject.
    pub(super) fn new(scenario: &Scenario, rules: &Rules) -> Self {
        let copy = std::array::from_fn(|node| u8::from(node < scenario.members));
        let nodes = copy.map(|identity| identity != 0).map(|is_member| Node {
            is_up: is_member,
            is_enabled: true,
            has_session: is_member,
            identity: 1,
            history: if is_member {
                History { standing: Standing::Admitted, ..History::new(copy) }
            } else {
                History::new(NO_NODES)
            },
            must_wait: is_member,
            sponsored: [None; NODES],
            lagging: None,
            absence: 0,
            tenure: None,
            address: 0,
            round: None,
        });
        let row = |node| Row { node, identity: 1, is_present: true, is_admitted: true, abstains: false };
        let mut world = Self {
            nodes,
            roster: std::array::from_fn(|node| (node < scenario.members).then(|| row(node))),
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
            Event::Expire(node) => self.expire(node)?,
            Event::Crash(node) => self.crash(node)?,
            Event::Stop(node) => self.stop(node)?,
            Event::Start(node) => self.start(node, false)?,
            Event::Switch(node) => self.start(node, true)?,
            Event::Wipe(node) => self.wipe(node)?,
            Event::Forget(witness, node) => self.forget(witness, node)?,
            Event::Retire(by, node) => self.retire(by, node)?,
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
        self.rules.call(node, self.world.nodes[node].history, call).ticks
    }

    fn tick(&mut self) {
        let (horizon, gap_max) = (self.rules.horizon, self.scenario.gap_max);
        let older = |age: Option<u8>| age.map(|age| age + 1).filter(|age| *age < horizon);
        let mut is_kept = self.world.attempt > 1 && self.world.countdown <= 1;
        for index in 0..NODES {
            let is_absent = self.row(index).is_some_and(|row| !row.is_present);
            let has_lease = self.world.holder == Some(index);
            let node = &mut self.world.nodes[index];
            is_kept |= !has_lease && node.address > self.rules.grace;
            node.address = node.address.saturating_sub(1);
            node.history.promised = older(node.history.promised);
            node.history.assumed = older(node.history.assumed);
            node.sponsored = node.sponsored.map(|wait| wait.map(|wait| wait.saturating_sub(1)));
            // A round ends when its own promise does, because the responses can no longer extend anything.
            node.round = node.round.map(|round| Round { age: round.age + 1, ..round });
            node.round = node.round.filter(|round| round.age < round.answers[index]);
            if let Some(tenure) = &mut node.tenure {
                tenure.gap += u8::from(gap_max.is_some() && !has_lease && tenure.promised == 0);
                tenure.wait = tenure.wait.saturating_sub(1);
                tenure.promised = tenure.promised.saturating_sub(1);
            }
            if let Some(gap_max) = gap_max {
                node.absence = (node.absence + u8::from(is_absent)).min(gap_max + 1);
                if node.tenure.is_some_and(|tenure| tenure.gap > gap_max) {
                    self.release(index);
                }
            }
        }
        self.world.attempt = self.world.attempt.saturating_sub(1);
        self.world.countdown = self.world.countdown.saturating_sub(1);
        self.world.was_kept |= is_kept && self.scenario.goals.contains(&Goal::TakesOverAfterPromises);
        self.reach_if(is_kept, Goal::KeptByPromises);
        self.reach_if(is_kept && self.row(0).is_none() && self.has_subject(0), Goal::KeptWhileForgotten);
        let is_tolerated = (1..=self.scenario.tolerance()).contains(&self.world.countdown);
        self.reach_if(is_tolerated && self.world.attempt > 0, Goal::KeptByTolerance);
    }
}
