//! What the other crates see of ZooKeeper, on live servers: the keeper, or real ensembles on request.
//!
//! One program, since each one takes its time to be built.

#![expect(clippy::unwrap_used, reason = "a test fails where it stands, in its helpers too")]

mod canaries;
mod common;
mod counters;
mod ensemble;
mod follow;
mod group_lease;
mod late;
mod lease;
mod log;
mod names;
mod protection;
mod session;
mod settings;
mod slow;
mod unroutable;
mod writes;
