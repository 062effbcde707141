//! The change feed, and bulk operations on all tasks that match a filter.

use std::time::Duration;

use proto::api::call;
use proto::bulk::{BulkAction, BulkDone, BulkOrder};
use proto::change::Changes;

use super::{CallError, Client, Repeat, TimeLimits};

/// The timeout of a bulk operation. The leader cancels tens of thousands of tasks per second.
pub(crate) const BULK_WITHIN: Duration = Duration::from_secs(60);

impl Client {
    /// Returns the changes that follow the change with ID `after`, or the most recent changes that the leader retains. If there
    /// are none yet, waits up to `timeout` for one. Pass [`Changes::next`] as `after` in the next call.
    ///
    /// # Errors
    /// Returns an error if the leader or the contacted node runs a release before 0.2.0. See [`CallError`] for other errors.
    pub async fn changes(&self, after: Option<String>, timeout: Duration) -> Result<Changes, CallError> {
        let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        self.call(TimeLimits::poll(timeout), Repeat::Yes, call::changes(after, timeout_ms)).await
    }

    /// Cancels or retries all tasks that match a filter. If [`BulkOrder::expect`] is not set, only counts them.
    ///
    /// The request is resent if the response is lost. The exception is a retry without [`BulkOrder::as_of_ms`], because
    /// resending it could retry a task twice.
    ///
    /// # Errors
    /// Returns an error without changing any task if more tasks match than expected, or if the leader or the contacted node runs
    /// a release before 0.2.0. See [`CallError`] for other errors.
    pub async fn bulk(&self, order: BulkOrder) -> Result<BulkDone, CallError> {
        self.call(TimeLimits::poll(BULK_WITHIN), repeatable(&order), call::bulk(order)).await
    }

    /// Like [`bulk`](Self::bulk), but retries tasks in the same way as
    /// [`retry_ignoring_dependencies`](Self::retry_ignoring_dependencies).
    ///
    /// # Errors
    /// Returns the same errors as `bulk`, and also fails if the leader or the contacted node runs a release before 0.3.0.
    pub async fn bulk_ignoring_dependencies(&self, order: BulkOrder) -> Result<BulkDone, CallError> {
        self.call(TimeLimits::poll(BULK_WITHIN), repeatable(&order), call::bulk_ignoring_dependencies(order))
            .await
    }
}

/// Returns whether the request may be sent again after its response was lost.
pub(crate) fn repeatable(order: &BulkOrder) -> Repeat {
    let safe = order.expect.is_none() || order.action == BulkAction::Cancel || order.as_of_ms.is_some();
    if safe { Repeat::Yes } else { Repeat::No }
}
