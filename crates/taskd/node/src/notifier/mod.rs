//! Runs a notifier during each term of this node's leadership.
//!
//! ```text
//! settler ──targets──► notify::Notifier ◄──notices── dispatcher ◄──observe_vip── holders ◄── view of the virtual IPs
//! ```

mod health;
mod holders;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clock::SharedClock;
use diagnosis::input::TargetProblem;
use failpoints::Failpoints;
use futures::future::BoxFuture;
use lifecycle::{Progress, StallDetector};
use proto::api::{ApiError, ApiErrorKind};
use proto::notify::{DeliveryError, Notice, TargetState, TargetStatus};
use proto::{ClusterId, Epoch};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::node_state::StateWatch;
use crate::status::Reporter;

/// The timeout for stopping a notifier, which only cancels its tasks. It is shorter than the node's wait for this task.
const STOP_TIMEOUT: Duration = Duration::from_millis(150);

/// The time that a request waits for the notifier of a new term to start.
const START_TIMEOUT: Duration = Duration::from_millis(500);

/// The settings that all terms share.
#[derive(Debug)]
pub(crate) struct Options {
    pub(crate) node_state: StateWatch,
    pub(crate) targets: watch::Receiver<notify::Targets>,
    /// The `exec.secrets` directory.
    pub(crate) secrets: Option<PathBuf>,
    /// The base URL of this node's web UI.
    pub(crate) link: Option<String>,
    pub(crate) clock: SharedClock,
    pub(crate) stalls: StallDetector,
    pub(crate) metrics: notify::Metrics,
    pub(crate) heartbeat: Progress,
    pub(crate) failpoints: Failpoints,
}

/// Sends requests to the notifier of the current term. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct NotifierHandle {
    current: watch::Receiver<Option<notify::Handle>>,
    /// The problems of the targets. Empty unless this node leads.
    pub(crate) problems: watch::Receiver<Vec<TargetProblem>>,
}

/// The task that owns the notifier of each term.
#[derive(Debug)]
pub(crate) struct Notifiers {
    options: Options,
    current: watch::Sender<Option<notify::Handle>>,
    problems: watch::Sender<Vec<TargetProblem>>,
}

pub(crate) fn new(options: Options) -> (NotifierHandle, Notifiers) {
    let (current, handle) = watch::channel(None);
    let problems = watch::Sender::new(Vec::new());
    (
        NotifierHandle { current: handle, problems: problems.subscribe() },
        Notifiers { options, current, problems },
    )
}

/// Returns the URL of this node's web UI, or `None` if the node has no fixed HTTP port.
pub(crate) fn link(config: &Config) -> Option<String> {
    let listen: SocketAddr = config.http.address().ok().flatten().filter(|listen| listen.port() != 0)?;
    let scheme = if config.http.cert.is_some() { "https" } else { "http" };
    if !listen.ip().is_unspecified() {
        return Some(format!("{scheme}://{listen}"));
    }
    let advertised = config.node.address();
    let (host, _) = advertised.rsplit_once(':')?;
    Some(format!("{scheme}://{host}:{}", listen.port()))
}

impl NotifierHandle {
    /// Returns the delivery state of each target.
    ///
    /// # Errors
    /// This node is not the leader, or has not read the cluster configuration.
    pub(crate) async fn targets(&self) -> Result<Vec<TargetStatus>, ApiError> {
        self.current().await?.targets().await
    }

    /// Sends a test message, and returns a description of the receiver's response.
    ///
    /// # Errors
    /// This node is not the leader, the target does not exist, or the delivery failed.
    pub(crate) async fn test(&self, target: String) -> Result<String, ApiError> {
        self.current().await?.test(target).await
    }

    async fn current(&self) -> Result<notify::Handle, ApiError> {
        let mut current = self.current.clone();
        let started = async { current.wait_for(Option::is_some).await.ok()?.clone() };
        let handle = tokio::time::timeout(START_TIMEOUT, started).await.ok().flatten();
        handle.ok_or_else(|| ApiError::new(ApiErrorKind::NoLeader, "this node is no longer the leader"))
    }
}

impl Notifiers {
    /// Delivers notifications whenever this node is the leader, until `stop` is canceled.
    ///
    /// # Cancel safety
    /// Cancel safe. The next leader repeats unfinished deliveries.
    pub(crate) async fn run(self, reporter: Reporter, stop: CancellationToken) {
        let mut state = self.options.node_state.clone();
        while !stop.is_cancelled() {
            let Some((epoch, dispatcher, cluster)) = self.term() else {
                stop.run_until_cancelled(state.changed()).await;
                continue;
            };
            let notifier = notify::Notifier::new(self.notify_options(dispatcher.clone(), cluster)).start();
            self.current.send_replace(Some(notifier.handle()));
            let term_ended = async {
                while self.term().is_some_and(|(current, ..)| current == epoch) {
                    state.changed().await;
                }
            };
            tokio::select! {
                () = stop.cancelled() => {}
                () = term_ended => {}
                never = holders::report(&self.options, &dispatcher) => match never {},
                never = health::check_targets(&self, notifier.handle(), &dispatcher) => match never {},
                never = health::check_certificates(&self.options, &reporter, &dispatcher) => match never {},
                never = health::check_cluster(&self.options, &reporter, &dispatcher) => match never {},
            }
            self.problems.send_replace(Vec::new());
            self.current.send_replace(None);
            let _stopped = notifier.stop(STOP_TIMEOUT).await;
        }
    }

    fn term(&self) -> Option<(Epoch, dispatcher::Handle, ClusterId)> {
        let state = self.options.node_state.0.borrow();
        let (epoch, dispatcher) = state.dispatcher.clone()?;
        Some((epoch, dispatcher, state.view.as_ref()?.cluster?))
    }

    fn notify_options(&self, dispatcher: dispatcher::Handle, cluster: ClusterId) -> notify::Options {
        let options = &self.options;
        notify::Options {
            cluster,
            targets: options.targets.clone(),
            notices: Arc::new(TaskLog(dispatcher)),
            secrets: options.secrets.clone(),
            link: options.link.clone(),
            clock: Arc::clone(&options.clock),
            stalls: options.stalls.clone(),
            metrics: options.metrics.clone(),
            heartbeat: options.heartbeat.clone(),
            failpoints: options.failpoints.clone(),
        }
    }
}

/// The notices in the task log.
#[derive(Debug)]
struct TaskLog(dispatcher::Handle);

impl notify::Notices for TaskLog {
    fn update(
        &self,
        errors: BTreeMap<String, Option<DeliveryError>>,
    ) -> BoxFuture<'_, Result<BTreeMap<String, TargetState>, ApiError>> {
        Box::pin(self.0.update_targets(errors))
    }

    fn read(&self, target: String) -> BoxFuture<'_, Result<Vec<Notice>, ApiError>> {
        Box::pin(self.0.notices(target))
    }

    fn acknowledge(
        &self,
        target: String,
        notices: Vec<(u64, u64)>,
        deferred: Vec<u32>,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(self.0.notices_delivered(target, notices, deferred))
    }

    fn discard(&self, target: String, notices: Vec<(u64, u64)>) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(self.0.discard_notices(target, notices))
    }
}
