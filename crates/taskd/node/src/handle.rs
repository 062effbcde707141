//! The handle to a running node, for the application that started it.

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
const WATCHDOG_MARGIN: Duration = Duration::from_millis(500);

/// A handle to a running node. Stop the node with [`stop`](Self::stop).
///
/// Dropping the handle aborts the node but leaves its ZooKeeper session open until the process exits, so that no other node
/// takes over tasks or addresses that may still be in use.
#[derive(Debug)]
pub struct NodeHandle {
    pub(crate) tasks: JoinSet<StopReport>,
    /// The result of the task, once it has been joined.
    pub(crate) report: Option<StopReport>,
    pub(crate) stop: StopRequester,
    pub(crate) node_state: StateWatch,
    pub(crate) address: String,
    pub(crate) web_url: Option<String>,
    pub(crate) stop_within: Duration,
    pub(crate) reloader: Reloader,
    pub(crate) metrics: Metrics,
    pub(crate) reporter: status::Reporter,
}

/// Returns the URL of a node's web UI, if it serves one. This is not a method, so that it stays out of the public API.
pub fn web_url(node: &NodeHandle) -> Option<&str> {
    node.web_url.as_deref()
}

impl NodeHandle {
    /// Waits until the node has joined the cluster and a leader is serving.
    ///
    /// # Cancel safety
    /// Cancel safe. Waits indefinitely if no leader is elected, so use a timeout.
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

    /// Returns the last leader known to this node, without querying other nodes. The result may be stale.
    pub fn leader(&self) -> Option<LeaderStatus> {
        self.node_state.view().and_then(|view| status::leader(&view))
    }

    /// Waits until this node's state changes, for example when [`leader`](Self::leader) changes.
    ///
    /// # Cancel safety
    /// Cancel safe. Never returns after the node has stopped.
    pub async fn changed(&mut self) {
        self.node_state.changed().await;
    }

    /// Returns the `HOST:PORT` at which other nodes reach this node.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns a handle for requesting that the node stop.
    pub fn stop_requester(&self) -> StopRequester {
        self.stop.clone()
    }

    /// Returns a handle for reloading the configuration of the running node.
    pub fn reloader(&self) -> Reloader {
        self.reloader.clone()
    }

    /// Returns the node's metrics in the Prometheus text format, for applications that run their own HTTP server.
    ///
    /// # Cancel safety
    /// Cancel safe. Returns within about a second.
    pub async fn metrics(&self) -> String {
        self.metrics.text().await
    }

    /// Returns a stream of the summary line of `taskd cluster status`, for example to report to a service manager.
    pub fn summaries(&self) -> Summaries {
        Summaries::new(self.reporter.clone(), self.node_state.clone())
    }

    /// Stops the node within `stop.deadline`.
    ///
    /// Running tasks are handled according to `tasks.on_stop`, except that `drain` is treated as `kill`, so this method never
    /// waits for tasks to finish. If the node misses the deadline, its [`HangPolicy`](crate::HangPolicy) is called, and the node
    /// is aborted and reported as abandoned.
    pub async fn stop(self) -> StopReport {
        let drains = *self.stop.on_stop.borrow() == OnStop::Drain;
        self.stop.request_as(if drains { OnStop::Kill } else { *self.stop.on_stop.borrow() });
        let within = self.stop_within;
        tokio::time::timeout(within + WATCHDOG_MARGIN, self.join()).await.unwrap_or_else(|_| StopReport {
            cause: StopCause::Requested,
            took: within + WATCHDOG_MARGIN,
            abandoned: vec!["node"],
        })
    }

    /// Waits until the node has stopped, either on request or because a component failed.
    pub async fn join(mut self) -> StopReport {
        self.stopped().await
    }

    /// Like [`join`](Self::join), but borrows the handle, so that another branch of a `select!` can still
    /// [`stop`](Self::stop) the node.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn stopped(&mut self) -> StopReport {
        if let Some(joined) = self.tasks.join_next().await {
            self.report = Some(joined.unwrap_or_else(|error| StopReport::crashed(error.to_string())));
        }
        self.report
            .clone()
            .unwrap_or_else(|| StopReport::crashed("the node's main task is missing".to_owned()))
    }
}
