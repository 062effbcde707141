//! Failsafe mode (ADR 25): three machines, and one virtual IP service or one attempt.
//!
//! ```text
//!  search ── World ─┬─ holding    the service, the attempt and rounds of promises; mirrors `failsafe::requests`
//!     │             ├─ driver     sessions and the roster; mirrors `failsafe::driver`
//!     └─ recovery   └─ machine    daemons, disks and operators; mirrors `failsafe::local` and `failsafe::leave`
//!                        all call `rules`: the production `Ledger`, `Roster`, `Owner` and `conclude`
//! ```
//!
//! Every event is optional. A node that cannot reach ZooKeeper or a peer simply does not perform the events that need it, so the
//! search covers every partition and every lost message. All times are relative to the present, so the state space is finite
//! without a bound on time.
//!
//! The model assumes the worst case for the existing fences: a lease lasts until the instant at which its session expires, and any
//! member may be the leader at any step and continue its predecessor's countdown without delay. It omits clock drift, paused
//! machines, failed disk writes and workers. `crates/failsafe/promises/tests/rules.rs` tests the rules that only cause further denials.

mod catalog;
mod driver;
mod event;
mod hash;
mod holding;
mod machine;
mod recovery;
mod rules;
mod scenario;
mod search;
mod world;

pub use scenario::{Bug, Goal, Scenario, Size};
pub use search::{Report, explore};
