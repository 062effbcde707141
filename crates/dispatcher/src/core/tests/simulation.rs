//! The core in a simulated world: runners that honour grants and rights to run, calls that are lost, late or answered
//! into the void, crashes of runners and leaders, a wall clock that jumps, and a log of which only a prefix survives.
//!
//! Checked at every step: no two attempts of a fenced task run at a time; a task whose success was acknowledged is
//! never started again; what was acknowledged is never lost; ticks do not overlap that must not. At the end, once nothing
//! fails any more, every task becomes final, every tick of a schedule is one task, and so is the hook of every failure.

mod checks;
mod failsafe;
mod farewells;
mod feed;
mod fences;
mod leader;
mod machine;
mod one_way;
mod operations;
mod runners;
mod scenarios;
mod schedules;
mod steps;
mod tolerance;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use attempts::Fence;
use clock::Instant;
use failpoints::Failpoints;
use lifecycle::Progress;
use notices::Failure;
use placement::{Batch, MemberInfo, Query, QueryResponse, StartResult};
use proto::api::{Submission, Submitted};
use proto::leader::{Heartbeat, HeartbeatReply, OutcomeReport};
use proto::level::Levels;
use proto::runner::{Capacity, Inventory, NODE_STOPPED, Outcome, Presence, Refusal, StartReply};
use proto::schedule::ScheduleName;
use proto::task::{AttemptEnd, Condition, Dependency, Limit, LostPolicy, Rules, TaskSpec, TaskState};
use proto::{AttemptId, ClusterId, Epoch, FencingToken, Grant, Incarnation, NodeId, TaskId};
use rand::SeedableRng;
use rand::rngs::StdRng;
use task_engine::{Effect, Now, Settings};
use task_store::{Database, Task, hook_of};

use self::fences::Setup;
use self::machine::{Boot, Machine, under_shim};
use self::one_way::Inbound;
use crate::core::Core;
use crate::core::bulk::Bulk;
use crate::storage::{Change, Live};
use crate::tests::sized;

const FENCE_MS: u64 = 500;
const SESSION_MS: u64 = 60;
const DRIFT_MS: u64 = 10;
/// Beyond whatever the wall clock may be set back by.
const SKEW_MS: u64 = 10_000_000;
const SLOTS: u32 = 2;
const NODES: usize = 3;
/// What a planned restart asks for.
const LEAVE_MS: u64 = 700;

struct Group {
    changes: Vec<Change>,
    effects: Vec<Effect>,
    failures: Vec<Failure>,
    submitted: Vec<TaskId>,
    scheduled: Vec<ScheduleName>,
    acks: Option<(usize, Vec<AttemptId>)>,
    /// What operators had set by then.
    set: operations::Set,
}

struct SimulatedCluster {
    ms: u64,
    /// How far the wall clock is ahead of that.
    skew_ms: u64,
    epoch: u64,
    /// Settings of the next leader.
    setup: Setup,
    core: Core,
    log: BTreeMap<u128, (u64, Option<bytes::Bytes>)>,
    pending: VecDeque<Group>,
    machines: Vec<Machine>,
    submitted: u128,
    /// Acknowledged to whoever submitted them.
    accepted: BTreeSet<TaskId>,
    /// Schedules that were acknowledged to whoever added them.
    scheduled: BTreeSet<ScheduleName>,
    /// Success acknowledged to the runner.
    done: BTreeSet<TaskId>,
    starts: u64,
    /// Attempts that a daemon found running and went on with.
    adopted: u64,
    /// Granted for planned restarts.
    extended: u64,
    /// Daemons that were stopped in order, with everything that they had.
    parted: Vec<(NodeId, Incarnation, BTreeSet<AttemptId>)>,
    /// What operators have set, as far as it is durable.
    set: operations::Set,
    /// By a person.
    retried: BTreeSet<TaskId>,
    /// Failures that were named in a leader's log.
    told: Vec<Failure>,
    /// State of each task, as the feed of changes tells it.
    known: BTreeMap<TaskId, TaskState>,
    bulk: Option<Bulk>,
}

fn at(ms: u64) -> Instant {
    Instant::default() + Duration::from_millis(ms)
}

fn lead(log: &BTreeMap<u128, (u64, Option<bytes::Bytes>)>, epoch: u64, now: Now, setup: Setup) -> Core {
    let live = log.iter().filter_map(|(key, (revision, body))| {
        Some(Live { key: *key, revision: *revision, body: body.clone()? })
    });
    let db = Database::replay(live).expect("what was written can be read");
    let fence_after = Duration::from_millis(setup.fence_ms);
    let fence = Fence::new(
        now.at,
        Duration::from_millis(SESSION_MS),
        db.meta().usual().max(fence_after),
        Duration::from_millis(DRIFT_MS),
    );
    let settings = Settings {
        token: FencingToken { cluster: ClusterId::from_u128(1), epoch: Epoch(epoch) },
        fence_after,
        retention: crate::Retention {
            count: 100_000,
            age: Duration::from_secs(1_000_000),
            ..crate::Retention::default()
        },
        disconnect_tolerance_max: Duration::from_secs(3_600),
        ledger: None,
        archive_backlog_bytes: None,
        queue_tasks_max: 100_000,
        payload_inline_max: 64,
        priority_ageing: Duration::from_secs(60),
        on_failure: crate::OnFailure { command: None, retries: 0 },
        levels: tokio::sync::watch::channel(Arc::new(Levels { cluster: setup.level, members: Vec::new() })).1,
        absent: tokio::sync::watch::channel(Default::default()).1,
        failpoints: Failpoints::none(),
    };
    Core::recover(
        settings,
        db,
        fence,
        Duration::from_millis(400),
        StdRng::seed_from_u64(epoch),
        now,
        &Progress::default(),
    )
}

impl SimulatedCluster {
    fn new() -> Self {
        let machines = (0..NODES).map(Machine::new);
        let log = BTreeMap::new();
        let mut world = Self {
            ms: 1_000,
            epoch: 1,
            skew_ms: SKEW_MS,
            setup: Setup::default(),
            core: lead(&log, 1, Now { at: at(1_000), wall_ms: 1_000 + SKEW_MS }, Setup::default()),
            log,
            pending: VecDeque::new(),
            machines: machines.collect(),
            submitted: 0,
            accepted: BTreeSet::new(),
            scheduled: BTreeSet::new(),
            done: BTreeSet::new(),
            starts: 0,
            adopted: 0,
            extended: 0,
            parted: Vec::new(),
            set: operations::Set::default(),
            retried: BTreeSet::new(),
            told: Vec::new(),
            known: BTreeMap::new(),
            bulk: None,
        };
        world.members();
        world
    }

    fn now(&self) -> Now {
        Now { at: at(self.ms), wall_ms: self.ms + self.skew_ms }
    }

    fn members(&mut self) {
        self.publish_levels();
        let present = self.machines.iter().filter(|machine| machine.reachable());
        let members: Vec<_> = present.map(Machine::member).collect();
        self.core.engine.members(self.now(), &members);
    }

    fn advance(&mut self, ms: u64) {
        self.ms += ms;
        self.enforce();
        let now = self.now();
        self.core.tick(now);
        self.core.engine.maintain_fences(now);
        self.write(Vec::new(), None);
    }
}
