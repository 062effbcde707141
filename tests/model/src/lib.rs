//! Every reachable state, within bounds, of three designs:
//!
//! - [`seed`]: the one of the post-mortem, whose deadlock and lasting leaderless state a checker finds by itself;
//! - [`ours`]: the very [`election::Election`] that production runs, three of them, one abstract ZooKeeper, faults;
//! - [`failsafe`]: the production [`promises::Ledger`] and [`promises::Roster`] on three nodes.
//!
//! `docs/internals/verification.md` says what is modelled, what is left out, and what was found.
//!
//! stateright 0.31 brings 16 crates along, among them an older `rand` and a small HTTP server, its explorer, that nothing here starts. A
//! shortest path needs one property and one thread: with several, it keeps the last counterexample of a block, not the first.

pub mod failsafe;
pub mod ours;
pub mod report;
pub mod seed;
