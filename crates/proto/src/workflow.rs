//! Workflows: runs whose next steps a worker decides. `docs/reference/worker-protocol.md` specifies the JSON.

mod messages;
mod status;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

pub use self::messages::{MESSAGE_BYTES_MAX, MESSAGES_MAX, Message, MessageReceipt, Recipient};
pub use self::status::{WorkflowState, WorkflowStatus};
use crate::TaskId;
use crate::gate::Gate;
use crate::task::{TaskSpec, TaskState};
use crate::worker::{TaskError, Unavailable};

/// The maximum number of a workflow's steps, including gates and cleanups, and of its signals.
pub const STEPS_MAX: usize = 1_000;

/// The maximum size of a recorded value, in bytes.
pub const VALUE_BYTES_MAX: usize = 4_096;

/// The maximum size of a workflow's names, values, results and errors, in bytes.
pub const HISTORY_BYTES_MAX: usize = 2 * 1024 * 1024;

/// The maximum size of a decision's JSON, in bytes.
pub const DECISION_BYTES_MAX: usize = 1024 * 1024;

/// The maximum number of a workflow's published values.
pub const PUBLISHED_MAX: usize = 32;

/// The maximum total size of a workflow's published values, in bytes.
pub const PUBLISHED_BYTES_MAX: usize = 64 * 1024;

/// The maximum number of a workflow's ancestors.
pub const DEPTH_MAX: usize = 8;

/// Returns the message with which a workflow fails if it exceeds [`STEPS_MAX`].
pub fn too_many_steps() -> String {
    format!("the workflow has too many steps (maximum {STEPS_MAX}): restart it, or use child workflows")
}

/// Returns true if the task decides the next steps of a workflow.
pub fn is_decision(spec: &TaskSpec) -> bool {
    spec.rules().step.as_ref().is_some_and(|of| of.workflow.is_some() && of.step.is_empty())
}

/// The recorded state from which a worker replays a workflow.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Replay {
    /// The ID of the workflow.
    pub run: TaskId,
    /// The version that the first decision has stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
    /// The recorded values as JSON text, by name.
    pub values: BTreeMap<String, String>,
    /// The names of the registered cleanups.
    pub cleanups: Vec<String>,
    /// The finished steps in the order in which they finished, followed by the others.
    pub steps: Vec<ReplayedStep>,
    /// The cluster's feature level.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub level: Option<u32>,
    /// The time of the workflow's first start or latest restart, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_ms: Option<u64>,
    /// The sequence numbers of the signals that no step has received, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unread_signals: BTreeMap<String, u64>,
    /// The sequence number of the oldest unread message, by topic.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unread_messages: BTreeMap<String, u64>,
    /// The number of finished steps that the previous decision has seen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen: Option<u32>,
    /// Whether a retry was forced, so that the code may skip recorded steps.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forced: bool,
    /// The name of this state of the history. A worker that retains the history returns it as `cached`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// The earlier `cursor` to which the values, cleanups and steps are additions. Not set if they are complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base: Option<String>,
    /// Whether the cluster stores large values, so that a decision can contain references.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_storage: bool,
}

/// A step in a [`Replay`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ReplayedStep {
    /// The name of the step.
    pub name: String,
    /// The kind of the step's task, which is `sleep`, `signal` or `message` for a gate.
    pub kind: String,
    /// The ID of the step's task.
    pub id: TaskId,
    /// The outcome. Not set while the step is unfinished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<TaskState>,
    /// The result, if the step succeeded and returned one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<String>,
    /// The cause, if the step did not succeed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<TaskError>,
    /// The reason why the result is omitted, if it was discarded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unavailable: Option<Unavailable>,
    /// The position of the outcome among the workflow's events. For a signal or a message, it is that of its arrival.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sequence: Option<u64>,
    /// The time of the outcome, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finished_ms: Option<u64>,
    /// The digest of the arguments with which the step was added.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<u32>,
}

/// A decision as a worker sent it over HTTP. The receiving node converts it to a [`Decision`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RawDecision(pub Box<RawValue>);

impl PartialEq for RawDecision {
    fn eq(&self, other: &Self) -> bool {
        self.0.get() == other.0.get()
    }
}

impl Eq for RawDecision {}

/// The result of replaying a workflow. It is stored with the task that has made it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    /// The additions to the workflow's own state.
    #[serde(default, skip_serializing_if = "Registration::is_empty")]
    pub registers: Registration,
    /// The new steps.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<NewStep>,
    /// Whether the new steps discard large payloads once they have succeeded. Ignored below level 6.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub discards_payloads: bool,
    /// The awaited steps, or the final outcome.
    pub then: Continuation,
    /// The successor, if the workflow restarts instead of waiting. Requires level 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restart: Option<Successor>,
    /// Whether the worker lacks the [`Replay::base`]. The decision then waits for nothing, so that it is repeated.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_history_missing: bool,
    /// The published values as JSON text, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub published: BTreeMap<String, String>,
    /// The failed steps after whose errors the code has requested nothing, if the workflow fails. The losers of races are omitted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unhandled: Vec<String>,
    /// The number of finished steps that the replay has seen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen: Option<u32>,
    /// The [`Replay::cursor`] of the history that the worker retains. It is not stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cached: Option<String>,
}

/// The parts of a [`Decision`] that outlive it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Registration {
    /// The version of the workflow's code. Only the first one counts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
    /// Values as JSON text, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub values: BTreeMap<String, String>,
    /// Cleanups, in the order of their registration.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cleanups: Vec<Cleanup>,
}

impl Registration {
    /// Returns true if nothing is registered.
    pub fn is_empty(&self) -> bool {
        self.version.is_none() && self.values.is_empty() && self.cleanups.is_empty()
    }
}

/// A step that runs after the other steps of a workflow.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cleanup {
    /// The name of the step.
    pub name: String,
    /// The task to create.
    #[serde(serialize_with = "crate::task::without_defaults")]
    pub task: TaskSpec,
    /// Whether the step runs only if the workflow does not succeed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_on_failure: bool,
}

/// A step that a decision adds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewStep {
    /// The name of the step.
    pub name: String,
    /// The task or the gate to create.
    pub work: Work,
    /// The worker's digest of the task's arguments.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<u32>,
}

/// The work of a [`NewStep`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Work {
    /// A worker task, which can be a workflow.
    Task(#[serde(serialize_with = "crate::task::without_defaults")] Box<TaskSpec>),
    /// A sleep, or a wait for a message or for the signal with the step's name.
    Gate(Gate),
}

/// The end of a replay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Continuation {
    /// The workflow continues when one of these steps has finished.
    Any(Vec<String>),
    /// The workflow continues when all of these steps have finished.
    All(Vec<String>),
    /// The workflow has returned, with this result if it has one.
    Succeed(Option<String>),
    /// The workflow has raised this error, because of the failure of this step if it names one.
    Fail(TaskError, Option<String>),
}

/// The start of a workflow after its restart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Successor {
    /// The payload that its decisions receive.
    pub payload: String,
    /// The signals that the code has read. The successor receives all others.
    #[serde(default)]
    pub read_signals: Vec<String>,
}

/// The state of a workflow besides its steps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct WorkflowView {
    /// The version of the code that began the current history. Not set before its first decision.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
    /// The number of times that the workflow has restarted.
    pub restarts: u32,
    /// The names of the signals that no step has received.
    pub unread_signals: Vec<String>,
    /// The number of unread messages, by topic.
    pub unread_messages: BTreeMap<String, u32>,
    /// The published values as JSON text, by name.
    pub published: BTreeMap<String, String>,
    /// Whether the signals, messages and values are omitted, because the caller may not read the workflow's content.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_hidden: bool,
}

impl Decision {
    /// Creates a decision that only adds steps.
    pub fn new(steps: Vec<NewStep>, then: Continuation) -> Self {
        Self {
            registers: Registration::default(),
            steps,
            discards_payloads: false,
            then,
            restart: None,
            is_history_missing: false,
            published: BTreeMap::new(),
            unhandled: Vec::new(),
            seen: None,
            cached: None,
        }
    }

    /// Returns the names and tasks of the new steps and cleanups, without gates.
    pub fn tasks(&self) -> impl Iterator<Item = (&str, &TaskSpec)> {
        let steps = self.steps.iter().filter_map(|step| match &step.work {
            Work::Task(task) => Some((step.name.as_str(), &**task)),
            Work::Gate(_) => None,
        });
        steps.chain(self.registers.cleanups.iter().map(|it| (it.name.as_str(), &it.task)))
    }
}
