//! Benchmarks of a local cluster: idle cost, durable task throughput, and the cost of a leader change.
//!
//! Load comes from `examples/driver`, a separate process that uses the taskd library.

mod companion;
pub(crate) mod competitors;
pub(crate) mod failover;
pub(crate) mod growth;
pub(crate) mod history;
pub(crate) mod idle;
pub(crate) mod jobs;
pub(crate) mod recovery;
pub(crate) mod scale;
pub(crate) mod tasks;
mod visitors;
