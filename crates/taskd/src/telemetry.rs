//! The log subscriber of the `taskd` binary: text or JSON on stderr, behind a bounded queue.
//!
//! Optional. A node logs through `tracing`, and works with any subscriber that does not block.

pub use ::node::telemetry::{Queue, directives, install};
