//! External workers.

use proto::api::call;
use proto::worker::WorkerList;

use super::{CallError, Client, Repeat, TimeLimits};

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
