//! Fixtures for the tests of the engine, its controllers and the dispatcher, and access to the engine's private state.
//!
//! Each fixture is generic over a [`LeaderCore`], so a test runs with only the controllers that it needs.
//!
//! | Fixture | Provides |
//! |---|---|
//! | [`Cluster`] | Nodes that send heartbeats and outcomes; [`queue_keys`] adds tasks that run in rounds |
//! | [`workers::Leader`] | Worker sessions and their leases; [`values`] adds uploads |
//! | [`retention::Cluster`] | A standby, and a wall clock that advances by days |
//! | [`Log`] | Successive leaders, for tests that call each stage themselves |

mod cluster;
pub mod ledger;
mod log;
pub mod placement_model;
pub mod queue_keys;
pub mod retention;
mod turn;
pub mod values;
pub mod workers;

use std::time::Duration;

use attempts::Attempts;
use placement::Fleet;
use proto::level::Levels;
use proto::status::LogStatus;
use proto::{ClusterId, Epoch, FencingToken};
use task_store::{Database, Retention};

use super::Engine;
use crate::{Fences, Latest, Now, Settings, StartConditions, Workers};

pub use coord::log::Change;

pub use self::cluster::{Cluster, INCARNATION, Node, capacity, heartbeat, outcome};
pub use self::log::Log;
pub use self::turn::{EngineOnly, LeaderCore, recover};

/// Mutable access to the fields of an [`Engine`].
#[derive(Debug)]
#[expect(missing_docs, reason = "the fields are those of the engine")]
pub struct Internals<'a> {
    pub settings: &'a mut Settings,
    pub db: &'a mut Database,
    pub fleet: &'a mut Fleet,
    pub attempts: &'a mut Attempts,
    pub fences: &'a mut Fences,
    pub workers: &'a mut Workers,
    pub start_conditions: &'a mut StartConditions,
    pub dispatch_due: &'a mut bool,
}

impl Internals<'_> {
    /// Changes the settings, including those that the parts have copied: the ledger and `fence_after`.
    pub fn reconfigure(self, change: impl FnOnce(&mut Settings)) {
        change(self.settings);
        self.fences.reconfigure(self.settings);
        self.workers.reconfigure(self.settings.fence_after);
    }
}

impl Engine {
    /// Returns the private state.
    pub fn internals(&mut self) -> Internals<'_> {
        let Self { settings, db, fleet, attempts, fences, workers, start_conditions, dispatch_due, .. } =
            self;
        Internals { settings, db, fleet, attempts, fences, workers, start_conditions, dispatch_due }
    }
}

/// Returns the time `ms` milliseconds after the origin of both clocks.
pub const fn at(ms: u64) -> Now {
    Now { at: clock::Instant::from_nanos(ms * 1_000_000), wall_ms: ms }
}

/// Returns the settings of a leader at the first feature level that purges little.
pub fn settings() -> Settings {
    Settings {
        token: FencingToken { cluster: ClusterId::from_u128(1), epoch: Epoch(1) },
        fence_after: Duration::from_secs(30),
        retention: Retention { count: 1_000, age: Duration::from_secs(1_000), ..Retention::default() },
        disconnect_tolerance_max: Duration::from_secs(3_600),
        ledger: None,
        archive_backlog_bytes: None,
        values: None,
        queue_tasks_max: 100_000,
        payload_inline_max: 64,
        priority_ageing: Duration::from_secs(60),
        priority_overtakes_max: 1,
        on_failure: Default::default(),
        levels: Latest::constant(Levels::default()),
        absent: Default::default(),
        guards_reboots: false,
        verified_clock: Default::default(),
        time_slices: Default::default(),
        failpoints: failpoints::Failpoints::none(),
    }
}

/// Returns the value of [`Settings::time_slices`] with which each slice ends after its first item.
pub fn shortest_slices() -> lifecycle::TimeSlices {
    lifecycle::TimeSlices::new(std::sync::Arc::new(clock::ManualClock::default()), Duration::ZERO)
}

/// Returns the value of [`Settings::levels`] for a cluster at this feature level.
pub fn levels(cluster: u32) -> Latest<Levels> {
    Latest::constant(Levels { cluster, members: Vec::new() })
}

/// Gives the core a log of this size, with the default proportion of reserve.
pub fn set_budget(core: &mut impl LeaderCore, budget_bytes: u64) {
    let bytes = core.db().required_bytes() + core.db().finished_bytes();
    let log = LogStatus { bytes, live_bytes: bytes, budget_bytes, segments: 1, limit: None, key_bytes: None };
    core.engine_mut().measure(log, budget_bytes / 8);
}

/// Returns the size of a test: `short` by default, and `long` if the environment variable `TASKD_LONG` is set.
pub fn sized<T>(short: T, long: T) -> T {
    if std::env::var_os("TASKD_LONG").is_some() { long } else { short }
}
