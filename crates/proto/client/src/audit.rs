//! Queries the audit log, which records changes and denied requests.

use proto::audit::{AuditFilter, AuditPage};

use super::{CallError, Client, Repeat, TimeLimits};
use crate::rpc;

impl Client {
    /// Returns audit log entries from all members, newest first. The page also lists the members whose entries are missing.
    ///
    /// # Errors
    /// Returns an error if the contacted node runs a release before 0.2.0. See [`CallError`] for other errors.
    pub async fn audit(&self, filter: AuditFilter) -> Result<AuditPage, CallError> {
        self.call_since("0.2.0", TimeLimits::short(), Repeat::Yes, rpc!(audit(filter))).await
    }
}
