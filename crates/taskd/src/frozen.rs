//! Internals that releases 1 and 2 exported. Code written for these releases still compiles, but the paths are hidden from the
//! documentation, and the lists in `frozen/` never change.
//!
//! The files in `frozen/proto/` belong to modules that also have documented items; `proto.rs` includes them.

pub mod drill;
pub mod failpoints;
pub mod net;
pub mod node;
pub mod runner;
pub mod vip;
