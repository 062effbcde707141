//! Routine maintenance: taking nodes out of service, and the use of tokens.

use std::time::Duration;

use proto::NodeId;
use proto::api::call;
use proto::maintenance::{ExitRequest, MaintenanceRequest, MaintenanceStatus};
use proto::token::TokenList;

use super::{CallError, Client, Repeat, TimeLimits};

/// The time allowed for moving virtual IPs and the leadership, in addition to the usual call timeout.
const MOVES: Duration = Duration::from_secs(20);

/// Starts to take a node out of service, or returns it to service if `request` is `None`. The request is idempotent and is resent
/// if the response is lost.
///
/// # Errors
/// Returns an error if virtual IPs would be left on no node, or if the contacted node runs a release before 0.5.0. See
/// [`CallError`] for other errors.
pub async fn set(
    client: &Client,
    node: NodeId,
    request: Option<MaintenanceRequest>,
) -> Result<MaintenanceStatus, CallError> {
    client.call(TimeLimits::poll(MOVES), Repeat::Yes, call::set_maintenance(node, request)).await
}

/// Returns a node to service like [`set`], with options.
///
/// # Errors
/// Returns an error if the contacted node or the leader runs a release before 0.6.0. See [`CallError`] for
/// other errors.
pub async fn exit(
    client: &Client,
    node: NodeId,
    request: ExitRequest,
) -> Result<MaintenanceStatus, CallError> {
    client.call(TimeLimits::poll(MOVES), Repeat::Yes, call::exit_maintenance(node, request)).await
}

/// Returns the progress of [`set`].
///
/// # Errors
/// Returns an error if the contacted node runs a release before 0.5.0. See [`CallError`] for other errors.
pub async fn status(client: &Client, node: NodeId) -> Result<MaintenanceStatus, CallError> {
    client.call(TimeLimits::short(), Repeat::Yes, call::maintenance(node)).await
}

/// Lists the secrets of the tokens with their last use.
///
/// # Errors
/// Returns an error if the contacted node runs a release before 0.5.0. See [`CallError`] for other errors.
pub async fn tokens(client: &Client) -> Result<TokenList, CallError> {
    client.call(TimeLimits::short(), Repeat::Yes, call::tokens()).await
}
