//! A fixture for the tests of runs, with this controller alone or with all controllers of the dispatcher.

mod leader;
mod samples;

pub use self::leader::{Leader, RunsCore};
pub use self::samples::{
    backup, call, cleanup, command, etl, on_all_nodes, pipeline, rolling, step, turns, valid_job, workload,
};
