//! Conditions for tasks in addition to those of a [`ListFilter`].
//!
//! The conditions use separate RPCs instead of fields in the filter. An older node rejects an unknown RPC, whereas it would drop an
//! unknown field and list or change all tasks.

use serde::{Deserialize, Serialize};

use crate::api::ListFilter;
use crate::failures::GroupId;
use crate::permit::Permit;
use crate::workflow::{WorkflowState, WorkflowStatus};

/// The maximum length of a search text, in bytes. It equals that of the longest key.
pub const TEXT_BYTES_MAX: usize = 256;

/// The maximum number of tasks on a page.
const PAGE_TASKS_MAX: u32 = 1_000;

/// The warning for a search that has examined a task whose payload was deleted or is a large value.
pub const DISCARDED_WARNING: &str = "the search is incomplete, because some tasks have discarded their large \
    payloads after they succeeded, or have large values, which it does not read";

/// The conditions of a search. A task must match every condition that is set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Conditions {
    /// Matches tasks whose kind, name, job, keys or [arguments](crate::arguments) contain this text, ignoring case.
    pub text: Option<String>,
    /// Matches tasks that [have this argument](crate::arguments::Exact). Release 0.5 rejects the field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub argument: Option<String>,
    /// Matches tasks whose latest error contains this text, ignoring case. Release 0.5 rejects the field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Matches the members of this failure group.
    pub failure_group: Option<GroupId>,
    /// Matches only workflows.
    pub workflows: bool,
    /// Matches the workflows in this state.
    pub workflow_state: Option<WorkflowState>,
    /// Matches the workflows with this version.
    pub workflow_version: Option<u32>,
    /// Matches only tasks that are not decisions of a workflow.
    pub without_decisions: bool,
    /// The caller, unless it is an operator. The receiving node overwrites this field.
    pub viewer: Option<Viewer>,
}

impl Conditions {
    /// Returns true if no condition is set, so that the released calls suffice.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns true if only workflows can match.
    pub const fn selects_workflows(&self) -> bool {
        self.workflows || self.workflow_state.is_some() || self.workflow_version.is_some()
    }

    /// Applies the conditions on workflows to the status of a task, which is `None` if the task is not a workflow.
    pub fn matches_workflow(&self, status: Option<&WorkflowStatus>) -> bool {
        let Some(status) = status else { return !self.selects_workflows() };
        self.workflow_state.is_none_or(|state| status.state == Some(state))
            && self.workflow_version.is_none_or(|version| status.version == Some(version))
    }
}

/// The rights of a caller other than an operator, according to the node that received its request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Viewer {
    /// The owner whose tasks are the caller's own, if any.
    pub owner: Option<String>,
    /// Whether the caller has a role, and so may read the kinds and names of all tasks.
    pub has_role: bool,
    /// The patterns of the caller's `view` and `approve` grants.
    pub jobs: Vec<String>,
    /// The tasks that a bulk retry may start for the caller.
    #[serde(default)]
    pub permit: Permit,
}

/// Returns the number of tasks that fill a page of this filter.
pub fn page_tasks(filter: &ListFilter) -> usize {
    filter.limit.map_or(PAGE_TASKS_MAX, |limit| limit.clamp(1, PAGE_TASKS_MAX)) as usize
}
