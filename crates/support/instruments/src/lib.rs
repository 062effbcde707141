//! Counters and histograms for the components of a node.
//!
//! Each component has a `metrics.rs` with a struct of counters and histograms, which it receives through its options. The default
//! value also counts, but is not exported. The node registers the struct in a [`Registry`], from which scrapes are served.
//!
//! **Invariants**
//! - Counting is one atomic addition. Only the lookup of a name takes a lock, which is never held for encoding.
//! - The cardinality of every label is bounded. Names beyond the limit count as [`OTHER`].

mod durations;
pub use durations::Durations;

mod by_name;
pub use by_name::{ByName, OTHER, Series};

mod by_value;
pub use by_value::{ByValue, Value};

mod table;
pub use table::Table;

pub use prometheus_client::metrics::counter::Counter;
pub use prometheus_client::registry::Registry;
