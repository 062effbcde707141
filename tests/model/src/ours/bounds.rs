//! Bounds of the model.

use std::fmt;
use std::time::Duration;

use election::{HoldDown, Settings};
use failpoints::Failpoints;

/// A kind of fault. Each fault costs one of [`Bounds::faults`]; how it ends (reconnected, restarted, …) is free, at any moment or
/// never.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    /// The process dies. It may be restarted.
    Crash,
    /// A node's network is gone.
    Cut,
    /// ZooKeeper has no majority.
    Outage,
    /// The process is stopped by a signal, or its machine is paused.
    Pause,
    /// A request was executed, its answer is lost.
    LoseAnswer,
    /// A request is lost.
    LoseRequest,
    /// A write is executed, or not, after its caller has been told that it failed.
    LateWrite,
    /// A request, or its answer, takes as long as it may.
    Slow,
    /// A node is not ready to lead for a while.
    Unready,
    /// The dispatcher of this term never serves.
    Unserved,
    /// Effects that a term fenced do not end in time.
    SlowEnd,
    /// The node is told to stop.
    Stop,
    /// The leader is told to hand over.
    Handover,
    /// The dispatcher says that the term cannot go on.
    Resign,
    /// Another node gets a higher priority.
    Priority,
    /// Something blocks a thread of the leader: the watchdog gives its term up, and its effects do not end.
    Wedge,
    /// A node reaches ZooKeeper and no other node.
    Isolate,
    /// The link between two nodes fails.
    Sever,
    /// A node's large requests to ZooKeeper fail, while its lease holds.
    Choke,
}

impl Kind {
    /// Every kind of fault.
    pub const ALL: [Self; 19] = [
        Self::Crash,
        Self::Cut,
        Self::Outage,
        Self::Pause,
        Self::LoseAnswer,
        Self::LoseRequest,
        Self::LateWrite,
        Self::Slow,
        Self::Unready,
        Self::Unserved,
        Self::SlowEnd,
        Self::Stop,
        Self::Handover,
        Self::Resign,
        Self::Priority,
        Self::Wedge,
        Self::Isolate,
        Self::Sever,
        Self::Choke,
    ];
}

/// State in which the model begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// Three nodes have just joined.
    Cold,
    /// A node has led for a while.
    Warm,
}

/// Bounds of the states that are searched.
#[derive(Clone, Debug)]
pub struct Bounds {
    /// State in which the model begins.
    pub start: Start,
    /// Number of nodes, up to 3.
    pub nodes: usize,
    /// Number of faults in all.
    pub faults: u8,
    /// Kinds of faults.
    pub kinds: Vec<Kind>,
    /// `true` if a value that was read or answered may be overtaken on its way to the node by anything else that happens at that
    /// instant.
    pub overtaking: bool,
    /// Units from elected to serving, and from resigning to effects ended.
    pub serve: u8,
    /// Units from the last disturbance to a serving leader.
    pub recovery: u8,
    /// Units from being told to stop to having left.
    pub stop: u8,
    /// Units from the last sign of life to the end of a session at the earliest. No more than the lease, so that nothing rests on
    /// a margin.
    pub expires_min: u8,
    /// Largest number of steps, nearest first.
    pub steps_max: Option<usize>,
    /// Bugs to plant.
    pub failpoints: Failpoints,
}

/// The time that all others are multiples of. As long as none of them is 0 the length does not matter.
pub(super) const UNIT: Duration = Duration::from_secs(1);

/// Units from the send instant of a probe to the end of the lease: T − margin.
pub(super) const LEASE: u8 = 2;
/// Units from the last sign of life to the end of a session at the latest: one tick more than at the earliest.
pub(super) const EXPIRES_MAX: u8 = 3;
/// ZooKeeper has a majority again: past the point where sessions are given up.
pub(super) const OUTAGE_MAX: u8 = 7;
/// A call is answered, or given up, within this.
pub(super) const CALL: u8 = 1;
/// A join, likewise.
pub(super) const JOIN: u8 = 2;
/// A failed term keeps its node out of the line.
pub(super) const HOLD: HoldDown = HoldDown { first: UNIT.saturating_mul(2), max: UNIT.saturating_mul(4) };

impl Bounds {
    /// Returns bounds with all kinds of faults, `faults` of them.
    pub fn new(start: Start, faults: u8) -> Self {
        Self {
            start,
            nodes: 3,
            faults,
            kinds: Kind::ALL.to_vec(),
            overtaking: false,
            serve: 2,
            // T and a tick are 3 of them. One less does not hold.
            recovery: if faults <= 1 { 4 } else { 12 },
            stop: 10,
            expires_min: LEASE,
            steps_max: None,
            failpoints: Failpoints::none(),
        }
    }

    /// Returns bounds that fit into a minute without optimisation.
    pub fn small() -> Vec<Self> {
        let quick = |kind: &Kind| !matches!(kind, Kind::Outage | Kind::Pause);
        let mut one = Self::new(Start::Warm, 1);
        one.kinds.retain(quick);
        let mut two = Self::new(Start::Warm, 1).kinds(&[Kind::Outage, Kind::Pause]);
        two.nodes = 2;
        vec![one, two]
    }

    /// Returns bounds that fit into ten minutes of a release build, and 6 GB.
    pub fn full() -> Vec<Self> {
        let calls = [
            Kind::LoseAnswer,
            Kind::LoseRequest,
            Kind::LateWrite,
            Kind::Slow,
            Kind::Unserved,
            Kind::SlowEnd,
            Kind::Resign,
        ];
        let mut any_two = Self::new(Start::Warm, 2);
        any_two.steps_max = Some(5_000_000);
        vec![
            Self::new(Start::Cold, 0),
            Self::new(Start::Warm, 1),
            Self::new(Start::Warm, 2).kinds(&calls),
            Self::new(Start::Warm, 2).kinds(&[
                Kind::Isolate,
                Kind::Sever,
                Kind::Choke,
                Kind::Priority,
                Kind::Handover,
            ]),
            any_two,
        ]
    }

    /// Plants `bug`.
    pub fn planted(mut self, bug: failpoints::Bug) -> Self {
        self.failpoints = bug.planted();
        self
    }

    /// Lets answers be overtaken.
    pub fn overtaking(mut self) -> Self {
        self.overtaking = true;
        self
    }

    /// Allows only these kinds of faults.
    pub fn kinds(mut self, kinds: &[Kind]) -> Self {
        self.kinds = kinds.to_vec();
        self
    }

    /// The settings that production has, in its proportions, in units.
    pub(super) fn settings(&self, node: usize) -> Settings {
        let units = |count: u8| UNIT * u32::from(count);
        Settings {
            node: super::zk::name(node),
            eligible: true,
            claim_grace: units(1),
            serve_deadline: units(self.serve),
            end_deadline: units(self.serve),
            hysteresis: units(1),
            suspend_max: units(EXPIRES_MAX),
            give_up: units(6),
            response_timeout: units(CALL + 1),
            join: units(JOIN + 1),
            retry: units(1),
            refresh: units(3),
            forgive_after: units(4),
            // With it, the one refresh that is ever drawn is neither shorter nor longer.
            seed: SEED,
            failpoints: self.failpoints.clone(),
        }
    }

    /// Returns whether the example with this index can be reached within these bounds.
    pub(super) fn expects(&self, index: usize) -> bool {
        let has = |kind| self.faults > 0 && self.steps_max.is_none() && self.kinds.contains(&kind);
        match index {
            0 => true,
            1 => has(Kind::Crash),
            2 => has(Kind::Cut),
            3 => has(Kind::Handover),
            4 => has(Kind::Stop),
            _ => has(Kind::Cut),
        }
    }
}

/// See [`Bounds::settings`].
const SEED: u64 = 2108;

impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { start, nodes, faults, kinds, overtaking, steps_max, .. } = self;
        write!(f, "{nodes} nodes, {start:?} start, at most {faults} faults of ")?;
        if kinds.len() == Kind::ALL.len() {
            write!(f, "{} kinds", kinds.len())?;
        } else {
            write!(f, "{kinds:?}")?;
        }
        if *overtaking {
            f.write_str(", answers may be overtaken")?;
        }
        steps_max.map_or(Ok(()), |steps| write!(f, ", the nearest {steps} steps"))
    }
}
