//! A simulation of the core: runners that honor grants and rights to run, calls and responses that are lost or late, crashes of
//! runners and leaders, a wall clock that jumps, and a log of which only a prefix survives.
//!
//! Checked at every step: two attempts of a fenced task never overlap; a task whose success was acknowledged never starts again;
//! acknowledged changes are never lost; ticks obey their overlap policy. Checked at the end, once all faults have stopped: every
//! task reaches a final state, and every tick of a schedule and every failure hook has exactly one task.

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
use proto::runner::{Capacity, Inventory, NODE_STOPPED, Outcome, Presence, RunnerError, StartReply};
use proto::schedule::ScheduleName;
use proto::task::{AttemptEnd, Condition, Dependency, Limit, LostPolicy, Rules, TaskSpec, TaskState};
use proto::{AttemptId, ClusterId, Epoch, FencingToken, Grant, Incarnation, NodeId, TaskId};
use rand::SeedableRng;
use rand::rngs::StdRng;
use task_engine::testing::{LeaderCore, placement_model, sized};
use task_engine::{Effect, Now, Settings};
use task_store::{Database, Task, hook_of};

use self::fences::Setup;
use self::machine::{Boot, Machine, under_shim};
use self::one_way::Inbound;
use crate::core::Core;
use crate::core::bulk::Bulk;
use crate::storage::{Change, Live};

const FENCE_MS: u64 = 500;
const SESSION_MS: u64 = 60;
const DRIFT_MS: u64 = 10;
/// Initial offset of the wall clock, which exceeds any amount by which it may be set back.
const SKEW_MS: u64 = 10_000_000;
const SLOTS: u32 = 2;
const NODES: usize = 3;
/// The fence extension that a planned restart requests.
const LEAVE_MS: u64 = 700;

struct Group {
    changes: Vec<Change>,
    effects: Vec<Effect>,
    failures: Vec<Failure>,
    submitted: Vec<TaskId>,
    scheduled: Vec<ScheduleName>,
    acks: Option<(usize, Vec<AttemptId>)>,
    /// The operator settings as of this group.
    set: operations::Set,
}

struct SimulatedCluster {
    ms: u64,
    /// Offset of the wall clock from `ms`.
    skew_ms: u64,
    epoch: u64,
    /// Settings of the next leader.
    setup: Setup,
    core: Core,
    log: BTreeMap<u128, (u64, Option<bytes::Bytes>)>,
    pending: VecDeque<Group>,
    machines: Vec<Machine>,
    submitted: u128,
    /// Tasks whose submission was acknowledged.
    accepted: BTreeSet<TaskId>,
    /// Schedules whose addition was acknowledged.
    scheduled: BTreeSet<ScheduleName>,
    /// Tasks whose success was acknowledged to the runner.
    done: BTreeSet<TaskId>,
    starts: u64,
    /// Number of attempts that restarted daemons have adopted.
    adopted: u64,
    /// Number of fence extensions for planned restarts.
    extended: u64,
    /// Daemons that were stopped gracefully, each with all of its attempts.
    parted: Vec<(NodeId, Incarnation, BTreeSet<AttemptId>)>,
    /// The durable operator settings.
    set: operations::Set,
    /// Tasks that were retried manually.
    retried: BTreeSet<TaskId>,
    /// Failures that a leader has logged.
    told: Vec<Failure>,
    /// The state of each task according to the change feed.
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
        values: None,
        queue_tasks_max: 100_000,
        payload_inline_max: 64,
        priority_ageing: Duration::from_secs(60),
        // The placement model orders by rank alone.
        priority_overtakes_max: 0,
        on_failure: crate::OnFailure { command: None, retries: 0 },
        levels: task_engine::testing::levels(setup.level),
        absent: Default::default(),
        guards_reboots: false,
        verified_clock: Default::default(),
        time_slices: Default::default(),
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
        self.core.engine.members(self.now(), &members, Default::default());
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
