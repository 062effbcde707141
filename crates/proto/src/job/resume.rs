//! Requests to resume a run with options, and their previews.

use serde::{Deserialize, Serialize};

use crate::{NodeId, TaskId};

/// Options for resuming a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Resume {
    /// Steps to repeat even if they have succeeded, together with the steps that depend on them.
    pub from: Vec<String>,
    /// Whether the run continues with the job's current definition instead of its own.
    pub current_definition: bool,
    /// Whether to repeat all steps, on newly selected nodes and with a new workspace.
    pub start_over: bool,
    /// Whether the pending cleanups count as done without running.
    pub skip_cleanup: bool,
    /// Whether a workflow continues although later steps or its cleanups may have compensated for the failure.
    pub force: bool,
    /// Whether to return the plan without resuming the run.
    pub dry_run: bool,
}

/// The work that a resumed run does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ResumePlan {
    /// The ID of the run.
    pub run: TaskId,
    /// The cleanups that have failed or were skipped. They must succeed before any other step starts. Empty with
    /// the option `skip_cleanup`.
    pub cleanups: Vec<String>,
    /// The steps, in the order of the definition with which the run continues.
    pub steps: Vec<PlannedStep>,
    /// The nodes that remain if the run proceeds node by node, in their order. Empty if the run selects its nodes anew.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<NodeId>,
    /// Whether the job's current definition differs from the one with which the run continues.
    pub outdated: bool,
    /// The reason why the retry of a workflow has to be forced, if it has to be.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub risk: Option<String>,
    /// The successful steps that are not repeated although they precede a rollback. If the rollback restores what
    /// they have saved, it discards all changes since then.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept_before_rollback: Vec<String>,
}

/// One step of a [`ResumePlan`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct PlannedStep {
    /// The name of the step.
    pub name: String,
    /// The work that the step does after the pending cleanups.
    pub action: StepAction,
    /// Whether the step is new or differs from the definition that the run has used so far.
    pub changed: bool,
}

/// The work of a step in a resumed run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum StepAction {
    /// The step keeps its outcome and does not run.
    Keep,
    /// The step runs for the items or nodes that have not succeeded.
    Continue,
    /// The step runs only after a failure, or if its comparisons are true.
    Conditional,
    /// The step runs.
    #[serde(other)]
    Run,
}
