//! The status of a workflow in task lists.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The current activity and the version of a workflow.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct WorkflowStatus {
    /// The current activity. Omitted before the workflow starts and after it has finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<WorkflowState>,
    /// The event that a waiting workflow waits for, such as `signal paid`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_for: Option<String>,
    /// The end of the sleep or the timeout of the wait in `waiting_for`, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until_ms: Option<u64>,
    /// The version of the code that began the current history. Omitted before its first decision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
}

/// The activity of a workflow that has started and not finished. Later releases may add variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum WorkflowState {
    /// A step or a decision is running, or waiting for a worker or a retry.
    Running,
    /// The workflow waits only for signals, messages, sleeps, child workflows, a newer worker, a quota or space in the task log.
    Waiting,
    /// The workflow's code keeps failing, or its workers keep declining the next decision.
    Suspended,
    /// A state added in a later release.
    #[serde(other)]
    Other,
}

impl fmt::Display for WorkflowState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Running => "running",
            Self::Waiting => "waiting",
            Self::Suspended => "suspended",
            Self::Other => "other",
        })
    }
}

impl FromStr for WorkflowState {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        [Self::Running, Self::Waiting, Self::Suspended]
            .into_iter()
            .find(|state| state.to_string() == text)
            .ok_or("invalid workflow state: expected running, waiting or suspended")
    }
}
