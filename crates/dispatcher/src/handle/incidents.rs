//! The calls for incidents: paused kinds, failure groups, and the delays and cancellations of single tasks.

use proto::api::ApiError;
use proto::bulk::{BulkDone, BulkOrder};
use proto::failures::{FailureList, GroupScope};
use proto::operate::{Annotation, OperateDone};
use proto::task::TaskView;
use task_engine::Unmet;

use super::Handle;
use crate::driver::BulkRequest;

impl Handle {
    /// Pauses a kind, or resumes it if `pause` is `None`. Returns once the change is stored durably.
    ///
    /// # Errors
    /// The request is invalid, or this node is not the leader.
    pub async fn pause_kind(&self, kind: String, pause: Option<Annotation>) -> Result<OperateDone, ApiError> {
        self.change(move |driver, now| driver.core.pause_kind(now, &kind, pause)).await
    }

    /// Lists the largest failure groups of all kinds, or of one kind.
    ///
    /// # Errors
    /// This node is not the leader.
    pub async fn failures(&self, kind: Option<String>) -> Result<FailureList, ApiError> {
        self.query(move |driver, _| Ok(driver.core.db().failures(kind.as_deref()))).await
    }

    /// Ends the delay or the backoff of a task. Returns the task once that is stored durably.
    ///
    /// # Errors
    /// The task waits for something other than time, or there is one of the errors of [`show`](Self::show).
    pub async fn run_now(&self, id: String) -> Result<TaskView, ApiError> {
        self.change(move |driver, now| driver.core.engine.run_now(now, &id)).await
    }

    /// Cancels a task unless it is running. Returns the task once the cancellation is stored durably.
    ///
    /// # Errors
    /// The task is running, or there is one of the errors of [`cancel`](Self::cancel).
    pub async fn cancel_waiting(&self, id: String) -> Result<TaskView, ApiError> {
        self.change(move |driver, now| driver.core.engine.cancel_waiting(now, &id)).await
    }

    /// Returns the effects that the cancellation of a task would have.
    ///
    /// # Errors
    /// See [`show`](Self::show).
    pub async fn preview_cancel(&self, id: String) -> Result<BulkDone, ApiError> {
        self.query(move |driver, now| driver.core.preview_cancel(now, &id)).await
    }

    /// Like [`bulk`](Self::bulk), for the tasks of one failure group.
    ///
    /// # Errors
    /// See [`bulk`](Self::bulk).
    pub async fn bulk_group(&self, order: BulkOrder, scope: GroupScope) -> Result<BulkDone, ApiError> {
        self.run_bulk(BulkRequest { scope: Some(scope), ..BulkRequest::new(order, Unmet::Reject) }, None)
            .await
    }
}
