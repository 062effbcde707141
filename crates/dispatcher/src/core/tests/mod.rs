//! Tests of the core without the driver: of several controllers together, of the responses that the core assembles, and the
//! simulation. The tests of the engine and of a single controller are in their crates.

mod gauges;
mod hints;
mod leftovers;
mod queue_keys;
mod retention;
mod runs;
mod simulation;
mod stalls;
mod storage_keys;
mod workers;

use lifecycle::Progress;
use proto::NodeId;
use proto::api::ApiError;
use proto::worker::SyncResponse;
use task_engine::testing::{self, Change, LeaderCore};
use task_engine::{Engine, LogState, Now, WorkerSync};

use super::Core;

type Cluster = testing::Cluster<Core>;

/// Forwards each stage to the method that the driver calls.
impl LeaderCore for Core {
    fn from_engine(engine: Engine, now: Now) -> Self {
        Self::with_controllers(Box::new(engine), now, &Progress::default())
    }

    fn engine(&self) -> &Engine {
        &self.engine
    }

    fn engine_mut(&mut self) -> &mut Engine {
        &mut self.engine
    }

    fn tick(&mut self, now: Now) {
        self.tick_with(now, true);
    }

    fn run_due_controllers(&mut self, now: Now, room: &mut u64) {
        if self.controllers_are_due(now) {
            self.run_controllers(now, room);
        }
    }

    fn has_follow_ups(&self, now: Now) -> bool {
        Core::has_follow_ups(self, now)
    }

    fn dispatch(&mut self, now: Now) -> bool {
        Core::dispatch(self, now)
    }

    fn finish_turn(&mut self) -> Vec<Change> {
        self.take_feed().for_each(drop);
        self.take_effects();
        self.take_changes()
    }

    fn begin_sync(&mut self, now: Now, mut sync: WorkerSync, log: LogState) -> Result<(), ApiError> {
        self.defer_costly_ends(&mut sync.request);
        Core::begin_sync(self, now, sync, log)
    }

    fn respond(&mut self, now: Now, name: &NodeId, log: LogState) -> Option<SyncResponse> {
        Some(self.finish_sync(now, name, log)?.response)
    }
}
