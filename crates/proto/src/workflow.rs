//! Workflows: runs whose next steps a worker decides. `docs/reference/worker-protocol.md` specifies the JSON.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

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

/// Returns the message with which a workflow fails if it exceeds [`STEPS_MAX`].
pub fn too_many_steps() -> String {
    format!("the workflow has too many steps (maximum {STEPS_MAX}): continue its work in another workflow")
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
}

/// A step in a [`Replay`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ReplayedStep {
    /// The name of the step.
    pub name: String,
    /// The kind of the step's task, which is `sleep` or `signal` for a gate.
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
    /// The awaited steps, or the final outcome.
    pub then: Continuation,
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
}

/// The work of a [`NewStep`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Work {
    /// A worker task.
    Task(#[serde(serialize_with = "crate::task::without_defaults")] Box<TaskSpec>),
    /// A sleep, or a wait for the signal with the step's name.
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

impl Decision {
    /// Returns the names and tasks of the new steps and cleanups, without gates.
    pub fn tasks(&self) -> impl Iterator<Item = (&str, &TaskSpec)> {
        let steps = self.steps.iter().filter_map(|step| match &step.work {
            Work::Task(task) => Some((step.name.as_str(), &**task)),
            Work::Gate(_) => None,
        });
        steps.chain(self.registers.cleanups.iter().map(|it| (it.name.as_str(), &it.task)))
    }
}
