//! Records of operators' settings.

use proto::NodeId;
use proto::config::ConfigRevision;
use proto::operate::{Annotation, Drain, Quota};
use serde::{Deserialize, Serialize};

/// A drained node as it is stored in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DrainedNode {
    pub(crate) node: NodeId,
    /// Version counter, which increases with every change of the record.
    pub(crate) revision: u64,
    pub(crate) drain: Drain,
}

/// The cluster's pause, during which no task starts, as it is stored in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pause {
    /// Version counter, which increases with every change of the record.
    pub(crate) revision: u64,
    pub(crate) said: Annotation,
}

/// The quota for a kind of task as it is stored in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KindQuota {
    pub(crate) kind: String,
    /// Version counter, which increases with every change of the record.
    pub(crate) revision: u64,
    pub(crate) quota: Quota,
    /// True if the cluster's configuration defines the quota.
    #[serde(default, skip_serializing_if = "super::compact::is_default")]
    pub(crate) configured: bool,
    /// The details of the pause, if `quota.running` is 0. A release before 0.4.0 ignores them, but enforces that limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pause: Option<KindPause>,
}

/// The details of a kind's pause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KindPause {
    pub(crate) said: Annotation,
    /// The limit on running tasks that applies when the kind is resumed.
    pub(crate) running: Option<u32>,
}

/// The configuration revision with which schedules and quotas were last reconciled, as it is stored in the log. The record does
/// not exist if no configuration has ever defined any.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Configured {
    /// Version counter, which increases with every change of the record.
    pub(crate) revision: u64,
    pub(crate) config: ConfigRevision,
}
