//! Failsafe mode: keeps virtual IPs and running attempts alive while ZooKeeper is unavailable. The crate `promises` has the
//! rules, and ADR 25 the rationale.
//!
//! ```text
//! Failsafe<Ready> ──start──▶ Failsafe<Running> ──stop──▶ Failsafe<Stopped>
//!
//!  ZooKeeper <root>/roster ◀──▶ driver ──▶ file `roster.json`
//!                                 │
//!  runner, vip, workers ─ask─▶ Handle ◀──▶ ledger ◀── dispatcher, vip (may this node take over?)
//!                                 └─────▶ every node on the roster
//! ```
//!
//! Requests for promises are sent and handled in the tasks of their callers. They never wait for the driver, for ZooKeeper or for
//! the disk.
//!
//! **Invariant:** the node promises only while its file makes the next daemon wait for those promises.
//!
//! **Invariant:** the node sponsors another one only after its file lists that node.
//!
//! **Invariant:** the roster shows the node as abstaining or withdrawn only while its file has no copy of the roster.
//!
//! **Invariant:** a node that removes its own entry has no claim and no copy, and takes over nothing until it is admitted again.
//!
//! **Invariant:** a node that detects that its entry or its cluster was replaced deletes its copy, and so neither makes nor uses
//! promises.

mod batch;
mod checks;
mod driver;
mod file;
mod handle;
mod leave;
mod local;
mod maintenance;
mod options;
mod pacing;
mod phase;
mod requests;
mod revision;
mod store;
mod verify;

pub use handle::Handle;
pub use maintenance::Listing;
pub use options::{Observation, Options, RevisionDecoder, Session, Transport, TransportError};
pub use phase::{EDGES, Edge, Failsafe, MERMAID, Phase, PhaseId, Ready, Running, Stopped};
pub use store::StoreError;
