//! Tasks: their specifications, states and results.

mod check;
mod command;
pub(crate) mod encoding;
pub mod environment;
mod keys;
mod leftovers;
pub mod poll;
mod rules;
mod runs;
pub mod secret;
mod usage;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::check::InvalidSpec;
pub use self::command::{Capability, ExecPayload, PidNamespace, ResourceLimits, TaskLimits};
pub use self::encoding::without_defaults;
pub use self::keys::{InvalidKeys, QueueKeys, Rate, check_keys};
pub use self::leftovers::{Leftovers, leftovers};
pub use self::poll::Poll;
pub use self::rules::{Condition, Dependency, Limit, Rules};
pub use self::runs::{InvalidRunOptions, check_run_options};
pub use self::usage::Usage;
use crate::history::Steps;
use crate::message::{EXIT, SIGNAL, SNOOZED, is_snoozed};
use crate::operate::Annotation;
use crate::progress::{Checkpoint, Progress};
use crate::schedule::{NominalTime, Origin};
use crate::worker::TaskError;
use crate::workflow::WorkflowStatus;
use crate::{FencingToken, Grant, Incarnation, NodeId, TaskId};

/// The specification of a task, as submitted by the user. It cannot be changed after the task is accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct TaskSpec {
    /// The task kind, which selects the service that runs the task: `exec`, `sleep`, `noop`, or a kind registered by an
    /// embedding application.
    pub kind: String,
    /// The input for the task's service, up to [`PAYLOAD_BYTES_MAX`](crate::PAYLOAD_BYTES_MAX) bytes. The built-in kinds use
    /// JSON.
    #[cfg_attr(feature = "schema", schema(schema_with = crate::schema::bytes))]
    #[serde(with = "serde_bytes", default)]
    pub payload: Vec<u8>,
    /// A name for display and filtering. It does not have to be unique.
    #[serde(default)]
    pub name: Option<String>,
    /// The queue priority, from -100 to 100. Tasks with a higher priority start first.
    #[serde(default)]
    pub priority: i32,
    /// The labels and values that a node must have to run the task.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// The retry policy for failed attempts.
    #[serde(default)]
    pub retries: Retries,
    /// The maximum duration of one attempt, in milliseconds. Unlimited if not set.
    #[serde(default)]
    pub run_timeout_ms: Option<u64>,
    /// The policy that applies if the node running the task is lost.
    #[serde(default)]
    pub on_lost: LostPolicy,
    /// A key that deduplicates submissions. A later submission with the same key returns the existing task.
    #[serde(default)]
    pub idempotency_key: Option<String>,
    /// Rules that control when the task may start and when it is terminated early. If not set, the task starts as soon as a slot
    /// is free.
    #[serde(default)]
    pub rules: Option<Box<Rules>>,
    /// The schedule that created the task, if any. Must not be set in a submission.
    #[serde(default)]
    pub origin: Option<Box<Origin>>,
    /// The local date and time that a run of a schedule or of a job is for. The cluster sets this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nominal: Option<Box<NominalTime>>,
    /// The caller that submitted the task or its schedule, as named in access rules, such as `user:ada`. The receiving node
    /// overwrites this field. Not set if that node cannot identify the caller or runs a release before 0.2.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(value_type = Option<String>))]
    pub owner: Option<Box<str>>,
}

impl TaskSpec {
    /// Creates a task specification with the given kind and payload, and default options.
    pub fn new(kind: impl Into<String>, payload: Vec<u8>) -> Self {
        Self {
            kind: kind.into(),
            payload,
            name: None,
            priority: 0,
            labels: BTreeMap::new(),
            retries: Retries::default(),
            run_timeout_ms: None,
            on_lost: LostPolicy::default(),
            idempotency_key: None,
            rules: None,
            origin: None,
            nominal: None,
            owner: None,
        }
    }

    /// Returns the task's rules, or empty rules if none are set.
    pub fn rules(&self) -> &Rules {
        static NONE: Rules = Rules {
            start_at_ms: None,
            delay_ms: None,
            queue_timeout_ms: None,
            after: Vec::new(),
            limits: Vec::new(),
            permanent_exit_codes: Vec::new(),
            progress_timeout_ms: None,
            placing: None,
            on_failure: None,
            on_failure_kind: None,
            worker: false,
            workflow: false,
            fifo: false,
            keys: None,
            job: None,
            repeats: None,
            fan_out: None,
            step: None,
            jitter_ms: None,
            stop_grace_ms: None,
            warn_after_ms: None,
            disconnect_tolerance_ms: None,
            poll: None,
        };
        self.rules.as_deref().unwrap_or(&NONE)
    }
}

/// A retry policy: the number of retries after a failure and the backoff between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Retries {
    /// The maximum number of attempts after the first. Attempts lost to a node failure also count, so a task that crashes nodes
    /// eventually becomes [`TaskState::Dead`].
    #[serde(default)]
    pub max: u32,
    /// The delay before the first retry, in milliseconds. The delay doubles with each retry.
    #[serde(default = "backoff_ms")]
    pub backoff_ms: u64,
    /// The maximum delay between retries, in milliseconds. The default of five minutes does not shorten a longer `backoff_ms`.
    #[serde(default = "backoff_ms_max")]
    pub backoff_ms_max: u64,
}

const fn backoff_ms() -> u64 {
    1_000
}

const fn backoff_ms_max() -> u64 {
    300_000
}

impl Default for Retries {
    /// Returns a policy that does not retry failed attempts. A task whose node is lost can still run again, depending on its
    /// [`LostPolicy`].
    fn default() -> Self {
        Self { max: 0, backoff_ms: backoff_ms(), backoff_ms_max: backoff_ms_max() }
    }
}

impl Retries {
    /// Returns the delay after `failed` failed attempts, in milliseconds: `backoff_ms × 2^(failed − 1)`, capped at
    /// `backoff_ms_max`.
    pub fn pause_ms(&self, failed: u32) -> u64 {
        let doubled = self.backoff_ms.saturating_mul(1u64 << failed.saturating_sub(1).min(32));
        let is_default = self.backoff_ms_max == backoff_ms_max();
        doubled.min(if is_default { self.backoff_ms_max.max(self.backoff_ms) } else { self.backoff_ms_max })
    }
}

/// The policy for a task whose node is lost while the task is running.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize, strum::Display)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum LostPolicy {
    /// Runs the task on another node after its processes are guaranteed to have exited. This is the default.
    #[default]
    Requeue,
    /// Runs the task on another node immediately, even if its previous processes may still be running.
    RequeueNow,
    /// Marks the task as [`TaskState::Lost`].
    Fail,
}

/// The state of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum TaskState {
    /// The task is waiting for its start time.
    Scheduled,
    /// The task is waiting for its dependencies to finish.
    Blocked,
    /// The task is waiting for a free slot.
    Queued,
    /// The task is assigned to a node.
    Running,
    /// An attempt failed, and the task is waiting to be retried.
    Retrying,
    /// The task is being cancelled. Some of its processes may still be running.
    Cancelling,
    /// The task succeeded.
    Succeeded,
    /// The task failed, and its retry policy or the type of failure does not allow a retry.
    Failed,
    /// The task was cancelled, and its processes have exited.
    Cancelled,
    /// The task exceeded its run timeout, progress timeout or queue timeout.
    TimedOut,
    /// The task's node was lost, and its policy is [`LostPolicy::Fail`].
    Lost,
    /// The task has exhausted its retries.
    Dead,
}

impl TaskState {
    /// All states, in lifecycle order.
    pub const ALL: [TaskState; 12] = [
        Self::Scheduled,
        Self::Blocked,
        Self::Queued,
        Self::Running,
        Self::Retrying,
        Self::Cancelling,
        Self::Succeeded,
        Self::Failed,
        Self::Cancelled,
        Self::TimedOut,
        Self::Lost,
        Self::Dead,
    ];

    /// Returns `true` if the task has finished.
    pub const fn is_final(self) -> bool {
        matches!(
            self,
            Self::Succeeded | Self::Failed | Self::Cancelled | Self::TimedOut | Self::Lost | Self::Dead
        )
    }

    /// Returns `true` if the task finished unsuccessfully and was not cancelled.
    pub const fn is_failure(self) -> bool {
        matches!(self, Self::Failed | Self::TimedOut | Self::Lost | Self::Dead)
    }

    /// Returns the name of the state, as displayed and serialized.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Scheduled => "scheduled",
            Self::Blocked => "blocked",
            Self::Queued => "queued",
            Self::Running => "running",
            Self::Retrying => "retrying",
            Self::Cancelling => "cancelling",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
            Self::TimedOut => "timed_out",
            Self::Lost => "lost",
            Self::Dead => "dead",
        }
    }
}

impl fmt::Display for TaskState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl std::str::FromStr for TaskState {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::ALL.into_iter().find(|state| state.as_str() == text).ok_or_else(|| {
            let names: Vec<_> = Self::ALL.iter().map(|state| state.as_str()).collect();
            format!("invalid task state {text:?}: expected one of {}", names.join(", "))
        })
    }
}

/// The outcome of an attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum AttemptEnd {
    /// The process exited on its own, or an in-process service succeeded, which is reported as exit code 0.
    Exited {
        /// The exit code of the process.
        code: i32,
    },
    /// The process was terminated by a signal that taskd did not send.
    Signaled {
        /// The signal number.
        signal: i32,
    },
    /// The attempt was terminated because it exceeded its run timeout.
    TimedOut,
    /// The attempt was terminated because it did not report progress within its progress timeout.
    NoProgress {
        /// The progress timeout, in milliseconds.
        after_ms: u64,
    },
    /// The attempt was terminated because its task was cancelled.
    Cancelled,
    /// The attempt was terminated because its node stopped or lost contact with the leader for too long. Its processes have
    /// exited.
    Lost {
        /// A human-readable description of the cause.
        reason: String,
    },
    /// The attempt could not be started, or an in-process service returned an error.
    Failed {
        /// A human-readable description of the error.
        message: String,
    },
    /// An in-process service reported a permanent error, so the task is not retried.
    Refused {
        /// A human-readable description of the error.
        message: String,
    },
}

impl AttemptEnd {
    /// Returns `true` if the attempt succeeded.
    pub const fn is_success(&self) -> bool {
        matches!(self, Self::Exited { code: 0 })
    }

    /// Returns the exit code as a shell would report it: the exit code of the process, or 128 plus the signal number if a signal
    /// terminated it.
    pub const fn exit_code(&self) -> Option<i32> {
        match self {
            Self::Exited { code } => Some(*code),
            Self::Signaled { signal } => Some(signal.saturating_add(128)),
            _ => None,
        }
    }
}

impl fmt::Display for AttemptEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exited { code } => write!(f, "{EXIT}{code}"),
            Self::Signaled { signal } => write!(f, "{SIGNAL}{signal}"),
            Self::TimedOut => f.write_str("timed out"),
            Self::NoProgress { after_ms } => {
                write!(f, "timed out: no progress reported for {:?}", Duration::from_millis(*after_ms))
            }
            Self::Cancelled => f.write_str("cancelled"),
            Self::Lost { reason } => write!(f, "lost: {reason}"),
            Self::Failed { .. } if is_snoozed(self) => f.write_str(SNOOZED),
            Self::Failed { message } => write!(f, "failed: {message}"),
            Self::Refused { message } => write!(f, "failed permanently: {message}"),
        }
    }
}

/// The record of one attempt of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Attempt {
    /// The attempt number, starting at 1.
    pub number: u32,
    /// The node that the attempt was assigned to.
    pub node: NodeId,
    /// The instance ID of the node when the attempt was assigned. This ID changes on every restart.
    pub incarnation: Incarnation,
    /// The fencing token of the leader that assigned the attempt.
    pub token: FencingToken,
    /// The ID of the node's permission to run attempts when the attempt was assigned.
    pub grant: Grant,
    /// The time of the assignment according to the leader's clock, in Unix milliseconds.
    pub assigned_ms: u64,
    /// The start time of the process according to its node's clock, in Unix milliseconds. Not set if the process never started
    /// or its start has not been reported yet.
    #[serde(default)]
    pub started_ms: Option<u64>,
    /// The time at which the leader recorded the outcome or, if a node reported it late, the attempt ended, in Unix milliseconds.
    #[serde(default)]
    pub ended_ms: Option<u64>,
    /// The outcome of the attempt. Not set while the attempt is running.
    #[serde(default)]
    pub end: Option<AttemptEnd>,
    /// The processes that outlived the command's main process and were killed. Omitted if there were none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leftovers: Option<Box<Leftovers>>,
    /// The resources that the command used. Omitted for other kinds of tasks, and if the node was lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub usage: Option<Box<Usage>>,
    /// The sizes of the log and the stream that a handler wrote. Omitted if it wrote neither, and if its
    /// worker was lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<Box<crate::output::OutputSizes>>,
}

/// A task with its current state and attempts. The JSON representation is stable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct TaskView {
    /// The ID of the task.
    pub id: TaskId,
    /// The revision of the task, which increases with every change.
    pub revision: u64,
    /// The task specification. Task lists omit the payload.
    pub spec: TaskSpec,
    /// The current state of the task.
    pub state: TaskState,
    /// The time at which the task was accepted, in Unix milliseconds.
    pub submitted_ms: u64,
    /// The time at which the task finished, in Unix milliseconds.
    #[serde(default)]
    pub finished_ms: Option<u64>,
    /// The earliest start time of the next attempt, in Unix milliseconds. Set if the task has had to wait for its start time or
    /// for a retry backoff.
    #[serde(default)]
    pub not_before_ms: Option<u64>,
    /// The unfinished dependencies of a blocked task.
    #[serde(default)]
    pub waits_for: Vec<Dependency>,
    /// The reason that the task finished, if it is not evident from the attempts.
    #[serde(default)]
    pub note: Option<String>,
    /// The line of output that most likely explains the failure, if the caller may read output.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output_line: Option<String>,
    /// The total number of attempts so far.
    pub attempt_count: u32,
    /// The most recent attempts, in the order in which they were assigned.
    pub attempts: Vec<Attempt>,
    /// The progress reported by the running attempt.
    #[serde(default)]
    pub progress: Option<Progress>,
    /// The checkpoint for the next attempt. Omitted from task lists.
    #[cfg_attr(feature = "schema", schema(schema_with = crate::schema::maybe_bytes))]
    #[serde(default)]
    pub checkpoint: Option<Checkpoint>,
    /// The earlier state transitions. Omitted from task lists.
    #[serde(default)]
    pub steps: Steps,
    /// The result that a worker, a step or a run returned. Omitted from task lists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<String>,
    /// The error that a worker's handler raised in the latest failed attempt. Omitted from task lists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Box<TaskError>>,
    /// The time at which a run started or was last resumed, in Unix milliseconds. A run has no attempts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_started_ms: Option<u64>,
    /// The parameters that were specified for a run, abbreviated to about 256 bytes. Set only where the payload is omitted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub params: BTreeMap<String, String>,
    /// The author, reason and time of the acknowledgment of the task's failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acknowledged: Option<Box<Annotation>>,
    /// Whether the task exists only in the archive, so that it can only be retried in bulk. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub archived: bool,
    /// The beginning of the arguments or of the command, as one line. Set only in task lists, if the caller may read them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preview: Option<String>,
    /// The activity and the version of a workflow. Set only in task lists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workflow: Option<Box<WorkflowStatus>>,
}

impl TaskView {
    /// Returns `true` if the task has been purged by retention, in which case only `id` and `state` are valid. Such a view has
    /// an empty kind and is returned only to callers that are waiting for the task.
    pub fn is_purged(&self) -> bool {
        self.spec.kind.is_empty()
    }

    /// Returns the outcome of the most recent finished attempt, or `None` if no attempt has finished.
    pub fn last_end(&self) -> Option<&AttemptEnd> {
        self.attempts.iter().rev().find_map(|attempt| attempt.end.as_ref())
    }
}

/// The payload of the built-in `sleep` kind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SleepPayload {
    /// The time to sleep, in milliseconds.
    #[serde(deserialize_with = "whole")]
    pub ms: u64,
}

/// Deserializes a non-negative integer, also accepting the form `5.0`.
fn whole<'de, D: serde::Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Number {
        Whole(u64),
        Float(f64),
    }
    match Number::deserialize(from) {
        Ok(Number::Whole(number)) => Ok(number),
        // Below this limit, a float represents every integer exactly.
        Ok(Number::Float(number)) if number.fract() == 0.0 && (0.0..9e15).contains(&number) => {
            Ok(number as u64)
        }
        _ => Err(serde::de::Error::custom("expected a non-negative integer")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_and_is_capped() {
        let retries = Retries { max: 9, backoff_ms: 100, backoff_ms_max: 1_000 };
        let pauses: Vec<_> = (1..=6).map(|n| retries.pause_ms(n)).collect();
        assert_eq!(pauses, [100, 200, 400, 800, 1_000, 1_000]);
        assert_eq!(retries.pause_ms(u32::MAX), 1_000);
    }

    #[test]
    fn states_parse_as_they_print() {
        for state in TaskState::ALL {
            assert_eq!(state.to_string().parse(), Ok(state));
        }
        assert!("done".parse::<TaskState>().unwrap_err().contains("succeeded"));
    }
}
