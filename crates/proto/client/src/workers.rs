//! External workers.

use std::time::Duration;

use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind, Method, call};
use proto::worker::{
    ResultAccess, Session, SyncRequest, SyncResponse, WaitRequest, WaitResponse, WorkerList,
};
use tokio::time::Instant;

use super::{CallError, Client, Repeat, TimeLimits};

/// Sends one request of a worker. `timeout` begins once a node is connected. After an error, the next
/// request uses another node.
///
/// # Errors
/// The session has another name than `required_name` at this node. See [`CallError`] for other errors.
pub async fn sync(
    client: &Client,
    session: Session,
    request: SyncRequest,
    required_name: Option<&str>,
    timeout: Duration,
) -> Result<SyncResponse, CallError> {
    let turn = client.reach(Method::WorkerSync, Instant::now()).await?.turn;
    let now = Instant::now();
    let limits = TimeLimits { deadline: now + timeout, reach_by: now, attempt: timeout, target: None };
    let response = client.call(limits, Repeat::No, call::worker_sync(session, request)).await;
    let response = response.and_then(|response| {
        if required_name.is_some_and(|name| name != response.worker) {
            let message =
                "this node authenticates the worker as another caller: do not mix local and remote addresses";
            return Err(ApiError::new(ApiErrorKind::Conflict, message).into());
        }
        Ok(response)
    });
    if response.is_err() {
        client.next_address(turn);
    }
    response
}

/// Waits up to `timeout` for one of the tasks to finish, and returns the results of the finished ones. A
/// large result is a reference, which the caller [downloads](crate::values).
///
/// # Errors
/// See [`CallError`].
pub async fn wait(client: &Client, ids: Vec<TaskId>, timeout: Duration) -> Result<WaitResponse, CallError> {
    let request =
        WaitRequest { ids, wait_ms: proto::millis(timeout), references: true, ..WaitRequest::default() };
    // The node replaces the access with that of the caller.
    client.call(TimeLimits::poll(timeout), Repeat::Yes, call::wait(request, ResultAccess::All)).await
}

/// Lists the workers and the backlog of each kind.
///
/// # Errors
/// Returns an error if the leader or the contacted node runs a release before 0.3.0. See [`CallError`] for other errors.
pub async fn list(client: &Client) -> Result<WorkerList, CallError> {
    client.call(TimeLimits::short(), Repeat::Yes, call::workers()).await
}

/// Removes the outboxes of this name that have no relay.
///
/// # Errors
/// Returns an error if there is no such outbox, or if the leader or the contacted node runs a release before 0.5.0. See
/// [`CallError`] for other errors.
pub async fn remove_outbox(client: &Client, name: &str) -> Result<(), CallError> {
    client.call(TimeLimits::short(), Repeat::No, call::remove_outbox(name.to_owned())).await
}
