//! External workers.

use proto::level::{self, Feature};
use proto::task::TaskSpec;
use proto::worker::WorkerList;

use super::{CallError, Client, Repeat, TimeLimits};
use crate::rpc;

/// Lists the workers and the backlog of each kind.
///
/// # Errors
/// Returns an error if the leader or the contacted node runs a release before 0.3.0. See [`CallError`] for other errors.
pub async fn list(client: &Client) -> Result<WorkerList, CallError> {
    let call = client.call_since("0.3.0", TimeLimits::short(), Repeat::Yes, rpc!(workers()));
    call.await
}

/// Removes the outboxes of this name that have no relay.
///
/// # Errors
/// Returns an error if there is no such outbox, or if the leader or the contacted node runs a release before 0.5.0. See
/// [`CallError`] for other errors.
pub async fn remove_outbox(client: &Client, name: &str) -> Result<(), CallError> {
    client.call_since("0.5.0", TimeLimits::short(), Repeat::No, rpc!(remove_outbox(name.to_owned()))).await
}

/// Returns the oldest release that understands all options of the tasks. An older node would silently drop the new ones.
pub(crate) fn release_for<'a>(specs: impl IntoIterator<Item = &'a TaskSpec>) -> &'static str {
    release_of(level::of_tasks(specs))
}

/// Returns the release that introduced a required feature.
pub(crate) const fn release_of(required: Option<Feature>) -> &'static str {
    match required {
        None => "",
        Some(feature) if feature.level() == level::THIRD => "0.3.0",
        Some(feature) if feature.level() == level::FOURTH => "0.4.0",
        Some(_) => "0.5.0",
    }
}
