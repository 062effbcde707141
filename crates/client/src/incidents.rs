//! Paused kinds and failure groups. All calls fail if the leader or the contacted node runs a release before 0.4.0.

use proto::api::Via;
use proto::bulk::{BulkDone, BulkOrder};
use proto::failures::{FailureList, GroupScope};
use proto::operate::{OperateDone, Said};

use super::changes::{BULK_WITHIN, repeatable};
use super::{CallError, Client, Repeat, TimeLimits};

const SINCE: &str = "0.4.0";

/// Pauses a kind, or resumes it if `pause` is `None`.
///
/// # Errors
/// See [`CallError`].
pub async fn pause_kind(client: &Client, kind: &str, pause: Option<&Said>) -> Result<OperateDone, CallError> {
    let call = client.call_since(SINCE, TimeLimits::short(), Repeat::Yes, |api, context| async move {
        api.pause_kind(context, Via::Client, kind.to_owned(), pause.cloned()).await
    });
    call.await
}

/// Lists the largest failure groups of all kinds, or of one kind.
///
/// # Errors
/// See [`CallError`].
pub async fn failures(client: &Client, kind: Option<&str>) -> Result<FailureList, CallError> {
    let call = client.call_since(SINCE, TimeLimits::short(), Repeat::Yes, |api, context| async move {
        api.failures(context, Via::Client, kind.map(str::to_owned)).await
    });
    call.await
}

/// Like [`Client::bulk`], for the tasks of one failure group.
///
/// # Errors
/// See [`Client::bulk`].
pub async fn bulk_group(
    client: &Client,
    order: &BulkOrder,
    scope: &GroupScope,
) -> Result<BulkDone, CallError> {
    let limits = TimeLimits::poll(BULK_WITHIN);
    let call = client.call_since(SINCE, limits, repeatable(order), |api, context| async move {
        api.bulk_group(context, Via::Client, order.clone(), scope.clone()).await
    });
    call.await
}
