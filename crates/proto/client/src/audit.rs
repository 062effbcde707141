//! Queries the audit log, which records changes and denied requests.

use proto::api::call;
use proto::audit::{AuditFilter, AuditPage};

use super::{CallError, Client, Repeat, TimeLimits};

impl Client {
    /// Returns audit log entries from all members, newest first. The page also lists the members whose entries are missing.
    ///
    /// # Errors
    /// Returns an error if the contacted node runs a release before 0.2.0. See [`CallError`] for other errors.
    pub async fn audit(&self, filter: AuditFilter) -> Result<AuditPage, CallError> {
        self.call(TimeLimits::short(), Repeat::Yes, call::audit(filter)).await
    }
}
