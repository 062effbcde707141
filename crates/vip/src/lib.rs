//! Virtual IPs: keeps each service's addresses on exactly one healthy node.
//!
//! ```text
//! Vip<Cleaning> ──clean──▶ Vip<Serving> ──release──▶ Vip<Releasing> ──finish──▶ Vip<Stopped>
//!       └─ fails: CleanFailure, nothing started
//! ```
//!
//! One loop per node follows the documents in the coordination service ([`store`]). For each service it drives a core without I/O
//! (`holder`), which receives events and returns effects.
//!
//! ```text
//!          no holder, and it is this node's turn
//!   Idle ────────────────────────────────────▶ Taking ── rejected ─▶ Idle
//!    ▲                                           │ taken
//!    │                                           ▼
//!    │           ┌──────────── another machine responds: Blocked (probes again each second)
//!    │           ▼                               ▲
//!    │        Waiting (the grace of a term that was not free) ──▶ Probing ──▶ Held ◀──▶ no lease, no promise: addresses removed
//!    │           │                               │                  │ unhealthy, moved, stopping
//!    │           ▼                               ▼                  ▼
//!    └───────────┴──── Releasing: remove the addresses, then [delete holder, term = free] and, in parallel, their entries on disk
//! ```
//!
//! The leader's placer (`placer`) decides which node should hold a service, by the rules of [`placement`].
//!
//! # The life of a virtual IP
//!
//! 1. `taskd config apply` sends the text to any node. That node checks it, and writes it with a new revision, if the stored
//!    revision is still the one that was compared ([`config_store`]). Every node follows it.
//! 2. The leader's `placer` reads each node's report, and writes an *assignment*: an ordered list of nodes, fenced by its epoch.
//!    The assignment determines which node takes the service, but not when.
//! 3. The first node of the list that can hold the service creates the ephemeral `holder` and marks the service's `term` as held,
//!    in one transaction that checks the assignment and its own member node. A successor does the same without a command when
//!    there is no holder.
//! 4. If the term was not free, the node waits for the recorded grace, unconditionally. Then it probes the network.
//! 5. The address goes to the local database (fsync), then to the guard, then into the kernel (`addresses::net`), with a lifetime
//!    of some seconds. Each committed probe of the lease extends the lifetime. The address is announced.
//! 6. To release the service, the node removes the addresses, and only then writes [delete `holder`, set `term` free] in one
//!    transaction. It removes them from the local database concurrently with that write.
//!
//! # Failsafe mode
//!
//! While its lease is not being renewed, a holder requests a promise from every node on the roster not to take the service (ADR
//! 25). Its tenure then outlasts the session, and is resumed in the next one if `term` still belongs to it. Without a lease and a
//! promise, the tenure is dormant: it has no addresses, and keeps requesting promises for up to 15 minutes.
//!
//! # Invariants
//!
//! - An address is in a node's kernel only inside a lease that committed probes prove, or inside a promise of all nodes. The
//!   kernel itself removes it before a successor may add it: see [`valid_s`] for the arithmetic.
//! - A node claims a service in its ledger before it takes it, and keeps the claim until the addresses are gone. It adds no
//!   address earlier than [`promises::SERVICE_GRACE`] after its own last promise for the service, even if the term is free.
//! - Only a tenure that has waited for its grace requests promises or is resumed.
//! - A node that takes a service whose term is not free waits for the recorded grace, in every case.
//! - `term` becomes free only after the addresses are gone, and only by a node that has waited for its own grace.
//! - An address is in the local database, on disk, and known to the guard before it is in the kernel.
//! - The loop awaits nothing but the next event. Slow work runs in tasks that it joins.
//! - Nothing here reads the task log, so addresses move while no dispatcher runs.

mod driver;
mod error;
mod handle;
mod holder;
mod metrics;
mod options;
mod page;
mod phase;
mod placer;
mod view;

#[cfg(test)]
mod tests;

pub mod checks;
pub mod config;
pub mod connections;
pub mod hooks;
pub mod impact;
pub mod placement;
pub mod store;

// Local address management, re-exported under the paths of the first release.
pub use addresses::announce::AnnouncePolicy;
pub use addresses::guard::GuardProgram;
pub use addresses::{announce, clean, guard, local_db, net};
pub use error::CleanFailure;
pub use handle::{Handle, OrderError, try_services};
pub use holder::timing::{ThinTiming, TimingError, check_timing, valid_s};
pub use metrics::Metrics;
pub use options::{Control, Facts, Options};
pub use page::{ServiceProblem, findings, page, troubles, unprotected, why};
pub use phase::{Cleaning, EDGES, Edge, MERMAID, Phase, PhaseId, Releasing, Report, Serving, Stopped, Vip};
pub use view::{Documents, EVENTS_MAX, View};
