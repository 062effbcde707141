//! The stages of a leader's turn, and the order in which the fixtures run them.

use std::time::Duration;

use attempts::Fence;
use coord::log::Change;
use lifecycle::Progress;
use proto::NodeId;
use proto::api::ApiError;
use proto::worker::SyncResponse;
use rand::SeedableRng;
use task_store::Database;

use super::Log;
use crate::{Engine, Incomplete, LogState, Now, Settings, WorkerSync};

/// Number of consecutive turns after which a test fails, because the dispatcher's loop would never become idle.
const TURNS_MAX: usize = 1_000;

/// An engine with the controllers under test.
///
/// The default methods call only the engine, and a controller's tests add their controller to them. The dispatcher's tests
/// forward every stage to the production code.
pub trait LeaderCore: Sized {
    /// Recovers the controllers from a new leader's engine.
    fn from_engine(engine: Engine, now: Now) -> Self;

    /// Returns the engine.
    fn engine(&self) -> &Engine;

    /// Returns the engine for changes.
    fn engine_mut(&mut self) -> &mut Engine;

    /// Returns the task database.
    fn db(&self) -> &Database {
        self.engine().db()
    }

    /// Does the periodic work of the controllers.
    fn tick_controllers(&mut self, _now: Now) {}

    /// Returns false while a controller still needs finished tasks.
    fn may_purge(&self) -> bool {
        true
    }

    /// Does all periodic work.
    fn tick(&mut self, now: Now) {
        self.tick_controllers(now);
        self.engine_mut().tick(now);
        if self.may_purge() {
            self.engine_mut().purge(now);
        }
        self.engine_mut().remove_departed(now);
    }

    /// Lets the controllers that have work create tasks, whose size is subtracted from `room`.
    fn run_due_controllers(&mut self, _now: Now, _room: &mut u64) {}

    /// Returns true if a controller needs another turn immediately.
    fn has_follow_ups(&self, _now: Now) -> bool {
        false
    }

    /// Fires timers and assigns waiting tasks. Returns true if work is left.
    fn dispatch(&mut self, now: Now) -> bool {
        self.engine_mut().dispatch(now)
    }

    /// Lets the controllers read the events of this turn.
    fn observe(&mut self) {}

    /// Returns the changes of this turn, and drops the effects that would follow their commit.
    fn finish_turn(&mut self) -> Vec<Change> {
        self.observe();
        self.engine_mut().take_effects();
        self.engine_mut().take_changes()
    }

    /// Opens a worker's request.
    fn begin_sync(&mut self, now: Now, sync: WorkerSync, log: LogState) -> Result<(), ApiError> {
        self.engine_mut().begin_sync(now, sync, log)
    }

    /// Closes a worker's open request, and returns the response.
    fn respond(&mut self, now: Now, name: &NodeId, log: LogState) -> Option<SyncResponse> {
        let engine = self.engine_mut();
        let (response, attempts) = engine.begin_response(now, name, log)?;
        let mut sync = Incomplete { response, bodies: Vec::new() };
        for attempt in attempts {
            engine.add_start(now, attempt, Vec::new(), &mut sync);
        }
        Some(sync.response)
    }
}

/// An engine without controllers.
#[derive(Debug)]
pub struct EngineOnly {
    /// The engine.
    pub engine: Engine,
}

impl LeaderCore for EngineOnly {
    fn from_engine(engine: Engine, _now: Now) -> Self {
        Self { engine }
    }

    fn engine(&self) -> &Engine {
        &self.engine
    }

    fn engine_mut(&mut self) -> &mut Engine {
        &mut self.engine
    }
}

/// Starts a leader from `db`. Its fences allow for a clock drift of `drift`.
pub fn recover<C: LeaderCore>(settings: Settings, db: Database, now: Now, drift: Duration) -> C {
    let fence = Fence::new(now.at, Duration::ZERO, settings.fence_after, drift);
    let rng = SeedableRng::seed_from_u64(settings.token.epoch.0);
    let engine = Engine::recover(settings, db, fence, Duration::from_secs(3), rng, now, &Progress::default());
    C::from_engine(engine, now)
}

/// Replaces a leader by one with the same settings and the next epoch.
pub(super) fn replace<C: LeaderCore>(core: &mut C, db: Database, now: Now, drift: Duration) {
    let mut settings = core.engine().settings.clone();
    settings.token.epoch.0 += 1;
    *core = recover(settings, db, now, drift);
}

/// Runs one turn in the order of the dispatcher's loop. Returns its changes, and true if another turn is due immediately.
pub(super) fn turn(core: &mut impl LeaderCore, now: Now, mut room: u64) -> (Vec<Change>, bool) {
    core.engine_mut().set_wall(now.wall_ms);
    core.run_due_controllers(now, &mut room);
    let has_work = core.dispatch(now);
    let changes = core.finish_turn();
    (changes, has_work || core.has_follow_ups(now))
}

/// Runs and commits turns until nothing is due.
pub(super) fn settle(core: &mut impl LeaderCore, log: &mut Log, now: Now, room: u64) {
    for _ in 0..TURNS_MAX {
        let (changes, is_due) = turn(core, now, room);
        log.write(changes);
        if !is_due {
            return;
        }
    }
    panic!("the driver would spin");
}
