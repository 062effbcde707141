//! Fault injection for tests.

pub use ::failpoints::{Bug, Failpoints, HISTORY_VAR, SPEC_VAR, SpecError};
