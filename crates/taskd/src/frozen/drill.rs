//! Fault injection for tests, under its names in release 1.

pub use ::failpoints::{Bug, Failpoints as Drill, HISTORY_VAR, SPEC_VAR, SpecError};
