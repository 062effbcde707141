//! The log subscriber used by the `taskd` binary. It writes text or JSON to stderr through a bounded queue.
//!
//! Using it is optional. A node logs through `tracing` and works with any non-blocking subscriber.

pub use ::node::telemetry::{Queue, directives, install};
