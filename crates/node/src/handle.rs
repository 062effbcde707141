//! Handles of a running node, for the program that started it.

use std::time::Duration;

use proto::status::LeaderStatus;
use tokio::task::JoinSet;

use crate::config::OnStop;
use crate::metrics::Metrics;
use crate::node_state::StateWatch;
use crate::reload::Reloader;
use crate::status;
use crate::summary::Summaries;
use crate::supervisor::{StopCause, StopReport, StopRequester};

/// Time by which a stop may exceed its deadline, so that the watchdog can call the [`HangPolicy`](crate::HangPolicy) first.
const WATCHDOG_ENDS_IT: Duration = Duration::from_millis(500);

/// A running node. End it with [`stop`](Self::stop). Dropping the handle aborts the node but leaves its ZooKeeper session open
/// until the process ends, so that no other node takes over tasks or addresses that may still be in use here.
#[derive(Debug)]
pub struct NodeHandle {
    pub(crate) tasks: JoinSet<StopReport>,
    pub(crate) stop: StopRequester,
    pub(crate) node_state: StateWatch,
    pub(crate) address: String,
    pub(crate) stop_within: Duration,
    pub(crate) reloader: Reloader,
    pub(crate) metrics: Metrics,
    pub(crate) reporter: status::Reporter,
}

impl NodeHandle {
    /// Waits until the node has joined the cluster and the cluster has a leader that serves.
    ///
    /// # Cancel safety
    /// Cancel safe. Waits forever if there is never a leader: use a timeout.
    pub async fn ready(&mut self) {
        loop {
            let serves = self
                .node_state
                .view()
                .is_some_and(|view| view.leader.as_ref().is_some_and(|leader| leader.serving));
            if serves && self.node_state.runner().is_some() {
                return;
            }
            self.node_state.changed().await;
        }
    }

    /// Returns the leader that this node knows, without asking other nodes. That node may have lost the leadership in the
    /// meantime.
    pub fn leader(&self) -> Option<LeaderStatus> {
        self.node_state.view().and_then(|view| status::leader(&view))
    }

    /// Waits until this node's state changes, for example the result of [`leader`](Self::leader).
    ///
    /// # Cancel safety
    /// Cancel safe. Never returns once the node has ended.
    pub async fn changed(&mut self) {
        self.node_state.changed().await;
    }

    /// `HOST:PORT` at which other nodes reach this one.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns a handle that can request the node's stop.
    pub fn stop_requester(&self) -> StopRequester {
        self.stop.clone()
    }

    /// Returns a handle that applies a changed configuration file while the node runs.
    pub fn reloader(&self) -> Reloader {
        self.reloader.clone()
    }

    /// Returns the node's metrics in the text format of Prometheus, for a program that has an HTTP server of its own.
    ///
    /// # Cancel safety
    /// Cancel safe. Returns within about a second.
    pub async fn metrics(&self) -> String {
        self.metrics.text().await
    }

    /// Returns a follower of the first sentence of `taskd cluster status`, for a program that shows it to a service manager.
    pub fn summaries(&self) -> Summaries {
        Summaries::new(self.reporter.clone(), self.node_state.clone())
    }

    /// Stops the node within `stop.deadline`. Running tasks are treated as `tasks.on_stop` says, but `drain` counts as `kill`, so
    /// that the stop never waits for tasks to finish. A node that hangs beyond the deadline is aborted and reported as abandoned,
    /// after a call to its [`HangPolicy`](crate::HangPolicy).
    pub async fn stop(self) -> StopReport {
        let drains = *self.stop.on_stop.borrow() == OnStop::Drain;
        self.stop.request_as(if drains { OnStop::Kill } else { *self.stop.on_stop.borrow() });
        let within = self.stop_within;
        tokio::time::timeout(within + WATCHDOG_ENDS_IT, self.join()).await.unwrap_or_else(|_| StopReport {
            cause: StopCause::Requested,
            took: within + WATCHDOG_ENDS_IT,
            abandoned: vec!["node"],
        })
    }

    /// Waits until the node has ended, by request or because a component failed.
    pub async fn join(mut self) -> StopReport {
        match self.tasks.join_next().await {
            Some(Ok(report)) => report,
            Some(Err(error)) => StopReport::crashed(error.to_string()),
            None => StopReport::crashed("the node had no task".to_owned()),
        }
    }
}
