//! Stores finished tasks, their output and the audit log in a directory or in S3-compatible storage, and reads them back.
//!
//! ```text
//! dispatcher (leader) ─┐                                       ┌──► index (SQLite) ──► query ──► Handle
//! runner ──────────────┼─► Sources ──► upload ──► format ──► store
//! audit log ───────────┘                                       └──◄ cleaner, manifest (leader)
//! ```
//!
//! **Invariants**
//! - Data is confirmed to its source only after the storage has accepted it, or has rejected that one record.
//! - Nothing is uploaded to an archive other than the one that the cluster has recorded for its location.
//! - Files are immutable. An upload that is repeated uses the same name, so it cannot duplicate records.
//! - All work runs on the archive's own threads, so that slow storage never delays the node.
//! - Only files whose names `layout` accepts are deleted, and only under this cluster's ID or an adopted one.
//! - The values of environment variables, standard input and checkpoints are never written.
//!
//! | Module | Contents |
//! |---|---|
//! | `options`, `location` | The settings and the [`Sources`]; no I/O |
//! | `phase`, `driver`, `handle` | The [`Archive`], its threads and its [`Handle`] |
//! | `layout`, `format` | The names and contents of files; no I/O |
//! | `store` | Access to the directory or bucket |
//! | `manifest`, `lineage` | `cluster.json`: the archive's ID, predecessors and adoption |
//! | `identity` | The check that the storage contains the cluster's archive |
//! | `upload` | The loops that upload tasks, output and audit entries |
//! | `values` | The parts of large payloads and results, which have their own thread |
//! | `cleaner`, `disk_use` | The age and size limits, and the measurement of the disk space |
//! | `index`, `query` | The local index and the queries that use it |
//! | `context`, `health`, `metrics`, `blocking` | Shared state, errors and backoff, counters, and threads for file operations |

mod blocking;
mod cleaner;
mod context;
mod disk_use;
mod driver;
mod format;
mod handle;
mod health;
mod identity;
mod index;
mod layout;
mod lineage;
mod location;
mod manifest;
mod metrics;
mod options;
mod phase;
mod query;
mod store;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod upload;
mod values;

pub use handle::Handle;
pub use location::{InvalidLocation, Location, S3Settings};
pub use metrics::Metrics;
pub use options::{Options, OutputSource, Sources};
pub use phase::{Archive, EDGES, Edge, MERMAID, Phase, PhaseId, Ready, Running, Stopped};
pub use query::{Selector, run_view};
pub use values::{Term, ValueSources, Values, Witnesses};
