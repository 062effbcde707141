//! The arguments, responses and errors of the basic calls.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::job::JobName;
use crate::schedule::ScheduleName;
use crate::task::{TaskSpec, TaskState, TaskView};
use crate::{NodeId, TaskId};

/// Origin of a call: a client, or a peer that forwards it. A forwarded call is not forwarded again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Via {
    /// The call comes from a client.
    Client,
    /// The call was forwarded by a node that considers this node the leader.
    Peer,
}

/// A task to submit, with its ID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submission {
    /// The ID of the task, generated randomly by the client.
    pub id: TaskId,
    /// The task specification.
    #[serde(serialize_with = "crate::task::encoding::brief")]
    pub spec: TaskSpec,
}

/// The result of submitting one task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Submitted {
    /// The task was accepted and stored durably.
    Accepted {
        /// The ID of the accepted task.
        id: TaskId,
    },
    /// A task with the same ID or idempotency key already exists.
    Existing {
        /// The ID of the existing task. It differs from the submitted ID if the idempotency key matched.
        id: TaskId,
        /// The current state of the existing task.
        state: TaskState,
    },
    /// The task was rejected and not queued.
    Refused(ApiError),
}

/// A filter for listing tasks. A task must match every condition that is set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ListFilter {
    /// Matches tasks in this state.
    pub state: Option<TaskState>,
    /// Matches tasks in any of these states, or in `state`. Ignored if empty.
    pub states: Vec<TaskState>,
    /// Matches tasks of this kind.
    pub kind: Option<String>,
    /// Matches tasks whose name contains this string.
    pub name: Option<String>,
    /// Matches tasks whose name starts with this prefix.
    pub name_prefix: Option<String>,
    /// Matches tasks that ran on this node. Only attempts that are still in the task's record are considered.
    pub node: Option<NodeId>,
    /// Matches tasks that require all of these labels.
    pub labels: BTreeMap<String, String>,
    /// Matches tasks created by this schedule.
    pub schedule: Option<ScheduleName>,
    /// Matches the runs of this job.
    pub job: Option<JobName>,
    /// Matches the tasks that this run has created for its steps.
    pub run: Option<TaskId>,
    /// Matches only tasks that are not steps of a run.
    pub without_steps: bool,
    /// Matches only tasks that have not been acknowledged.
    pub unacknowledged: bool,
    /// Lists only finished tasks, sorted by finish time, and includes those in the archive. Requires feature level 3. In a bulk
    /// retry, it requires level 4; other bulk operations reject it.
    pub history: bool,
    /// Matches tasks accepted at or after this time, in Unix milliseconds.
    pub since_ms: Option<u64>,
    /// Matches tasks accepted before this time, in Unix milliseconds.
    pub until_ms: Option<u64>,
    /// Matches tasks that finished at or after this time, in Unix milliseconds. If set, the list is sorted by finish time.
    pub ended_since_ms: Option<u64>,
    /// Matches tasks that finished before this time, in Unix milliseconds. If set, the list is sorted by finish time.
    pub ended_until_ms: Option<u64>,
    /// The cursor from [`TaskPage::next`] of the previous page. Cursors remain valid across task updates and leader changes.
    pub after: Option<String>,
    /// The maximum number of tasks to return. The server also limits a page to 1,000 tasks, to the size of one frame, and to the
    /// number of tasks that it scans per request.
    pub limit: Option<u32>,
}

/// One page of a task list. A page can contain fewer tasks than requested even if more pages follow, so use `next` to detect the
/// last page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct TaskPage {
    /// The tasks, newest first, without payloads.
    pub tasks: Vec<TaskView>,
    /// The number of matching tasks across all pages. Set only if the filter has no conditions other than states, because any
    /// other count would require a full scan.
    pub total: Option<u64>,
    /// The cursor for the next page. Not set on the last page.
    #[serde(default)]
    pub next: Option<String>,
    /// The reasons why matching tasks may be missing from this page or an earlier one, each as a sentence. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Whether a search has reached its limits for one request before the page was full. It continues from `next`. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub incomplete: bool,
}

/// An explanation of a task's current state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Why {
    /// The ID of the task.
    pub id: TaskId,
    /// The current state of the task.
    pub state: TaskState,
    /// The reason, as a sentence.
    pub reason: String,
    /// A command that would change the state, if any.
    #[serde(default)]
    pub remedy: Option<String>,
    /// The task whose failure prevented this task from starting. Set if `reason` includes the outcome of that task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<TaskId>,
    /// The number of tasks that were cancelled because of this task and that a retry with dependents would restore. Omitted if
    /// zero.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cancelled_dependents: Option<u64>,
    /// Set if a retry of the task, or of its run, would use a definition that has since changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outdated: Option<Outdated>,
    /// The run that has successfully repeated this unsuccessful task, or its run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repaired_by: Option<TaskId>,
}

/// A change to the schedule or the job of an unsuccessful run. A retry does not use that change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Outdated {
    /// A sentence that names the changed schedule or job.
    pub reason: String,
    /// The command that runs the current definition instead.
    pub remedy: String,
    /// The schedule that can repeat the run with its current definition. Not set if only the job can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<crate::schedule::ScheduleName>,
}

/// An error returned by a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[error("{message}")]
pub struct ApiError {
    /// The machine-readable category of the error.
    pub kind: ApiErrorKind,
    /// A human-readable message that names the failed operation and the affected object, and suggests a fix.
    pub message: String,
    /// A more specific category than `kind`. Releases before 0.2.0 ignore this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<ApiErrorCode>,
}

impl ApiError {
    /// Creates an error with the given kind and message.
    pub fn new(kind: ApiErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), code: None }
    }

    /// Creates an error indicating that the caller is not permitted to make the request. The request was not executed.
    pub fn forbidden(message: impl Into<String>) -> Self {
        Self { code: Some(ApiErrorCode::Forbidden), ..Self::new(ApiErrorKind::Invalid, message) }
    }

    /// Returns `true` if the node's access rules denied the request.
    pub fn is_forbidden(&self) -> bool {
        self.code == Some(ApiErrorCode::Forbidden)
    }
}

/// A more specific category of an [`ApiError`] than its kind. Later releases may add variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ApiErrorCode {
    /// The caller's role does not permit the request.
    Forbidden,
    /// The task was not retried because a dependency finished with a result that does not allow the task to run.
    UnmetDependency,
    /// The leader does not know an upload or a reference to a large value. Uploading the value again helps.
    StaleValue,
    /// A large value has expired, or is missing or corrupt in the storage.
    LostValue,
    /// A category added in a later release.
    #[serde(other)]
    Other,
}

/// The category of an [`ApiError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ApiErrorKind {
    /// The request is invalid and should not be retried.
    Invalid,
    /// No task, node, schedule or service with this name or ID exists.
    NotFound,
    /// The ID prefix matches more than one task.
    Ambiguous,
    /// The request conflicts with the current state of the task, node or cluster.
    Conflict,
    /// The task database or the queue is full. The request may succeed later.
    Full,
    /// The cluster has no leader. The request was not executed.
    NoLeader,
    /// No response arrived in time. The request may or may not have been executed.
    Unknown,
    /// An internal error, caused by a bug or by a peer that violates the protocol.
    Internal,
}
