//! The views of workers and of their kinds, which operators list.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{OutboxView, RelayView};
use crate::NodeId;
use crate::operate::Annotation;

/// The connected workers and the backlog of worker tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct WorkerList {
    /// The workers, sorted by name. At most 2,000 are listed.
    pub workers: Vec<WorkerView>,
    /// The total number of workers.
    pub total: u64,
    /// The kinds that have a worker or an unfinished task, sorted by name. At most 2,000 are listed.
    pub kinds: Vec<KindView>,
    /// The age of the oldest retained result, in milliseconds. Not set if there is none.
    #[serde(default)]
    pub oldest_result_ms: Option<u64>,
    /// The outbox relays, sorted by name. At most 2,000 are listed. They do not count as workers.
    #[serde(default)]
    pub relays: Vec<RelayView>,
    /// The outboxes that a relay has reported and no operator has removed, sorted by name. At most 2,000 are listed. Not set by
    /// releases before 0.5.0.
    #[serde(default)]
    pub outboxes: Vec<OutboxView>,
    /// The number of workflows that have started and not finished. They are `running` or `cancelling`, but use no slots.
    #[serde(default)]
    pub workflows: u64,
    /// The minutes of the last hour in which tasks of any kind finished under the current leader, oldest first.
    #[serde(default)]
    pub finished: Vec<FinishedTasks>,
}

/// The numbers of tasks that finished in one minute.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct FinishedTasks {
    /// The start of the minute, in Unix milliseconds.
    pub at_ms: u64,
    /// The number of tasks that succeeded.
    pub succeeded: u64,
    /// The number of tasks that failed, timed out or were lost.
    pub failed: u64,
}

/// A worker session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct WorkerView {
    /// The worker's name, with a suffix that identifies the session. Attempts show it as their node.
    pub worker: NodeId,
    /// The caller that the worker authenticated as.
    #[serde(default)]
    pub principal: Option<String>,
    /// The state of the session.
    pub state: WorkerState,
    /// The first 16 kinds that the worker runs.
    pub kinds: Vec<String>,
    /// The number of kinds that the worker runs.
    pub kind_count: u64,
    /// The worker's labels. Not set if they exceed 1 KiB, or by releases before 0.6.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(nullable = false))]
    pub labels: Option<BTreeMap<String, String>>,
    /// The number of slots.
    pub slots: u32,
    /// The number of occupied slots.
    pub used: u32,
    /// The number of additional slots for the decisions of workflows. Not set if decisions share `slots`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(nullable = false))]
    pub decision_slots: Option<u32>,
    /// The number of occupied decision slots. Set only together with `decision_slots`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(nullable = false))]
    pub decision_slots_used: Option<u32>,
    /// The time since the last contact, in milliseconds.
    pub last_seen_ms: u64,
}

/// The state of a worker session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum WorkerState {
    /// The worker accepts attempts.
    Ready,
    /// The worker is finishing its attempts and accepts no new ones.
    Draining,
    /// The worker is not responding. Its attempts are rescheduled when its lease expires.
    #[serde(other)]
    Unresponsive,
}

/// The workers and the backlog of one kind.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct KindView {
    /// The task kind.
    pub kind: String,
    /// The number of ready workers that run the kind.
    pub workers: u64,
    /// The total number of slots of these workers. A worker shares its slots among its kinds.
    pub slots: u64,
    /// The number of tasks that are ready to start or waiting for a retry.
    pub queued: u64,
    /// The number of running tasks.
    pub running: u64,
    /// The number of tasks that are waiting for their start time or a dependency.
    pub deferred: u64,
    /// The age of the oldest task in `queued`, in milliseconds since its submission or its start time. Only a manual retry resets it.
    #[serde(default)]
    pub oldest_ms: Option<u64>,
    /// The number of tasks that succeeded in the last minute under the current leader. Not set by releases before 0.4.0.
    #[serde(default)]
    pub succeeded_per_minute: Option<u64>,
    /// The number of attempts that failed or were lost in the last minute under the current leader, including those that will be
    /// retried. Not set by releases before 0.4.0.
    #[serde(default)]
    pub failed_per_minute: Option<u64>,
    /// The author, reason and time of the pause, if the kind is paused.
    #[serde(default)]
    pub paused: Option<Annotation>,
    /// The slots of the running tasks, and of the queued ones that could start now if there were enough workers.
    /// Not set by releases before 0.7.0.
    #[serde(default)]
    pub usable_slots: Option<u64>,
}
