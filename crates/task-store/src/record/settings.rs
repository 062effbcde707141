//! Records of operators' settings.

use proto::NodeId;
use proto::config::ConfigRevision;
use proto::operate::{Drain, Quota, Said};
use serde::{Deserialize, Serialize};

/// A drained node as it is stored in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DrainedNode {
    pub(crate) node: NodeId,
    /// Number that grows with every change of the record.
    pub(crate) revision: u64,
    pub(crate) drain: Drain,
}

/// An operator's order to start no tasks, as it is stored in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pause {
    /// Number that grows with every change of the record.
    pub(crate) revision: u64,
    pub(crate) said: Said,
}

/// The quota for a kind of task as it is stored in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KindQuota {
    pub(crate) kind: String,
    /// Number that grows with every change of the record.
    pub(crate) revision: u64,
    pub(crate) quota: Quota,
    /// True if the quota came with the cluster's configuration.
    #[serde(default, skip_serializing_if = "super::compact::is_default")]
    pub(crate) configured: bool,
    /// The details of the pause, if `quota.running` is 0. A release before 0.4.0 ignores them, but enforces that limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pause: Option<KindPause>,
}

/// The details of a kind's pause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KindPause {
    pub(crate) said: Said,
    /// The limit on running tasks that applies when the kind is resumed.
    pub(crate) running: Option<u32>,
}

/// The revision of the cluster's configuration that schedules and quotas are in line with, as it is stored in the log. Clusters
/// whose configuration never had any do not have this record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Configured {
    /// Number that grows with every change of the record.
    pub(crate) revision: u64,
    pub(crate) config: ConfigRevision,
}
