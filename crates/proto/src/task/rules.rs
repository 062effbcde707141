//! Rules that control when a task may start and when it is terminated early.

use serde::{Deserialize, Serialize};

use super::{Poll, QueueKeys, TaskState};
use crate::TaskId;
use crate::job::{FanOut, JobName, StepOf};
use crate::placement::Placing;

/// Rules that control when a task may start and when it is terminated early. They are separate from the rest of the
/// [`TaskSpec`](super::TaskSpec) because most tasks have none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Rules {
    /// The earliest start time according to the leader's clock, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_at_ms: Option<u64>,
    /// The minimum delay between accepting the task and starting it, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
    /// The maximum time to wait for a free slot before the first attempt, in milliseconds, measured from when the task becomes
    /// ready to start. If it is exceeded, the task becomes [`TaskState::TimedOut`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue_timeout_ms: Option<u64>,
    /// The tasks that must finish before this task starts, each with its required outcome.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<Dependency>,
    /// Locks and concurrency limits, shared between tasks by key. The task starts only when every one of its keys has spare
    /// capacity.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub limits: Vec<Limit>,
    /// The exit codes that indicate a permanent failure. The task is not retried after these.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub permanent_exit_codes: Vec<i32>,
    /// The maximum time between progress reports, in milliseconds. An attempt that exceeds it is terminated with
    /// [`AttemptEnd::NoProgress`](super::AttemptEnd::NoProgress).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress_timeout_ms: Option<u64>,
    /// The placement rules. If not set, the task can run on any node that has the required labels.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placing: Option<Box<Placing>>,
    /// A shell command to run as a separate task if this task finishes as [`TaskState::Failed`], [`TaskState::Dead`],
    /// [`TaskState::Lost`] or [`TaskState::TimedOut`]. It overrides the command configured on the nodes. If it is empty, no
    /// command runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_failure: Option<String>,
    /// The kind of the worker task to create if this worker task finishes in one of the states that run `on_failure`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_failure_kind: Option<Box<str>>,
    /// True if the task runs on an external worker instead of a node. It waits while no worker for its kind is connected.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub worker: bool,
    /// True if the task is a workflow: a run whose steps the workers of its kind decide. Requires `worker`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub workflow: bool,
    /// True if the task starts in submission order among such tasks of all kinds that have the same priority and
    /// required labels. Requires `worker`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fifo: bool,
    /// The rate limit, fairness key and unique key, if the task has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<Box<QueueKeys>>,
    /// The job that the task runs. The task's kind must be `job`, and its payload is a JSON object of parameters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobName>,
    /// The run of the same job that this run repeats. The receiving node copies the schedule and the tick of that run to
    /// [`TaskSpec::origin`](super::TaskSpec::origin).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repeats: Option<TaskId>,
    /// The options for running on all nodes, or for each item of a list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fan_out: Option<FanOut>,
    /// The run that created the task, if any. Must not be set in a submission.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<Box<StepOf>>,
    /// The maximum random delay before the task starts, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jitter_ms: Option<u64>,
    /// The time between SIGTERM and SIGKILL when an attempt is cancelled, times out or is drained, in milliseconds. It never
    /// extends past the fence. The node's `tasks.kill_grace` applies if this is not set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_grace_ms: Option<u64>,
    /// The duration after which an attempt or a run is reported to notification targets as overlong, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warn_after_ms: Option<u64>,
    /// The time for which an attempt continues beyond the fence when its node cannot reach a leader, in milliseconds. The task is
    /// not rescheduled, and keeps its locks, until this time has passed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disconnect_tolerance_ms: Option<u64>,
    /// The options of a command that is repeated until its condition is met.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub poll: Option<Box<Poll>>,
}

impl Rules {
    /// The maximum number of dependencies per task.
    pub const AFTER_MAX: usize = 64;
    /// The maximum number of locks and limits per task.
    pub const LIMITS_MAX: usize = 8;
    /// The maximum number of permanent exit codes per task.
    pub const CODES_MAX: usize = 32;
    /// The latest allowed start time, in Unix milliseconds (the end of the year 9999). A larger value usually indicates the
    /// wrong unit.
    pub const START_MS_MAX: u64 = 253_402_300_799_999;
    /// The maximum length of the `on_failure` command, in bytes.
    pub const ON_FAILURE_BYTES_MAX: usize = 4_096;
    /// The maximum delay, in milliseconds (ten years).
    pub const DELAY_MS_MAX: u64 = 10 * 366 * 24 * 3_600_000;
}

/// A dependency on a task that must finish before the dependent task starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Dependency {
    /// The ID of the task to wait for.
    pub task: TaskId,
    /// The required outcome. If the dependency finishes with another outcome, the dependent task is cancelled.
    #[serde(default)]
    pub on: Condition,
}

/// The outcome that a task requires of a dependency.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize, strum::Display)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = DependencyCondition))]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// The dependency must succeed.
    #[default]
    #[strum(to_string = "succeeds")]
    Success,
    /// The dependency must finish unsuccessfully. This is useful for tasks that clean up after a failure.
    #[strum(to_string = "fails")]
    Failure,
    /// The dependency must finish, with any outcome.
    #[strum(to_string = "ends")]
    Always,
}

impl Condition {
    /// Returns `true` if a dependency that finished in `state` meets the condition.
    pub const fn is_met_by(self, state: TaskState) -> bool {
        match self {
            Self::Success => matches!(state, TaskState::Succeeded),
            Self::Failure => state.is_final() && !matches!(state, TaskState::Succeeded),
            Self::Always => state.is_final(),
        }
    }
}

/// A limit on the number of concurrently running tasks with the same key. A lock is a limit of 1.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Limit {
    /// The key, which is shared by tasks of all kinds.
    pub key: String,
    /// The maximum number of tasks with this key that may run concurrently, including this task.
    #[serde(default = "one")]
    pub max: u32,
}

const fn one() -> u32 {
    1
}
