//! The core alone, without the driver: tests pass events and the time, and inspect its state.

mod bounds;
mod cluster;
mod gauges;
mod hook_slots;
mod hooks;
mod late_outcomes;
mod ledger;
mod placing;
mod queue_keys;
mod retention;
mod runs;
mod simulation;
mod stalls;
mod ticks;
mod waiting_cost;
mod work;
mod workers;

use task_engine::Now;

/// Single stages of a turn.
impl super::Core {
    fn tick(&mut self, now: Now) {
        self.tick_with(now, true);
    }

    fn run_schedules(&mut self, now: Now, room: &mut u64) {
        self.schedules.advance(&mut self.engine.control(), now, room);
    }

    fn run_hooks(&mut self, now: Now, room: &mut u64) {
        self.hooks.advance(&mut self.engine.control(), now, room);
    }

    fn has_pending_hooks(&self) -> bool {
        self.hooks.is_due(&self.engine)
    }
}
