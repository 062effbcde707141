//! The resources that a command has used.

use serde::{Deserialize, Serialize};

/// The resources that one attempt of a command has used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct Usage {
    /// The user and system CPU time of all processes, in milliseconds.
    pub cpu_ms: u64,
    /// The peak memory, in bytes: of all processes if the attempt has a memory cgroup, and otherwise of the largest process.
    pub peak_memory_bytes: u64,
    /// The size of the output, in bytes, including output that was dropped.
    pub output_bytes: u64,
}
