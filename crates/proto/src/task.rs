//! Tasks: their descriptions, states and results.

mod check;
mod command;
pub(crate) mod encoding;
pub mod environment;
mod leftovers;
mod rules;
pub mod secret;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::check::InvalidSpec;
pub use self::command::{Ability, ExecPayload, PidNamespace, ResourceLimits, TaskLimits};
pub use self::encoding::without_defaults;
pub use self::leftovers::{Leftovers, leftovers};
pub use self::rules::{Condition, Dependency, Limit, Rules};
use crate::history::Steps;
use crate::progress::{Checkpoint, Progress};
use crate::schedule::Origin;
use crate::{FencingToken, Grant, Incarnation, NodeId, TaskId};

/// Description of a task, as the user submits it. Immutable once accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct TaskSpec {
    /// Kind of the task, which selects the service that runs it: `exec`, `sleep`, `noop`, or one that the embedding program
    /// registers.
    pub kind: String,
    /// Input for the task's service, at most [`PAYLOAD_BYTES_MAX`](crate::PAYLOAD_BYTES_MAX) bytes. JSON for the built-in kinds.
    #[cfg_attr(feature = "schema", schema(schema_with = crate::schema::bytes))]
    #[serde(with = "serde_bytes", default)]
    pub payload: Vec<u8>,
    /// Name for lists and filters; need not be unique.
    #[serde(default)]
    pub name: Option<String>,
    /// Priority in the queue, −100 to 100; higher starts first.
    #[serde(default)]
    pub priority: i32,
    /// Labels that the node must carry, with their values.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Retry policy for failed attempts.
    #[serde(default)]
    pub retries: Retries,
    /// Upper bound on the duration of one attempt, in milliseconds; none = unlimited.
    #[serde(default)]
    pub run_timeout_ms: Option<u64>,
    /// Policy for the loss of the node that runs the task.
    #[serde(default)]
    pub on_lost: LostPolicy,
    /// Key that makes repeated submissions safe: a second submission with the same key returns the first one's task.
    #[serde(default)]
    pub idempotency_key: Option<String>,
    /// Rules about when the task may start, and what ends it early; none = it starts as soon as a slot is free.
    #[serde(default)]
    pub rules: Option<Box<Rules>>,
    /// The schedule that created the task; none if a user submitted it. Submissions may not set it.
    #[serde(default)]
    pub origin: Option<Box<Origin>>,
    /// The caller that submitted the task or its schedule, as access rules name it: `user:ada`. Set by the node that accepts the
    /// submission, whatever the caller writes here; none if that node cannot tell, or runs a release before 0.2.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(value_type = Option<String>))]
    pub owner: Option<Box<str>>,
}

impl TaskSpec {
    /// Creates the description of a task of `kind` with `payload`, with every option at its default.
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
            owner: None,
        }
    }

    /// Returns the task's rules, or empty ones if it has none.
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
        };
        self.rules.as_deref().unwrap_or(&NONE)
    }
}

/// Retry policy: number of further attempts after a failure, and the pauses between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Retries {
    /// Number of attempts after the first. An attempt also counts if its node died, so that a task that crashes nodes ends as
    /// [`TaskState::Dead`].
    #[serde(default)]
    pub max: u32,
    /// Pause before the first retry, in milliseconds; doubles each time.
    #[serde(default = "backoff_ms")]
    pub backoff_ms: u64,
    /// Upper limit for the doubled pause, in milliseconds.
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
    /// Returns a policy without retries after failures. A task whose node is lost can still run again, as its [`LostPolicy`]
    /// says.
    fn default() -> Self {
        Self { max: 0, backoff_ms: backoff_ms(), backoff_ms_max: backoff_ms_max() }
    }
}

impl Retries {
    /// Returns the pause after `failed` failed attempts, in milliseconds: `backoff × 2^(failed − 1)`, up to `backoff_ms_max`.
    pub fn pause_ms(&self, failed: u32) -> u64 {
        let doubled = self.backoff_ms.saturating_mul(1u64 << failed.saturating_sub(1).min(32));
        doubled.min(self.backoff_ms_max)
    }
}

/// Policy for a task whose node is lost while it runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum LostPolicy {
    /// Runs the task on another node once its processes are certainly gone (the default).
    #[default]
    Requeue,
    /// Runs the task on another node at once, even if its old processes may still be running.
    RequeueNow,
    /// Ends the task as [`TaskState::Lost`].
    Fail,
}

impl fmt::Display for LostPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Requeue => "requeue",
            Self::RequeueNow => "requeue-now",
            Self::Fail => "fail",
        })
    }
}

/// State of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum TaskState {
    /// The task waits for its start time.
    Scheduled,
    /// The task waits for other tasks to end.
    Blocked,
    /// The task waits for a free slot.
    Queued,
    /// The task is assigned to a node.
    Running,
    /// An attempt failed, and the task pauses before the next attempt.
    Retrying,
    /// The task is being cancelled; some of its processes may still exist.
    Cancelling,
    /// The task has succeeded.
    Succeeded,
    /// The task failed, and its retry policy or the kind of failure allows no retry.
    Failed,
    /// The task was cancelled, and its processes are gone.
    Cancelled,
    /// The task exceeded its run timeout, progress timeout or queue timeout.
    TimedOut,
    /// The task's node was lost, and its policy is [`LostPolicy::Fail`].
    Lost,
    /// The task has used up its retries.
    Dead,
}

impl TaskState {
    /// Every state, in the order in which a task passes through them.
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

    /// Returns true if the task has ended.
    pub const fn is_final(self) -> bool {
        matches!(
            self,
            Self::Succeeded | Self::Failed | Self::Cancelled | Self::TimedOut | Self::Lost | Self::Dead
        )
    }

    /// Returns true if the task has ended without success and was not cancelled.
    pub const fn is_failure(self) -> bool {
        matches!(self, Self::Failed | Self::TimedOut | Self::Lost | Self::Dead)
    }

    /// Returns the state's name as it is displayed and sent.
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
            format!("{text:?} is not a task state: use one of {}", names.join(", "))
        })
    }
}

/// How an attempt ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum AttemptEnd {
    /// The process exited by itself, or an in-process service succeeded, which counts as exit code 0.
    Exited {
        /// Exit code of the process.
        code: i32,
    },
    /// A signal that taskd did not send ended the process.
    Signaled {
        /// Number of the signal.
        signal: i32,
    },
    /// The attempt exceeded its run timeout and was ended.
    TimedOut,
    /// The attempt reported no progress within its progress timeout and was ended.
    NoProgress {
        /// Duration of the progress timeout, in milliseconds.
        after_ms: u64,
    },
    /// The attempt was ended because its task is being cancelled.
    Cancelled,
    /// The attempt was ended because its node stopped, or had heard from no leader for too long. Its processes are gone.
    Lost {
        /// Description of the cause, for users.
        reason: String,
    },
    /// The attempt could not be started, or an in-process service returned an error.
    Failed {
        /// Description of the error, for users.
        message: String,
    },
    /// An in-process service reported a permanent error, so the task is not retried.
    Refused {
        /// Description of the error, for users.
        message: String,
    },
}

impl AttemptEnd {
    /// Returns true if the attempt succeeded.
    pub const fn is_success(&self) -> bool {
        matches!(self, Self::Exited { code: 0 })
    }

    /// Returns the exit code as a shell reports it: that of the process, or 128 plus the number of the signal that ended it.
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
            Self::Exited { code } => write!(f, "exit {code}"),
            Self::Signaled { signal } => write!(f, "signal {signal}"),
            Self::TimedOut => f.write_str("timed out"),
            Self::NoProgress { after_ms } => {
                write!(
                    f,
                    "timed out: it said nothing of its progress for {:?}",
                    Duration::from_millis(*after_ms)
                )
            }
            Self::Cancelled => f.write_str("cancelled"),
            Self::Lost { reason } => write!(f, "lost: {reason}"),
            Self::Failed { message } => write!(f, "failed: {message}"),
            Self::Refused { message } => write!(f, "failed for good: {message}"),
        }
    }
}

/// An attempt at a task, as the task database records it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Attempt {
    /// Number of the attempt, from 1.
    pub number: u32,
    /// The node that the attempt was assigned to.
    pub node: NodeId,
    /// The node's incarnation when the attempt was assigned.
    pub incarnation: Incarnation,
    /// Token of the leader that assigned the attempt.
    pub token: FencingToken,
    /// The runner's permission to run attempts at the time of the assignment.
    pub grant: Grant,
    /// Time of the assignment by the leader's clock: Unix time in milliseconds.
    pub assigned_ms: u64,
    /// Start time of the process by its node's clock: Unix time in milliseconds; none if it never started or was not reported
    /// yet.
    #[serde(default)]
    pub started_ms: Option<u64>,
    /// Time at which the leader recorded the end: Unix time in milliseconds.
    #[serde(default)]
    pub ended_ms: Option<u64>,
    /// How the attempt ended; none while it runs.
    #[serde(default)]
    pub end: Option<AttemptEnd>,
    /// Processes that outlived the command's main process and were killed; omitted if there were none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leftovers: Option<Box<Leftovers>>,
}

/// A task with its present state and attempts. Its JSON form is stable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct TaskView {
    /// Id of the task.
    pub id: TaskId,
    /// Revision of the task; grows with every change.
    pub revision: u64,
    /// Description of the task. Lists of tasks omit the payload.
    pub spec: TaskSpec,
    /// The task's present state.
    pub state: TaskState,
    /// Time at which the task was accepted: Unix time in milliseconds.
    pub submitted_ms: u64,
    /// Time at which the task ended: Unix time in milliseconds.
    #[serde(default)]
    pub finished_ms: Option<u64>,
    /// Earliest start of the next attempt: Unix time in milliseconds. Set if the task has had to wait for its start time, or for
    /// the pause before a retry.
    #[serde(default)]
    pub not_before_ms: Option<u64>,
    /// Unfinished dependencies of a blocked task.
    #[serde(default)]
    pub waits_for: Vec<Dependency>,
    /// Reason for the task's end, if its attempts do not show it.
    #[serde(default)]
    pub note: Option<String>,
    /// Number of all attempts so far.
    pub attempt_count: u32,
    /// The newest attempts, in the order in which they were assigned.
    pub attempts: Vec<Attempt>,
    /// Progress of the running attempt, as reported by the attempt itself.
    #[serde(default)]
    pub progress: Option<Progress>,
    /// Checkpoint for the next attempt; omitted from lists.
    #[cfg_attr(feature = "schema", schema(schema_with = crate::schema::maybe_bytes))]
    #[serde(default)]
    pub checkpoint: Option<Checkpoint>,
    /// Earlier changes of state; omitted from lists.
    #[serde(default)]
    pub steps: Steps,
}

impl TaskView {
    /// Returns true if retention has purged the task, so that only `id` and `state` are valid. Such a view has an empty kind, and
    /// is only returned to callers that wait for the task.
    pub fn is_purged(&self) -> bool {
        self.spec.kind.is_empty()
    }

    /// Returns how the newest finished attempt ended; none if no attempt has finished.
    pub fn last_end(&self) -> Option<&AttemptEnd> {
        self.attempts.iter().rev().find_map(|attempt| attempt.end.as_ref())
    }
}

/// Payload of the built-in kind `sleep`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SleepPayload {
    /// Duration, in milliseconds.
    #[serde(deserialize_with = "whole")]
    pub ms: u64,
}

/// Deserializes a whole number, also in the form `5.0`.
fn whole<'de, D: serde::Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Number {
        Whole(u64),
        Float(f64),
    }
    match Number::deserialize(from) {
        Ok(Number::Whole(number)) => Ok(number),
        // Limit below which a float represents every whole number exactly.
        Ok(Number::Float(number)) if number.fract() == 0.0 && (0.0..9e15).contains(&number) => {
            Ok(number as u64)
        }
        _ => Err(serde::de::Error::custom("no whole number")),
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
