//! The change feed: events in the cluster, as observed by the leader.
//!
//! The leader retains the newest changes in memory. A client follows the feed by polling with the ID of the last change that it
//! received. Every reader may see all of a change, so tasks are identified by their name or executable, and never by their
//! arguments, environment variables or output.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{NodeId, TaskId};

/// The number of changes that the leader retains.
pub const CHANGES_MAX: usize = 4_096;

/// One page of the change feed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// The changes, oldest first.
    pub changes: Vec<Change>,
    /// The ID to pass in the next request. Set even if there are no changes.
    pub next: String,
    /// Whether earlier changes may have been missed, because the leader changed or the requested change is no longer retained.
    /// If true, clients must reload any lists that they display.
    #[serde(default)]
    pub reset: bool,
}

/// An event in the cluster. The JSON representation is stable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Change {
    /// The ID of the change, in the form `EPOCH.SEQUENCE`. IDs increase monotonically, even across leader changes.
    pub id: String,
    /// The time of the change according to the leader's clock, in Unix milliseconds.
    pub at_ms: u64,
    /// The subject of the change.
    pub what: Subject,
    /// The affected task, if the change affects a single task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<TaskId>,
    /// The node on which the change occurred, or the affected node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// The new state of the task or node, such as `failed` or `silent`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// A description of the change, as a sentence without a final period.
    pub words: String,
}

/// The subject of a [`Change`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Subject {
    /// A task, or several tasks that were submitted together.
    Task,
    /// A node.
    Node,
    /// Cluster leadership.
    Leader,
    /// A virtual IP.
    Vip,
    /// A schedule.
    Schedule,
    /// A cluster-wide setting, such as a pause.
    Cluster,
    /// A decision of a workflow, or several of them. A decision that fails has the subject `task`.
    Decision,
    /// A subject added in a later release.
    #[serde(other)]
    Other,
}

impl Subject {
    /// Returns the display name of the subject.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Task => "task",
            Self::Node => "node",
            Self::Leader => "leader",
            Self::Vip => "vip",
            Self::Schedule => "schedule",
            Self::Cluster => "cluster",
            Self::Decision => "decision",
            Self::Other => "other",
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}
