//! Accepting a rollback of the cluster's state. Any node with a session can do it.

use proto::api::{ApiError, ApiErrorKind};
use proto::rollback::{AcceptRollback, RollbackAccepted};
use quorum::VerifyError;

use super::ApiServer;

impl ApiServer {
    pub(super) async fn accept(&self, request: AcceptRollback) -> Result<RollbackAccepted, ApiError> {
        let quorum = self.joined_quorum()?;
        quorum.accept_rollback(request).await.map_err(|error| {
            let kind = match error {
                VerifyError::Foreign | VerifyError::Disk | VerifyError::Write(coord::WriteError::Rejected { .. }) => {
                    ApiErrorKind::Conflict
                }
                // The failure may have happened after the acceptance was committed.
                VerifyError::Call(_) | VerifyError::Write(_) | VerifyError::Disconnected | VerifyError::Contended => {
                    ApiErrorKind::Unknown
                }
            };
            let cause = text::with_causes(&error);
            let message = format!(
                "failed to accept the rollback: {cause}. Check taskd cluster status; repeating the command is safe"
            );
            ApiError::new(kind, message)
        })
    }
}
