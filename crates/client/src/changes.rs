//! The feed of changes, and orders for all tasks that match a filter.

use std::time::Duration;

use proto::api::Via;
use proto::bulk::{BulkAction, BulkDone, BulkOrder};
use proto::change::Changes;

use super::{CallError, Client, Repeat, TimeLimits};

/// Time that a bulk order may take. The leader cancels tens of thousands of tasks in a second.
const BULK_WITHIN: Duration = Duration::from_secs(60);

impl Client {
    /// Returns what has changed in the cluster since the change with the id `after`, or the newest changes that the leader
    /// remembers. If there are none yet, waits for the next one, but at most for `patience`. Pass [`Changes::next`] with the next
    /// call.
    ///
    /// # Errors
    /// The leader's release or that of the asked node is older than 0.2.0; see [`CallError`].
    pub async fn changes(&self, after: Option<String>, patience: Duration) -> Result<Changes, CallError> {
        let patience_ms = u64::try_from(patience.as_millis()).unwrap_or(u64::MAX);
        self.call_since("0.2.0", TimeLimits::poll(patience), Repeat::Yes, move |api, context| {
            let after = after.clone();
            async move { api.changes(context, Via::Client, after, patience_ms).await }
        })
        .await
    }

    /// Cancels or retries all tasks that match a filter. Without [`BulkOrder::expect`], only counts them. If the answer is lost,
    /// sends the order again where that is safe: tasks are retried a second time only if the order lacks
    /// [`BulkOrder::as_of_ms`].
    ///
    /// # Errors
    /// More tasks match than expected, and none was changed; or the release of the leader or of the asked node is older than
    /// 0.2.0; see [`CallError`].
    pub async fn bulk(&self, order: BulkOrder) -> Result<BulkDone, CallError> {
        self.call_since("0.2.0", TimeLimits::poll(BULK_WITHIN), repeatable(&order), move |api, context| {
            let order = order.clone();
            async move { api.bulk(context, Via::Client, order).await }
        })
        .await
    }

    /// Like [`bulk`](Self::bulk), but retries as [`retry_ignoring_dependencies`](Self::retry_ignoring_dependencies) does.
    ///
    /// # Errors
    /// As for `bulk`, or the leader or the contacted node runs a release before 0.3.0.
    pub async fn bulk_ignoring_dependencies(&self, order: BulkOrder) -> Result<BulkDone, CallError> {
        self.call_since("0.3.0", TimeLimits::poll(BULK_WITHIN), repeatable(&order), move |api, context| {
            let order = order.clone();
            async move { api.bulk_ignoring_dependencies(context, Via::Client, order).await }
        })
        .await
    }
}

/// Returns whether the request may be sent again after its response was lost.
fn repeatable(order: &BulkOrder) -> Repeat {
    let safe = order.expect.is_none() || order.action == BulkAction::Cancel || order.as_of_ms.is_some();
    if safe { Repeat::Yes } else { Repeat::No }
}
