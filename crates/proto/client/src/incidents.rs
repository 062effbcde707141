//! Paused kinds, failure groups and other calls for incidents. They fail if the leader or the contacted node runs a release before
//! 0.4.0.

use proto::api::call;
use proto::bulk::{BulkDone, BulkOrder};
use proto::failures::{FailureList, GroupScope};
use proto::operate::{Annotation, OperateDone};
use proto::task::TaskView;

use super::changes::{BULK_WITHIN, repeatable};
use super::{CallError, Client, Repeat, TimeLimits};

/// Pauses a kind, or resumes it if `pause` is `None`.
///
/// # Errors
/// See [`CallError`].
pub async fn pause_kind(
    client: &Client,
    kind: &str,
    pause: Option<&Annotation>,
) -> Result<OperateDone, CallError> {
    client.call(TimeLimits::short(), Repeat::Yes, call::pause_kind(kind.to_owned(), pause.cloned())).await
}

/// Lists the largest failure groups of all kinds, or of one kind.
///
/// # Errors
/// See [`CallError`].
pub async fn failures(client: &Client, kind: Option<&str>) -> Result<FailureList, CallError> {
    client.call(TimeLimits::short(), Repeat::Yes, call::failures(kind.map(str::to_owned))).await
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
    client.call(limits, repeatable(order), call::bulk_group(order.clone(), scope.clone())).await
}

/// Ends the delay or the backoff of a task. Requires release 0.5.0.
///
/// # Errors
/// See [`CallError`].
pub async fn run_now(client: &Client, id: &str) -> Result<TaskView, CallError> {
    // A resent request could end the next backoff.
    client.call(TimeLimits::short(), Repeat::No, call::run_now(id.to_owned())).await
}

/// Returns the effects that the cancellation of a task would have. Requires release 0.5.0.
///
/// # Errors
/// See [`CallError`].
pub async fn preview_cancel(client: &Client, id: &str) -> Result<BulkDone, CallError> {
    client.call(TimeLimits::short(), Repeat::Yes, call::preview_cancel(id.to_owned())).await
}
