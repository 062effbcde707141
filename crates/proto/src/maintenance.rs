//! Maintenance of a node: the request that takes it out of service, and the progress of that.

use serde::{Deserialize, Serialize};

use crate::operate::Annotation;

/// A request to take a node out of service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct MaintenanceRequest {
    /// The author and reason. The leader sets the time.
    pub annotation: Annotation,
    /// The time until attempts still running on the node are terminated and requeued, in milliseconds. If not set, they run to
    /// completion.
    pub deadline_in_ms: Option<u64>,
    /// True to continue even if virtual IPs would be left on no node, or ZooKeeper would lose its quorum.
    pub force: bool,
}

/// A request to return a node to service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ExitRequest {
    /// True to remove only the drains that the maintenance has set.
    pub keep_drains: bool,
}

/// The progress of taking a node out of service, or of returning it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct MaintenanceStatus {
    /// True if the node is in maintenance.
    pub in_maintenance: bool,
    /// The conditions that are not met yet, each as a phrase such as "2 tasks to finish". If there are none, a node in maintenance
    /// can be switched off, and any other node is in service.
    pub waiting_for: Vec<String>,
    /// The consequences of switching the node off that waiting does not avoid, each as a sentence.
    pub warnings: Vec<String>,
}
