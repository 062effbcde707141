//! The public interface of a stop: the request, and the report of its result.

use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::config::OnStop;

/// A handle for requesting that a node stop. To wait until the node has stopped, use its [`NodeHandle`](crate::NodeHandle).
#[derive(Clone, Debug)]
pub struct StopRequester {
    pub(crate) stop: CancellationToken,
    pub(crate) on_stop: watch::Sender<OnStop>,
}

impl StopRequester {
    /// Requests that the node stop, and returns immediately.
    pub fn request(&self) {
        self.stop.cancel();
    }

    /// Requests that the node stop, using `on_stop` instead of the configured `tasks.on_stop`. If the node is already waiting
    /// for running tasks, a further call can shorten the wait.
    pub fn request_as(&self, on_stop: OnStop) {
        self.on_stop.send_replace(on_stop);
        self.stop.cancel();
    }
}

/// The result of stopping a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StopReport {
    /// Why the node stopped.
    pub cause: StopCause,
    /// How long the node took to stop.
    pub took: Duration,
    /// Components that crashed, or were aborted because they missed their deadline. They may still be partly running, so the
    /// node's ZooKeeper session was left to expire instead of being closed. The entry `application`
    /// means that a handler or a leader service is still blocking a thread.
    pub abandoned: Vec<&'static str>,
}

impl StopReport {
    pub(crate) fn crashed(why: String) -> Self {
        Self { cause: StopCause::Failed(why), took: Duration::ZERO, abandoned: vec!["node"] }
    }

    /// Returns `true` if the stop was requested and every component stopped in time.
    pub fn is_clean(&self) -> bool {
        self.cause == StopCause::Requested && self.abandoned.is_empty()
    }
}

/// The reason why a node stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StopCause {
    /// The application requested the stop.
    Requested,
    /// A component failed to start or crashed.
    Failed(String),
    /// The node cannot join this cluster. Restarting does not help until an operator fixes the cause.
    Refused(String),
}
