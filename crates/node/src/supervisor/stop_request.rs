//! The public interface of a stop: the request, and the report of its result.

use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::config::OnStop;

/// Requests the stop of a node. To wait until the node has ended, use its [`NodeHandle`](crate::NodeHandle).
#[derive(Clone, Debug)]
pub struct StopRequester {
    pub(crate) stop: CancellationToken,
    pub(crate) on_stop: watch::Sender<OnStop>,
}

impl StopRequester {
    /// Requests the stop and returns at once.
    pub fn request(&self) {
        self.stop.cancel();
    }

    /// Requests the stop, with `on_stop` in place of the configured `tasks.on_stop`. While a stop waits for running tasks,
    /// another call can shorten the wait.
    pub fn request_as(&self, on_stop: OnStop) {
        self.on_stop.send_replace(on_stop);
        self.stop.cancel();
    }
}

/// Result of a node's stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StopReport {
    /// Reason of the stop: a request, or a failure.
    pub cause: StopCause,
    /// Duration of the stop.
    pub took: Duration,
    /// Components that died, or were aborted because they missed their deadline. Parts of them may still run, so the node's
    /// ZooKeeper session was left to expire instead of being closed.
    pub abandoned: Vec<&'static str>,
}

impl StopReport {
    pub(crate) fn crashed(why: String) -> Self {
        Self { cause: StopCause::Failed(why), took: Duration::ZERO, abandoned: vec!["node"] }
    }

    /// True if the stop was requested and every component ended in time.
    pub fn is_clean(&self) -> bool {
        self.cause == StopCause::Requested && self.abandoned.is_empty()
    }
}

/// Reasons why a node stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StopCause {
    /// The program requested the stop.
    Requested,
    /// A component could not start, or died.
    Failed(String),
    /// The node cannot be part of this cluster. Restarting does not help until a person changes something.
    Refused(String),
}
