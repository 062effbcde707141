//! Recovery from a rollback: the coordination service holds an older state of the cluster than a node has seen.

use serde::{Deserialize, Serialize};

/// Result of accepting a rollback.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RollbackAccepted {
    /// Evidence of the rollback that was accepted. `None` if no rollback was pending, so that nothing was changed.
    pub evidence: Option<String>,
    /// Time until all attempts from before the rollback have ended and the cluster resumes, in milliseconds.
    pub resumes_in_ms: u64,
}
