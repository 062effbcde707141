//! Recovery from a rollback: the coordination service holds an older state of the cluster than a node has seen.

use serde::{Deserialize, Serialize};

/// The result of accepting a rollback.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RollbackAccepted {
    /// The evidence for the accepted rollback. Not set if no rollback was pending, in which case nothing was changed.
    pub evidence: Option<String>,
    /// The time until all attempts started before the rollback have terminated and the cluster resumes, in milliseconds.
    pub resumes_in_ms: u64,
}
