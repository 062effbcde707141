//! The engine with the controller of hooks alone.

use lifecycle::Progress;
use task_engine::testing::LeaderCore;
use task_engine::{Engine, Now};

use crate::Hooks;

pub(super) struct EngineWithHooks {
    pub(super) engine: Engine,
    pub(super) hooks: Hooks,
}

impl LeaderCore for EngineWithHooks {
    fn from_engine(engine: Engine, _now: Now) -> Self {
        Self { hooks: Hooks::recover(&engine, &Progress::default()), engine }
    }

    fn engine(&self) -> &Engine {
        &self.engine
    }

    fn engine_mut(&mut self) -> &mut Engine {
        &mut self.engine
    }

    fn may_purge(&self) -> bool {
        !self.hooks.is_due(&self.engine)
    }

    fn run_due_controllers(&mut self, now: Now, room: &mut u64) {
        self.hooks.advance(&mut self.engine.control(), now, room);
    }

    fn has_follow_ups(&self, _now: Now) -> bool {
        self.hooks.is_due(&self.engine)
    }

    fn observe(&mut self) {
        self.hooks.observe(&self.engine);
    }
}
