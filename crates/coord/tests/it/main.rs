//! Tests of the crate's public API against live servers: the keeper, or real ZooKeeper ensembles on request.
//!
//! All tests share one binary to reduce build time.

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
mod selection;
mod session;
mod settings;
mod slow;
mod unroutable;
mod writes;
