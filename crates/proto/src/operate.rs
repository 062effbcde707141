//! Cluster-wide settings that operators control: drains, pauses and quotas. They are stored in the task log, so that every leader
//! applies them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::NodeId;
use crate::finding::StalledWork;
use crate::runner::NodeFault;
use crate::schedule::SchedulesAhead;

/// The maximum length of a command's reason and of its author's name, in bytes.
pub const REASON_BYTES_MAX: usize = 512;

/// The maximum number of drained nodes in a cluster, and the maximum number of quotas.
pub const SETTINGS_MAX: usize = 2_000;

/// The maximum drain deadline, in milliseconds from the time of the request (one year).
pub const DEADLINE_MS_MAX: u64 = 366 * 24 * 3_600_000;

/// The author, reason and time of an administrative command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Said))]
#[serde(expecting = "struct Said")]
pub struct Annotation {
    /// The name of the author, as reported by the client. The name is informational and is not verified.
    #[serde(default)]
    pub by: Option<String>,
    /// The reason given by the author.
    #[serde(default)]
    pub reason: Option<String>,
    /// The time of the command according to the leader's clock, in Unix milliseconds.
    #[serde(default)]
    pub at_ms: u64,
}

/// The drain settings of a node. A drained node receives no new attempts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Drain {
    /// The author, reason and time of the drain.
    pub said: Annotation,
    /// The time at which attempts still running on the node are terminated and requeued, in Unix milliseconds. If not set, they
    /// run to completion.
    #[serde(default)]
    pub deadline_ms: Option<u64>,
}

/// An administrative command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OperateOrder {
    /// Drains a node so that it receives no new attempts. Running attempts continue until they finish or until the deadline, if
    /// one is set.
    Drain {
        /// The node to drain.
        node: NodeId,
        /// The time until attempts still running on the node are terminated and requeued, in milliseconds. If 0, they are
        /// terminated immediately. If not set, they run to completion.
        deadline_in_ms: Option<u64>,
        /// Allows draining a node that is absent. Otherwise, draining an unknown node is an error.
        absent: bool,
        /// The author and reason. The leader sets the time.
        said: Annotation,
    },
    /// Undrains a node so that it receives new attempts again.
    Undrain {
        /// The drained node.
        node: NodeId,
    },
    /// Pauses the cluster: no new attempts start on any node.
    Pause {
        /// The author and reason. The leader sets the time.
        said: Annotation,
    },
    /// Resumes a paused cluster.
    Resume,
    /// Sets the quota for a task kind.
    SetQuota {
        /// The task kind.
        kind: String,
        /// The limits to change. Limits that are not set keep their current values.
        quota: Quota,
    },
    /// Removes the quota for a task kind.
    RemoveQuota {
        /// The task kind.
        kind: String,
    },
}

/// Validates the name of a task kind.
///
/// # Errors
/// The name is empty or too long, or contains an invalid character.
pub fn check_kind(kind: &str) -> Result<(), String> {
    let known = |b: u8| b.is_ascii_alphanumeric() || b"._-".contains(&b);
    if !kind.is_empty() && kind.len() <= 64 && kind.bytes().all(known) {
        return Ok(());
    }
    Err(format!("invalid task kind {kind:?}: expected 1 to 64 letters, digits, '.', '_' or '-'"))
}

/// Limits that apply to all tasks of one kind. A limit that is not set does not apply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Quota {
    /// The maximum number of concurrent attempts in the cluster. With 0, the kind is paused.
    #[serde(default)]
    pub running: Option<u32>,
    /// The maximum number of concurrent attempts on one node.
    #[serde(default)]
    pub per_node: Option<u32>,
    /// The maximum number of tasks that are waiting for any reason. Further submissions are rejected.
    #[serde(default)]
    pub queued: Option<u64>,
    /// The maximum total payload size of all unfinished tasks, in bytes. Further submissions are rejected.
    #[serde(default)]
    pub bytes: Option<u64>,
}

impl Quota {
    /// Returns this quota with each limit that is set in `over` replaced by that value.
    #[must_use]
    pub const fn with(self, over: Self) -> Self {
        const fn or<T: Copy>(first: Option<T>, second: Option<T>) -> Option<T> {
            if first.is_some() { first } else { second }
        }
        Self {
            running: or(over.running, self.running),
            per_node: or(over.per_node, self.per_node),
            queued: or(over.queued, self.queued),
            bytes: or(over.bytes, self.bytes),
        }
    }
}

/// The quota for a task kind and its current usage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct QuotaView {
    /// The task kind.
    pub kind: String,
    /// The limits for this kind.
    pub quota: Quota,
    /// The number of attempts that are running or starting.
    pub running: u64,
    /// The number of waiting tasks.
    pub queued: u64,
    /// The total payload size of the unfinished tasks of this kind, in bytes.
    pub bytes: u64,
}

/// The leader's view of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct NodeView {
    /// The name of the node.
    pub node: NodeId,
    /// The current state of the node.
    pub state: NodeState,
    /// The drain settings, if the node is drained.
    #[serde(default)]
    pub drain: Option<Drain>,
    /// The total number of slots on the node.
    pub slots: u32,
    /// The number of slots in use.
    pub used: u32,
    /// The number of attempts that are running on the node, or that may still be running if the node is not responding.
    pub attempts: u64,
    /// The labels of the node.
    pub labels: BTreeMap<String, String>,
    /// The task kinds that the node can run.
    pub kinds: Vec<String>,
    /// The address of the node's runner, or an empty string if unknown.
    pub address: String,
    /// The time since the leader responded to the node's last heartbeat, in milliseconds. Not set if the current leader has not
    /// received a heartbeat from the node.
    #[serde(default)]
    pub heard_ms: Option<u64>,
    /// A fault that prevents the node from running tasks. The node's state is `stopping` until the fault clears.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<NodeFault>,
    /// Up to 10 runs that will start steps on the node although it is drained: those that have a cleanup to perform there, and those
    /// that have reached it node by node. Empty if the node is not drained.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub runs: Vec<crate::TaskId>,
}

/// The state of a node, as observed by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// The node accepts new attempts.
    Ready,
    /// The node receives no new attempts, but earlier attempts are still running.
    Draining,
    /// The node receives no new attempts and has no running attempts.
    Drained,
    /// The node is shutting down or has a [`NodeFault`].
    Stopping,
    /// The node is a member, but the leader has not received a recent heartbeat from it.
    Silent,
    /// The node is not a member.
    Gone,
}

impl NodeState {
    /// Returns the display name of the state.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Draining => "draining",
            Self::Drained => "drained",
            Self::Stopping => "stopping",
            Self::Silent => "silent",
            Self::Gone => "gone",
        }
    }
}

/// The cluster's drain, pause and quota settings, and the state of every node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Operations {
    /// The author, reason and time of the pause. Not set if the cluster is not paused.
    #[serde(default)]
    pub paused: Option<Annotation>,
    /// The paused task kinds, each with the author, reason and time of its pause.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub paused_kinds: BTreeMap<String, Annotation>,
    /// All nodes known to the leader, sorted by name.
    pub nodes: Vec<NodeView>,
    /// The quotas and their usage, sorted by kind.
    pub quotas: Vec<QuotaView>,
    /// The schedules that temporarily create no tasks because a previous leader's clock was ahead. Not set if no schedule is
    /// affected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedules_ahead: Option<SchedulesAhead>,
    /// The schedules and tasks that are not starting, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stalled_work: Option<StalledWork>,
}

/// The result of releasing a node's tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct NodeReleased {
    /// The number of attempts that were abandoned, or 0 if the node had no unfinished attempts.
    pub attempts: u64,
}

/// The result of an [`OperateOrder`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct OperateDone {
    /// Whether the command changed a setting.
    pub changed: bool,
    /// The settings and node states after the command.
    pub now: Operations,
}
