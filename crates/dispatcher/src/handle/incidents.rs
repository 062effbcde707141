//! The calls for paused kinds and failure groups.

use proto::api::ApiError;
use proto::bulk::{BulkDone, BulkOrder};
use proto::failures::{FailureList, GroupScope};
use proto::operate::{OperateDone, Said};
use task_engine::Unmet;

use super::{BULK_DEADLINE, CALL_DEADLINE, Handle};
use crate::event::Event;

impl Handle {
    /// Pauses a kind, or resumes it if `pause` is `None`. Returns once the change is stored durably.
    ///
    /// # Errors
    /// The request is invalid, or this node is not the leader.
    pub async fn pause_kind(&self, kind: String, pause: Option<Said>) -> Result<OperateDone, ApiError> {
        self.ask(CALL_DEADLINE, |reply| Event::PauseKind(kind, pause.map(Box::new), reply)).await
    }

    /// Lists the largest failure groups of all kinds, or of one kind.
    ///
    /// # Errors
    /// This node is not the leader.
    pub async fn failures(&self, kind: Option<String>) -> Result<FailureList, ApiError> {
        self.ask(CALL_DEADLINE, |reply| Event::Failures(kind, reply)).await
    }

    /// Like [`bulk`](Self::bulk), for the tasks of one failure group.
    ///
    /// # Errors
    /// See [`bulk`](Self::bulk).
    pub async fn bulk_group(&self, order: BulkOrder, scope: GroupScope) -> Result<BulkDone, ApiError> {
        let (order, scope) = (Box::new(order), Some(Box::new(scope)));
        self.ask(BULK_DEADLINE, |reply| Event::Bulk(order, Unmet::Reject, scope, self.permit.clone(), reply))
            .await
    }
}
