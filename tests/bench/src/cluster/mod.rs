//! Benchmarks of a local cluster: idle cost, durable task throughput, and the cost of a leader change.
//!
//! Load comes from the command line, or from `examples/driver`, a separate process that uses the taskd library.

pub(crate) mod capacity;
pub(crate) mod failover;
pub(crate) mod growth;
pub(crate) mod history;
pub(crate) mod idle;
pub(crate) mod jobs;
pub(crate) mod payloads;
pub(crate) mod recovery;
pub(crate) mod requests;
pub(crate) mod scale;
pub(crate) mod tasks;
mod visitors;
