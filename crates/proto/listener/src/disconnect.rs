//! Ends the long poll of a worker that has disconnected, so that the leader assigns it no task.

use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The time for which a request is served in any case, so that the outcomes in it reach the leader.
const DELIVERY: Duration = Duration::from_millis(100);

/// Returns the output of `response`, or `None` soon after `disconnected` is cancelled. Without a token, it
/// always returns the output.
pub async fn until_disconnected<F: Future + Unpin>(
    disconnected: Option<&CancellationToken>,
    response: F,
) -> Option<F::Output> {
    let Some(disconnected) = disconnected else { return Some(response.await) };
    let delivered_at = Instant::now() + DELIVERY;
    let abandoned = async {
        disconnected.cancelled().await;
        tokio::time::sleep_until(delivered_at).await;
    };
    tokio::select! {
        biased;
        response = response => Some(response),
        () = abandoned => None,
    }
}
