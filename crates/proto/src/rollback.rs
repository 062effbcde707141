//! Recovery from a rollback: the coordination service holds an older state of the cluster than a node has seen.

use serde::{Deserialize, Serialize};

/// The options for accepting a rollback.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct AcceptRollback {
    /// Waits only for the fence, and not for disconnect tolerances. The caller guarantees that no task with a disconnect tolerance
    /// is still running. Also applies to a rollback that is already accepted, and cannot be undone.
    pub ignore_tolerance: bool,
}

/// The result of accepting a rollback.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RollbackAccepted {
    /// The evidence for the accepted rollback. Not set if no rollback was pending, in which case nothing was changed.
    pub evidence: Option<String>,
    /// The time until all attempts started before the rollback have terminated and the cluster resumes, in milliseconds.
    pub resumes_in_ms: u64,
    /// The part of `resumes_in_ms` that [`AcceptRollback::ignore_tolerance`] would skip.
    #[serde(default)]
    pub tolerance_ms: u64,
}
