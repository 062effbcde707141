//! Settings that operators make for the whole cluster: drained nodes, a pause, quotas. They are stored in the task log, so that
//! every leader applies them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::NodeId;
use crate::finding::StalledWork;
use crate::runner::NodeFault;
use crate::schedule::SchedulesAhead;

/// Upper bound on the length of an order's reason, and of its author's name, in bytes.
pub const REASON_BYTES_MAX: usize = 512;

/// Upper bound on the number of drained nodes in a cluster, and on the number of quotas.
pub const SETTINGS_MAX: usize = 2_000;

/// Upper bound on the time between a drain order and its deadline, in milliseconds: a year.
pub const DEADLINE_MS_MAX: u64 = 366 * 24 * 3_600_000;

/// Author, reason and time of an operator's order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Said {
    /// Name of the author as the client reports it. Informative: it is not verified.
    #[serde(default)]
    pub by: Option<String>,
    /// The author's reason for the order.
    #[serde(default)]
    pub reason: Option<String>,
    /// Time of the order by the leader's clock: Unix time in milliseconds.
    #[serde(default)]
    pub at_ms: u64,
}

/// Settings of a drained node, which gets no new attempts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Drain {
    /// Author, reason and time of the drain.
    pub said: Said,
    /// Unix time in milliseconds at which attempts that still run on the node are ended and queued again; none = they may finish.
    #[serde(default)]
    pub deadline_ms: Option<u64>,
}

/// An operator's order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OperateOrder {
    /// Drains a node: the node gets no new attempts. Its running attempts may finish, or are ended at the deadline if the order
    /// has one.
    Drain {
        /// The node to drain.
        node: NodeId,
        /// Milliseconds until attempts that still run on the node are ended and queued again; 0 = at once, none = never.
        deadline_in_ms: Option<u64>,
        /// Confirms that the node may be absent; without it, draining an unknown node is an error.
        absent: bool,
        /// Author and reason; the leader adds the time.
        said: Said,
    },
    /// Ends a node's drain, so that it gets new attempts again.
    Undrain {
        /// The drained node.
        node: NodeId,
    },
    /// Pauses the cluster: no new attempts start on any node.
    Pause {
        /// Author and reason; the leader adds the time.
        said: Said,
    },
    /// Ends the pause.
    Resume,
    /// Sets the quota of a kind of tasks.
    SetQuota {
        /// The kind of tasks.
        kind: String,
        /// The limits to change. A limit that is none keeps its present value.
        quota: Quota,
    },
    /// Removes the quota of a kind of tasks.
    RemoveQuota {
        /// The kind of tasks.
        kind: String,
    },
}

/// Checks that `kind` can be the name of a kind of tasks.
///
/// # Errors
/// The text is empty, too long, or has other characters than those of a kind's name.
pub fn check_kind(kind: &str) -> Result<(), String> {
    let known = |b: u8| b.is_ascii_alphanumeric() || b"._-".contains(&b);
    if !kind.is_empty() && kind.len() <= 64 && kind.bytes().all(known) {
        return Ok(());
    }
    Err(format!("{kind:?} is not a kind: use letters, digits, '.', '_' and '-'"))
}

/// Limits for all tasks of one kind; none = no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Quota {
    /// Upper bound on the attempts that run at a time in the whole cluster.
    #[serde(default)]
    pub running: Option<u32>,
    /// Upper bound on the attempts that run at a time on one node.
    #[serde(default)]
    pub per_node: Option<u32>,
    /// Upper bound on the tasks that wait, for whatever reason. Further submissions are refused.
    #[serde(default)]
    pub queued: Option<u64>,
    /// Upper bound on the total payload of all tasks that have not ended, in bytes. Further submissions are refused.
    #[serde(default)]
    pub bytes: Option<u64>,
}

impl Quota {
    /// Returns this quota, changed by the limits that are set in `over`.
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

/// A kind's quota and its present use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct QuotaView {
    /// The kind of tasks.
    pub kind: String,
    /// The kind's limits.
    pub quota: Quota,
    /// Number of attempts that run or are being started.
    pub running: u64,
    /// Number of waiting tasks.
    pub queued: u64,
    /// Total payload of the kind's tasks that have not ended, in bytes.
    pub bytes: u64,
}

/// A node as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct NodeView {
    /// The node's name.
    pub node: NodeId,
    /// The node's present state.
    pub state: NodeState,
    /// Settings of the node's drain, if it is drained.
    #[serde(default)]
    pub drain: Option<Drain>,
    /// Number of slots that the node has.
    pub slots: u32,
    /// Number of slots in use.
    pub used: u32,
    /// Number of attempts that run on the node, or that may still run on it although the node does not answer.
    pub attempts: u64,
    /// Labels of the node.
    pub labels: BTreeMap<String, String>,
    /// Kinds of tasks that the node runs.
    pub kinds: Vec<String>,
    /// Address of the node's runner; empty if unknown.
    pub address: String,
    /// Milliseconds since the leader answered the node's last heartbeat; none if the present leader has received no heartbeat
    /// from the node.
    #[serde(default)]
    pub heard_ms: Option<u64>,
    /// A failure on the node that prevents it from running tasks. The node's state is `stopping` while it lasts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<NodeFault>,
}

/// State of a node, as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// The node accepts attempts.
    Ready,
    /// The node gets no new attempts, but some earlier attempts still run on it.
    Draining,
    /// The node gets no new attempts, and runs none.
    Drained,
    /// The node is being stopped, or has a [`NodeFault`].
    Stopping,
    /// The node is a member, but the leader has received no heartbeat from it lately.
    Silent,
    /// The node is not a member.
    Gone,
}

impl NodeState {
    /// Returns the state's name as it is displayed.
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

/// Answer to `operations`: drains, pause and quotas that operators have set, and the state of every node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Operations {
    /// Author, reason and time of the pause; none if the cluster is not paused.
    #[serde(default)]
    pub paused: Option<Said>,
    /// Every node that the leader knows of, sorted by name.
    pub nodes: Vec<NodeView>,
    /// Quotas and their use, sorted by kind.
    pub quotas: Vec<QuotaView>,
    /// Schedules that create no tasks for now, because an earlier leader's clock was ahead; none if this affects no schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedules_ahead: Option<SchedulesAhead>,
    /// Schedules and tasks that do not start; none if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stalled_work: Option<StalledWork>,
}

/// Result of releasing the tasks of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct NodeReleased {
    /// Number of attempts that were given up. Zero if the node had no unfinished attempts.
    pub attempts: u64,
}

/// Result of an [`OperateOrder`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct OperateDone {
    /// True if the order changed a setting.
    pub changed: bool,
    /// The settings and nodes after the order.
    pub now: Operations,
}
