//! The RPC service that clients and peers call on any node. A node that does not lead forwards requests to the leader.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::audit::{AuditFilter, AuditPage};
use crate::bulk::{BulkDone, BulkOrder};
use crate::change::Changes;
use crate::config::ConfigChange;
use crate::level::{FinishUpgrade, UpgradeFinished};
use crate::operate::{NodeReleased, OperateDone, OperateOrder, Operations};
use crate::rollback::RollbackAccepted;
use crate::runner::OutputChunk;
use crate::schedule::{ScheduleDone, ScheduleName, ScheduleOrder, SchedulePage, ScheduleView};
use crate::status::ClusterStatus;
use crate::task::{TaskSpec, TaskState, TaskView};
use crate::vip::{Applied, ConfigEntry, ConfigText, ServiceName, VipOrder, VipPage, VipWhy};
use crate::{Incarnation, NodeId, TaskId};

/// RPC service for clients and peers, served by every node.
#[tarpc::service]
pub trait Api {
    /// Submits tasks. Each task is accepted and stored durably, or refused, independently of the rest. The answers have the order
    /// of `tasks`.
    ///
    /// The client generates the task ids and reuses them when it retries, so a task that exists already is reported as
    /// [`Submitted::Existing`] and never duplicated. While there is no leader, the call waits until its deadline.
    async fn submit(via: Via, tasks: Vec<Submission>) -> Result<Vec<Submitted>, ApiError>;

    /// Returns one task, found by its id or by a unique prefix of the id (at least 4 digits).
    async fn show(via: Via, id: String) -> Result<TaskView, ApiError>;

    /// Lists tasks, newest first, without payloads.
    async fn list(via: Via, filter: ListFilter) -> Result<TaskPage, ApiError>;

    /// Explains why a task is in its present state, and what would change that.
    async fn why(via: Via, id: String) -> Result<Why, ApiError>;

    /// Requests the cancellation of a task and returns the task's present state. The state `cancelled` means that its processes
    /// are gone.
    async fn cancel(via: Via, id: String) -> Result<TaskView, ApiError>;

    /// Queues a task again that ended without success, with a fresh budget of attempts. Fails with
    /// [`ApiErrorCode::UnmetDependency`] if one of its dependencies has finished with a result that does not allow it to run.
    async fn retry(via: Via, id: String) -> Result<TaskView, ApiError>;

    /// Queues a task again that ended without success, and restores the tasks that were cancelled because they depended on it,
    /// directly or indirectly. Returns the ids of all these tasks, beginning with the given one.
    async fn retry_with_dependents(via: Via, id: String) -> Result<Vec<TaskId>, ApiError>;

    /// Retries a task even if its dependencies have finished with results that do not allow it to run. The task still waits for
    /// unfinished dependencies. Returns the task's id, followed by those of the restored dependents if `with_dependents` is set.
    /// Releases before 0.3.0 do not know this call and close the connection.
    async fn retry_ignoring_dependencies(
        via: Via,
        id: String,
        with_dependents: bool,
    ) -> Result<Vec<TaskId>, ApiError>;

    /// Waits until one of the tasks has ended or has a higher revision than the given one, but at most for `patience_ms`. Returns
    /// all of the tasks, without payloads. If they do not all fit into one frame, changed tasks come first; call again with the
    /// revisions that were returned. To wait only for the end of a task, pass the revision `u64::MAX`.
    ///
    /// The call protects the tasks from retention for a while. A task that is already purged is returned with its final state only:
    /// see [`TaskView::is_purged`].
    async fn watch(via: Via, tasks: Vec<(TaskId, u64)>, patience_ms: u64) -> Result<Vec<TaskView>, ApiError>;

    /// Adds, changes, triggers or removes a schedule. Safe to retry if the client sends the same ids again.
    async fn schedule_order(via: Via, order: ScheduleOrder) -> Result<ScheduleDone, ApiError>;

    /// Returns the schedule with this name.
    async fn schedule(via: Via, name: ScheduleName) -> Result<ScheduleView, ApiError>;

    /// Lists schedules by name, starting after `after`, as many as fit into one frame.
    async fn schedules(via: Via, after: Option<ScheduleName>) -> Result<SchedulePage, ApiError>;

    /// Returns part of the stored output of one attempt, fetched from the node on which the attempt ran. Attempt 0 means the
    /// newest one.
    async fn output(
        via: Via,
        id: String,
        attempt: u32,
        offset: u64,
        bytes_max: u32,
    ) -> Result<OutputChunk, ApiError>;

    /// Returns the cluster's status as this node sees it. A leader adds what only it knows, such as the number of tasks; without
    /// a leader, those fields are empty.
    async fn status(via: Via) -> Result<ClusterStatus, ApiError>;

    /// Asks the leader to hand leadership over, to node `to` if given. Returns the new leader.
    async fn handover(via: Via, to: Option<NodeId>) -> Result<NodeId, ApiError>;

    /// Sets a node's priority in elections; nodes with a higher priority lead first.
    async fn set_priority(via: Via, node: NodeId, priority: i32) -> Result<(), ApiError>;

    /// Returns all virtual IPs as this node sees them. Works without a leader.
    async fn vips(via: Via) -> Result<VipPage, ApiError>;

    /// Explains why a virtual IP service is in its present state, and what would change that. Works without a leader.
    async fn vip_why(via: Via, service: ServiceName) -> Result<VipWhy, ApiError>;

    /// Executes an operator's order about virtual IPs and describes the result in a sentence. The leader executes moves and
    /// releases; any node can drain a node, even without a leader, as long as it has a session with the coordination service.
    async fn vip_order(via: Via, order: VipOrder) -> Result<String, ApiError>;

    /// Returns the cluster's configuration: the current revision, or an earlier one. Works without a leader.
    async fn config_get(via: Via, revision: Option<u64>) -> Result<ConfigText, ApiError>;

    /// Lists the stored revisions of the cluster's configuration, newest first. Works without a leader.
    async fn config_history(via: Via) -> Result<Vec<ConfigEntry>, ApiError>;

    /// Replaces the cluster's configuration with `text`. Fails with [`ApiErrorKind::Conflict`] if the current revision is not
    /// `expected`, and with [`ApiErrorKind::Invalid`] and a list of all errors if the text is not valid. Works without a leader.
    async fn config_apply(via: Via, text: String, expected: Option<u64>) -> Result<Applied, ApiError>;

    /// Executes an operator's order to drain a node, to pause the cluster, or to change a quota. Repeating an order is safe.
    async fn operate(via: Via, order: OperateOrder) -> Result<OperateDone, ApiError>;

    /// Returns the settings made by operators, and every node as the leader sees it.
    async fn operations(via: Via) -> Result<Operations, ApiError>;

    /// Raises the cluster's [level](crate::level) to the highest one that every member supports; nodes of older releases cannot
    /// join afterwards. Fails with [`ApiErrorKind::Conflict`] while a member does not support a higher level. Works without a
    /// leader, and repeating the call is safe. Releases before 0.2.0 do not know this call and close the connection.
    async fn finish_upgrade(via: Via, order: FinishUpgrade) -> Result<UpgradeFinished, ApiError>;

    /// Accepts the loss of data after the coordination service was rolled back to an older state. The nodes then wait until all
    /// earlier attempts have ended, and elect a leader with a higher epoch. Works without a leader, and repeating the call is
    /// safe. Releases before 0.3.0 do not know this call and close the connection.
    async fn accept_rollback(via: Via) -> Result<RollbackAccepted, ApiError>;

    /// Removes an absent node from the cluster's records. Fails with [`ApiErrorKind::NotFound`] if no absent node has this name,
    /// and with [`ApiErrorKind::Conflict`] if the node is a member. Releases before 0.2.0 do not know this call and close the
    /// connection.
    async fn forget_node(via: Via, node: NodeId) -> Result<(), ApiError>;

    /// Gives up all unfinished attempts on a node without waiting for its fence. The caller guarantees that nothing runs there,
    /// for example because the machine is powered off. Fails with [`ApiErrorKind::Conflict`] while the node is a member or sends
    /// heartbeats. Repeating the call is safe. Releases before 0.3.0 do not know this call and close the connection.
    async fn release_node(via: Via, node: NodeId) -> Result<NodeReleased, ApiError>;

    /// Returns the incarnation of the node that answers, an id that changes with every restart. Releases before 0.2.0 do not know
    /// this call and close the connection.
    async fn incarnation(via: Via) -> Result<Incarnation, ApiError>;

    /// Returns entries of the audit logs of all members, newest first; with [`Via::Peer`], only those of the node that answers.
    /// Works without a leader. Releases before 0.2.0 do not know this call and close the connection.
    async fn audit(via: Via, filter: AuditFilter) -> Result<AuditPage, ApiError>;

    /// Returns the changes after the one with the id `after`, or the newest ones that the leader remembers. If there are none yet,
    /// waits for the next one, but at most for `patience_ms`. Releases before 0.2.0 do not know this call and close the connection.
    async fn changes(via: Via, after: Option<String>, patience_ms: u64) -> Result<Changes, ApiError>;

    /// Cancels or retries all tasks that match a filter, or only counts them. Fails with [`ApiErrorKind::Conflict`] and changes
    /// nothing if more tasks match than the order expects. Releases before 0.2.0 do not know this call and close the connection.
    async fn bulk(via: Via, order: BulkOrder) -> Result<BulkDone, ApiError>;

    /// Like [`bulk`](Self::bulk), but retries as [`retry_ignoring_dependencies`](Self::retry_ignoring_dependencies) does. Releases
    /// before 0.3.0 do not know this call and close the connection.
    async fn bulk_ignoring_dependencies(via: Via, order: BulkOrder) -> Result<BulkDone, ApiError>;

    /// Replaces the cluster's configuration like [`config_apply`](Self::config_apply), or tells what that would change. Schedules
    /// and quotas are compared with those that exist, which may have been changed by hand. Releases before 0.2.0 do not know this
    /// call and close the connection.
    async fn config_change(via: Via, change: ConfigChange) -> Result<Applied, ApiError>;

    /// Compares each submission with the existing task that has its ID, to detect that an idempotency key was reused for a different
    /// task. Returns whether they differ, in the order of `tasks`.
    ///
    /// A result is `None` if the tasks cannot be compared: the existing task has no idempotency key, a release before 0.3.0 has
    /// discarded its details, or the submission names a different owner. Callers other than operators can compare only their own
    /// tasks. Releases before 0.3.0 do not support this call and close the connection.
    async fn compare_tasks(via: Via, tasks: Vec<Submission>) -> Result<Vec<Option<bool>>, ApiError>;
}

/// Origin of a call: a client, or a peer that forwards it. A forwarded call is not forwarded again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Via {
    /// The call comes from a client.
    Client,
    /// The call was forwarded by a node that considers this node the leader.
    Peer,
}

/// A task to be accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submission {
    /// The task's id, generated at random by the client.
    pub id: TaskId,
    /// Description of the task.
    #[serde(serialize_with = "crate::task::encoding::brief")]
    pub spec: TaskSpec,
}

/// Result of one submission.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Submitted {
    /// The task was accepted and stored durably.
    Accepted {
        /// The accepted task.
        id: TaskId,
    },
    /// A task with the same id or idempotency key was accepted earlier.
    Existing {
        /// The earlier task. Its id differs from the submitted one if the idempotency key matched.
        id: TaskId,
        /// The earlier task's present state.
        state: TaskState,
    },
    /// The task was refused; nothing was queued.
    Refused(ApiError),
}

/// Filter for a list of tasks. A task must match every condition that is set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListFilter {
    /// Matches tasks in this state.
    #[serde(default)]
    pub state: Option<TaskState>,
    /// Matches tasks in any of these states or in `state`; empty = no condition.
    #[serde(default)]
    pub states: Vec<TaskState>,
    /// Matches tasks of this kind.
    #[serde(default)]
    pub kind: Option<String>,
    /// Matches tasks whose name contains this text.
    #[serde(default)]
    pub name: Option<String>,
    /// Matches tasks whose name begins with this text.
    #[serde(default)]
    pub name_prefix: Option<String>,
    /// Matches tasks that ran on this node, as far as their records still contain the attempt.
    #[serde(default)]
    pub node: Option<NodeId>,
    /// Matches tasks that require all of these labels.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Matches tasks that this schedule created.
    #[serde(default)]
    pub schedule: Option<ScheduleName>,
    /// Matches tasks accepted at or after this Unix time in milliseconds.
    #[serde(default)]
    pub since_ms: Option<u64>,
    /// Matches tasks accepted before this Unix time in milliseconds.
    #[serde(default)]
    pub until_ms: Option<u64>,
    /// Matches tasks that ended at or after this Unix time in milliseconds. Sorts the list by end time.
    #[serde(default)]
    pub ended_since_ms: Option<u64>,
    /// Matches tasks that ended before this Unix time in milliseconds. Sorts the list by end time.
    #[serde(default)]
    pub ended_until_ms: Option<u64>,
    /// Cursor from [`TaskPage::next`] of the previous page. A cursor stays valid whatever changes, also under another leader.
    #[serde(default)]
    pub after: Option<String>,
    /// Maximum number of tasks on the page. The server caps it at 1,000, at the size of a frame, and at the number of tasks that
    /// it examines for one call.
    #[serde(default)]
    pub limit: Option<u32>,
}

/// A page of a list of tasks. It can contain fewer tasks than requested although more pages follow: only `next` tells.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct TaskPage {
    /// The tasks, newest first, without payloads.
    pub tasks: Vec<TaskView>,
    /// Number of matching tasks on all pages. Only set if the filter has no conditions except states, because any other count
    /// would have to examine every task.
    pub total: Option<u64>,
    /// Cursor of the next page; none on the last one.
    #[serde(default)]
    pub next: Option<String>,
}

/// Explanation of a task's present state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Why {
    /// Id of the task.
    pub id: TaskId,
    /// The task's present state.
    pub state: TaskState,
    /// The reason, as a sentence.
    pub reason: String,
    /// The command that would change the state, if there is one.
    #[serde(default)]
    pub remedy: Option<String>,
    /// The task whose failure kept this one from starting, if the reason quotes how it ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<TaskId>,
    /// Number of tasks that were cancelled because of this one and that a retry with dependents would restore. Absent if there
    /// are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cancelled_dependents: Option<u64>,
}

/// An error as it is shown to the user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[error("{message}")]
pub struct ApiError {
    /// Category of the error, for scripts.
    pub kind: ApiErrorKind,
    /// Text for the user: the operation that failed, on which object, and the remedy.
    pub message: String,
    /// More precise category than `kind`, for programs that know it. Releases before 0.2.0 ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<ApiErrorCode>,
}

impl ApiError {
    /// Creates an error of `kind` with the text `message`.
    pub fn new(kind: ApiErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), code: None }
    }

    /// Creates the error for a caller that may not make the call. Nothing was done.
    pub fn forbidden(message: impl Into<String>) -> Self {
        Self { code: Some(ApiErrorCode::Forbidden), ..Self::new(ApiErrorKind::Invalid, message) }
    }

    /// Returns true if the node's access rules refused the call.
    pub fn is_forbidden(&self) -> bool {
        self.code == Some(ApiErrorCode::Forbidden)
    }
}

/// Precise category of an [`ApiError`], beside its kind. New ones may be added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ApiErrorCode {
    /// The caller's role does not permit the call.
    Forbidden,
    /// A task was not retried, because one of its dependencies has finished with a result that does not allow it to run.
    UnmetDependency,
    /// The category was added after this release.
    #[serde(other)]
    Other,
}

/// Category of an [`ApiError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ApiErrorKind {
    /// The request is not valid; retrying does not help.
    Invalid,
    /// No task, node, schedule or service has this name or id.
    NotFound,
    /// The prefix matches several tasks.
    Ambiguous,
    /// The present state of the task, node or cluster does not allow the request.
    Conflict,
    /// The task database or the queue is full; a later attempt can succeed.
    Full,
    /// The cluster has no leader; nothing was done.
    NoLeader,
    /// The answer did not arrive in time; the request may or may not have been executed.
    Unknown,
    /// An internal error: a bug, or a peer that does not follow the protocol.
    Internal,
}
