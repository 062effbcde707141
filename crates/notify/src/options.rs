//! The inputs of a notifier.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::PathBuf;
use std::sync::Arc;

use clock::SharedClock;
use failpoints::Failpoints;
use futures::future::BoxFuture;
use lifecycle::{Progress, StallDetector};
use proto::ClusterId;
use proto::api::ApiError;
use proto::notify::{DeliveryError, Notice, TargetState};
use tokio::sync::watch;

use crate::metrics::Metrics;
use crate::target::Target;

/// The configured targets by name, or `None` while the cluster configuration has not been read.
pub type Targets = Option<Arc<BTreeMap<String, Target>>>;

/// The durable store of undelivered notices and of the states of targets.
pub trait Notices: Debug + Send + Sync {
    /// Sets or clears the `errors` of some targets, and returns the states of all.
    fn update(
        &self,
        errors: BTreeMap<String, Option<DeliveryError>>,
    ) -> BoxFuture<'_, Result<BTreeMap<String, TargetState>, ApiError>>;

    /// Returns the undelivered notices of a target, oldest first.
    fn read(&self, target: String) -> BoxFuture<'_, Result<Vec<Notice>, ApiError>>;

    /// Removes notices, each given by its ID and its count when it was read. They remain for the `deferred` recipients, if any.
    fn acknowledge(
        &self,
        target: String,
        notices: Vec<(u64, u64)>,
        deferred: Vec<u32>,
    ) -> BoxFuture<'_, Result<(), ApiError>>;

    /// Removes notices that cannot be delivered, and counts their events in the target's state.
    fn discard(&self, target: String, notices: Vec<(u64, u64)>) -> BoxFuture<'_, Result<(), ApiError>>;
}

/// The settings and dependencies of a notifier for one term of leadership.
#[derive(Clone, Debug)]
pub struct Options {
    /// The cluster that messages name.
    pub cluster: ClusterId,
    /// The targets.
    pub targets: watch::Receiver<Targets>,
    /// The store of notices.
    pub notices: Arc<dyn Notices>,
    /// The node's `exec.secrets` directory. Credentials are files in its `notify` subdirectory.
    pub secrets: Option<PathBuf>,
    /// The base URL of the web UI for targets without a `link`, without a final slash.
    pub link: Option<String>,
    /// The node's clock.
    pub clock: SharedClock,
    /// Reports tasks that block their thread.
    pub stalls: StallDetector,
    /// The delivery counters.
    pub metrics: Metrics,
    /// The counter that the main loop increments about once per second.
    pub heartbeat: Progress,
    /// The faults that tests inject.
    pub failpoints: Failpoints,
}
