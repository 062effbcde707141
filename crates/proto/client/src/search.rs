//! Lists and bulk operations with the conditions of a search.
//!
//! Without conditions, these calls are the released ones. Otherwise they fail if the leader or the contacted node runs a release
//! before 0.5.0.

use std::time::Duration;

use proto::api::{ListFilter, TaskPage, call};
use proto::bulk::{BulkDone, BulkOrder};
use proto::search::Conditions;

use super::changes::{BULK_WITHIN, repeatable};
use super::{CallError, Client, Repeat, TimeLimits};

/// The time that the leader may spend on one page, in addition to the usual timeout of a call.
const PAGE_WITHIN: Duration = Duration::from_secs(5);

/// Returns a page of the tasks that match both the filter and the conditions.
///
/// # Errors
/// See [`CallError`].
pub async fn list(
    client: &Client,
    filter: ListFilter,
    conditions: &Conditions,
) -> Result<TaskPage, CallError> {
    if conditions.is_empty() {
        return client.list(filter).await;
    }
    let conditions = Box::new(conditions.clone());
    client.call(TimeLimits::poll(PAGE_WITHIN), Repeat::Yes, call::search(filter, conditions)).await
}

/// Like [`Client::bulk`] or [`Client::bulk_ignoring_dependencies`], for the tasks that also match the conditions.
///
/// # Errors
/// See [`Client::bulk`].
pub async fn bulk(
    client: &Client,
    order: BulkOrder,
    conditions: &Conditions,
    ignore_dependencies: bool,
) -> Result<BulkDone, CallError> {
    if conditions.is_empty() && ignore_dependencies {
        return client.bulk_ignoring_dependencies(order).await;
    }
    if conditions.is_empty() {
        return client.bulk(order).await;
    }
    let conditions = Box::new(conditions.clone());
    let (limits, repeat) = (TimeLimits::poll(BULK_WITHIN), repeatable(&order));
    client.call(limits, repeat, call::bulk_search(order, conditions, ignore_dependencies)).await
}
