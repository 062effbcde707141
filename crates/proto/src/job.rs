//! Jobs: stored definitions of parameters and steps, and their runs.
//!
//! A *run* is a task without attempts. The leader creates one further task for each of its steps, and derives the run's state from
//! these. A task that runs on all nodes is a run with a single step.

mod branches;
mod resume;
mod workspace;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::branches::{AllowedFailures, Comparison, Operand, Test};
pub use self::resume::{PlannedStep, Resume, ResumePlan, StepAction};
pub use self::workspace::{Workspace, WorkspaceId, WorkspaceState};
use crate::gate::Gate;
use crate::ids::label_id;
use crate::progress::Progress;
use crate::schedule::ScheduleName;
use crate::task::{Condition, TaskSpec, TaskState, TaskView};
use crate::workflow::WorkflowView;
use crate::{Incarnation, NodeId, TaskId};

/// The kind of the tasks that run a job. Their payload is a JSON object that maps parameter names to strings.
pub const KIND: &str = "job";
/// The maximum number of jobs in a cluster.
pub const JOBS_MAX: usize = 1_000;
/// The maximum number of steps in a job's definition.
pub const STEPS_MAX: usize = 1_000;
/// The maximum number of parameters of a job.
pub const PARAMS_MAX: usize = 64;
/// The maximum number of tasks that one step fans out to.
pub const ITEMS_MAX: usize = 10_000;
/// The maximum size of the parameters of a run, and of the payload of a step after substitution, in bytes. Both are stored in the
/// task's record. In a workflow, a larger payload is stored separately.
pub const PAYLOAD_BYTES_MAX: usize = 16 * 1024;
/// The number of cleanups that a node runs in addition to the tasks in its slots.
pub const CLEANUP_SLOTS: u32 = 16;

label_id!(
    /// The name of a job: 1 to 63 characters from `a-z`, `0-9` and `-`, with no leading or trailing `-`.
    JobName,
    "job name"
);

/// Returns true if the task is a run: it runs a job, is a workflow, or runs on all nodes.
pub fn is_run(spec: &TaskSpec) -> bool {
    let rules = spec.rules();
    rules.job.is_some() || rules.workflow || rules.fan_out.as_ref().is_some_and(|fan_out| fan_out.all_nodes)
}

/// The error for a run's payload that does not consist of parameters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the parameters must be a JSON object of strings")]
pub struct MalformedParams;

/// Parses the payload of a task that runs a job.
///
/// # Errors
/// The payload is neither empty nor a JSON object of strings.
pub fn params(payload: &[u8]) -> Result<BTreeMap<String, String>, MalformedParams> {
    if payload.is_empty() {
        return Ok(BTreeMap::new());
    }
    serde_json::from_slice(payload).map_err(|_| MalformedParams)
}

/// The maximum size of the names and values that [`brief_params`] returns, in bytes.
pub const BRIEF_PARAMS_BYTES_MAX: usize = 256;

/// Returns the parameters that were specified for a run, abbreviated for lists. The result is empty for any other task.
pub fn brief_params(spec: &TaskSpec) -> BTreeMap<String, String> {
    const VALUE_BYTES_MAX: usize = 64;
    // The overhead of each entry in a response.
    const ENTRY_BYTES: usize = 6;
    let all = spec.rules().job.as_ref().and_then(|_| params(&spec.payload).ok()).unwrap_or_default();
    let mut left = BRIEF_PARAMS_BYTES_MAX;
    let brief = all.into_iter().map_while(|(name, value)| {
        let value = text::shorten(&value, VALUE_BYTES_MAX);
        left = left.checked_sub(ENTRY_BYTES + name.len() + value.len())?;
        Some((name, value))
    });
    brief.collect()
}

/// The definition of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// A description for the people who run the job.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// The parameters, in the order of the file.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub params: Vec<Param>,
    /// The steps, in the order of the file, with the job's defaults applied.
    pub steps: Vec<JobStep>,
    /// The maximum duration of a run, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
    /// The duration after which a run is reported as overlong, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warn_after_ms: Option<u64>,
    /// The maximum number of concurrent runs. Further runs wait.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<u32>,
    /// The keys of the locks that each run holds, with placeholders.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub locks: Vec<String>,
    /// The maximum size of a run's workspace, in bytes. Not set if the job has no workspace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workspace_bytes: Option<u64>,
    /// Whether a run finishes all steps for one node before it begins with the next node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub node_by_node: bool,
    /// The treatment of unavailable nodes. If this is not set, only a job that runs node by node checks its nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unavailable_nodes: Option<UnavailableNodes>,
    /// The number of nodes that a run processes at the same time if it proceeds node by node. The default is 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parallel: Option<u32>,
    /// The number of failed nodes after which such a run still begins further ones. The default is 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_failures: Option<u32>,
}

/// The treatment of nodes that a run requires, and that cannot run its steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UnavailableNodes {
    /// The run skips these nodes and reports them.
    Skip,
    /// The run fails before it starts a step.
    #[serde(other)]
    Fail,
}

/// A parameter of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Param {
    /// The name: a lowercase letter, followed by lowercase letters, digits and underscores.
    pub name: String,
    /// A description for the people who run the job.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// The type of the value.
    #[serde(default, rename = "type")]
    pub value_type: ParamType,
    /// The default value. The parameter is required if neither this nor `from_date` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default: Option<String>,
    /// Whether the value is a date such as `2026-01-01`, which defaults to the run's nominal date.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub from_date: bool,
    /// The permitted values, or the permitted items of a list. Any value is permitted if this is empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub choices: Vec<String>,
    /// A regular expression that must match the whole value, or each item of a list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pattern: Option<String>,
    /// The smallest permitted integer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min: Option<i64>,
    /// The largest permitted integer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max: Option<i64>,
    /// Whether the value can start with `-`, which a command might interpret as an option.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_dash: bool,
}

/// The type of a parameter. Values of all types are submitted as strings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ParamType {
    /// A decimal integer.
    Integer,
    /// `true` or `false`.
    Boolean,
    /// Strings that are separated by commas.
    List,
    /// Any text.
    #[default]
    #[serde(other)]
    String,
}

/// A step in the definition of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobStep {
    /// The name, which is unique within the job.
    pub name: String,
    /// The steps that must finish first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<StepDependency>,
    /// The list for whose items the step runs, as JSON: an array, or a string that is a placeholder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub for_each: Option<String>,
    /// The step that this step undoes. This step is then a *cleanup*, and the other one is its *setup*.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undoes: Option<String>,
    /// Whether the cleanup applies only if the run does not succeed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_rollback: bool,
    /// Whether the effect of a setup outlasts a reboot of its node. The default is [`Job::node_by_node`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub survives_reboot: Option<bool>,
    /// The time within which the node has to be ready again, in milliseconds, if the command reboots it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reboot_timeout_ms: Option<u64>,
    /// Whether a resumed run retains the step's success even if it repeats the steps that precede it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub once: bool,
    /// The comparisons that must all be true. The step is skipped otherwise.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub when: Vec<Comparison>,
    /// The failures of the step that do not fail the run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allow_failure: Option<AllowedFailures>,
    /// The format in which the command's standard output becomes the step's result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capture: Option<Capture>,
    /// The time or the signal that the step waits for, instead of running anything.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gate: Option<Gate>,
    /// The task to create, with placeholders.
    #[serde(serialize_with = "crate::task::without_defaults")]
    pub task: TaskSpec,
}

impl JobStep {
    /// Creates a step that runs `task` once, without dependencies or conditions.
    pub fn new(name: &str, task: TaskSpec) -> Self {
        Self {
            name: name.to_owned(),
            after: Vec::new(),
            for_each: None,
            undoes: None,
            is_rollback: false,
            survives_reboot: None,
            reboot_timeout_ms: None,
            once: false,
            when: Vec::new(),
            allow_failure: None,
            capture: None,
            gate: None,
            task,
        }
    }
}

/// The format of a command's standard output, if that is the result of its step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Capture {
    /// An array with one string for each line that is not blank.
    Lines,
    /// One JSON value.
    Json,
    /// One string, without the final newline.
    #[serde(other)]
    Text,
}

/// A dependency on another step of the same job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct StepDependency {
    /// The name of the other step.
    pub step: String,
    /// The required outcome. The dependent step is skipped if it is not met.
    #[serde(default)]
    pub on: Condition,
    /// Whether the condition `success` is also met if the other step was skipped although nothing failed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub or_skipped: bool,
}

/// Options for a task or step that runs once for each node or item.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct FanOut {
    /// Whether the task runs once on each matching node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all_nodes: bool,
    /// The maximum number of nodes or items that are processed concurrently.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parallel: Option<u32>,
    /// Whether the remaining nodes or items are left out after a failure.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stop_on_failure: bool,
}

/// The run and the step that a task belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct StepOf {
    /// The ID of the run.
    pub run: TaskId,
    /// The job. Not set if the run is a task on all nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobName>,
    /// The name of the step.
    pub step: String,
    /// The position of the item or node in the step's list, starting at 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index: Option<u32>,
    /// The node on which the task must run: for a step on all nodes, for a cleanup, for the retries of a step that has a
    /// cleanup, and in a job that has a workspace or runs node by node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// The number of times that the run had been retried when the task was created.
    #[serde(default)]
    pub round: u32,
    /// The step that the task undoes, if the task is a cleanup. In a workflow, it is the workflow's kind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undoes: Option<String>,
    /// Whether another step undoes this step.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_cleanup: bool,
    /// The time or the signal that the task waits for, if it is a sleep or an approval.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gate: Option<Box<Gate>>,
    /// The kind of the run, if that is a workflow. `step` is empty for the tasks that decide its next steps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workflow: Option<Box<str>>,
    /// The node for which the task runs, if the job runs node by node. It is also set if the task runs on a worker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub for_node: Option<NodeId>,
    /// The digest of the arguments with which a workflow has added the step. Its SDK compares it in later replays.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<u32>,
    /// The time within which the node has to be ready again, in milliseconds, if the command reboots it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reboot_timeout_ms: Option<u64>,
    /// The boot of the node in which the latest attempt has run, for a setup, a cleanup or a reboot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot: Option<Incarnation>,
    /// The drained node on which the task may run, because its run has a setup in effect there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub setup_node: Option<NodeId>,
    /// The versions of the task's workflow and of its ancestors, by kind. Version 1 is omitted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub versions: BTreeMap<String, u32>,
    /// Whether the payload will be replaced with its preview once the task has succeeded and is archived.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub discards_payload: bool,
}

/// Returns the position of a plain step's task in the first round of a run. This is a free function because [`StepOf`] is public API.
pub const fn step_of(run: TaskId, job: Option<JobName>, step: String) -> StepOf {
    StepOf {
        run,
        job,
        step,
        index: None,
        node: None,
        round: 0,
        undoes: None,
        has_cleanup: false,
        gate: None,
        workflow: None,
        for_node: None,
        digest: None,
        reboot_timeout_ms: None,
        boot: None,
        setup_node: None,
        versions: BTreeMap::new(),
        discards_payload: false,
    }
}

/// The jobs of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct JobList {
    /// The jobs, sorted by name.
    pub jobs: Vec<JobView>,
}

/// A job without its payloads and environment variables.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct JobView {
    /// The name of the job.
    pub name: JobName,
    /// The description, or an empty string.
    pub description: String,
    /// The parameters.
    pub params: Vec<Param>,
    /// The steps.
    pub steps: Vec<StepOutline>,
    /// The maximum duration of a run, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
    /// The maximum size of a run's workspace, in bytes. Not set if the job has no workspace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workspace_bytes: Option<u64>,
    /// Whether a run finishes all steps for one node before it begins with the next node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub node_by_node: bool,
    /// The schedules that run the job, up to 20.
    pub schedules: Vec<ScheduleName>,
    /// The latest runs, newest first, up to 10.
    pub recent: Vec<RunSummary>,
    /// The runs that are waiting for an approval, newest first: up to 20, and up to 200 for all jobs together.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub awaiting_approval: Vec<RunSummary>,
    /// The command of each step that has one, by the name of the step. Only for operators, and omitted from the list of all jobs.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub commands: BTreeMap<String, Vec<String>>,
}

/// The position of a step in its job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct StepOutline {
    /// The name of the step.
    pub name: String,
    /// The kind of the step's tasks.
    pub kind: String,
    /// The steps that must finish first.
    pub after: Vec<StepDependency>,
    /// Whether the step runs once for each item of a list.
    pub for_each: bool,
    /// Whether the step runs once on each matching node.
    pub all_nodes: bool,
    /// The step that this step undoes, if this step is a cleanup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undoes: Option<String>,
    /// Whether the cleanup applies only if the run does not succeed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rollback: bool,
    /// Whether the step runs only if the comparisons of its `when` key are true.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub conditional: bool,
    /// Whether some or all failures of the step do not fail the run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_failure: bool,
    /// The options of a step that polls for a condition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub poll: Option<Box<crate::task::Poll>>,
}

/// The state and the times of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct RunSummary {
    /// The ID of the run.
    pub id: TaskId,
    /// The state of the run.
    pub state: TaskState,
    /// The caller that started the run, or that owns its schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// The time at which the run was accepted, in Unix milliseconds.
    pub submitted_ms: u64,
    /// The time at which the run started or was last resumed, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_ms: Option<u64>,
    /// The time at which the run finished, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finished_ms: Option<u64>,
    /// The past tick for which a backfill or a repetition runs, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backfill_ms: Option<u64>,
    /// The parameters that were specified, abbreviated. The list of all jobs includes them only for the latest run of each.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub params: BTreeMap<String, String>,
}

/// Selects the tasks that a [`RunView`] lists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunQuery {
    /// Lists up to 1,000 tasks of this step in the order of their items, and no tasks of other steps. If not set, each step lists
    /// up to 20 tasks: the unsuccessful ones, then the unfinished ones, then the others.
    #[serde(default)]
    pub step: Option<String>,
    /// The index of the first item to list, if `step` is set.
    #[serde(default)]
    pub offset: u32,
    /// Omits the steps and the version of a workflow that has not been purged.
    #[serde(default)]
    pub omits_steps: bool,
}

/// A run with the states of its steps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct RunView {
    /// The run, without its payload and result.
    pub task: TaskView,
    /// The values of the parameters, including defaults.
    pub params: BTreeMap<String, String>,
    /// The number of times that the run has been retried.
    pub round: u32,
    /// The steps, in the order of the run's definition.
    pub steps: Vec<StepView>,
    /// The further state of a workflow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workflow: Option<Box<WorkflowView>>,
}

/// The state of one step of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct StepView {
    /// The step's name, kind and dependencies.
    pub step: StepOutline,
    /// The state of the step.
    pub state: StepState,
    /// The number of items or nodes, or 1 for a plain step. Zero until the step is ready to start.
    pub total: u32,
    /// The number of unfinished tasks.
    pub running: u32,
    /// The number of successful tasks.
    pub succeeded: u32,
    /// The number of tasks that finished unsuccessfully.
    pub failed: u32,
    /// Whether the step has failed, but only in ways that its definition allows.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub failure_allowed: bool,
    /// The time at which the first attempt was assigned, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_ms: Option<u64>,
    /// The time at which the last task finished, in Unix milliseconds. Not set while the step is running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finished_ms: Option<u64>,
    /// The tasks that the query selects.
    pub tasks: Vec<StepTask>,
    /// The nodes on which the step has not been started, up to 100.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remaining_nodes: Vec<NodeId>,
}

/// The state of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum StepState {
    /// The step has unfinished tasks.
    Running,
    /// All tasks of the step succeeded.
    Succeeded,
    /// A task of the step finished unsuccessfully.
    Failed,
    /// The step did not run because one of its conditions was not met, or because it had nothing to undo.
    Skipped,
    /// The run was cancelled or timed out before the step finished.
    Cancelled,
    /// The step has not started yet.
    #[serde(other)]
    Pending,
}

/// One task of a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct StepTask {
    /// The ID of the task.
    pub id: TaskId,
    /// The position of the item or node in the step's list, starting at 0.
    pub index: u32,
    /// The item, truncated to 128 bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub item: Option<String>,
    /// The node that the task must run on, or else the node or worker of its latest attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// The state of the task.
    pub state: TaskState,
    /// The number of attempts so far.
    pub attempt_count: u32,
    /// The time at which the task was created, in Unix milliseconds.
    pub submitted_ms: u64,
    /// The time at which the oldest retained attempt was assigned, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_ms: Option<u64>,
    /// The time at which the task finished, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finished_ms: Option<u64>,
    /// The progress that the running attempt has reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<Progress>,
    /// The cause, if the task finished unsuccessfully.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The line of output that most likely explains the failure, if the caller may read output.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output_line: Option<String>,
    /// The result as JSON, truncated to 512 bytes. The task itself has the whole result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<String>,
    /// The time or the signal that the task waits for, if it is a sleep or an approval.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gate: Option<Box<Gate>>,
    /// Whether the task is waiting for a signal that the caller may send.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_signal: bool,
}
