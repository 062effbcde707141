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
