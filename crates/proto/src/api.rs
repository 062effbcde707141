//! The RPC service that clients and peers call on any node. A node that does not lead forwards requests to the leader.

#![expect(
    clippy::large_enum_variant,
    missing_debug_implementations,
    reason = "tarpc generates `ApiResponse` and `ServeApi`"
)]

mod declare;
pub mod describe;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::declare::Need;
use self::declare::declare_api;
use self::describe::{Description, TASKS_MAX, detail, on};
use crate::archive::{TrendQuery, Trends};
use crate::audit::{AuditFilter, AuditPage};
use crate::backfill::{BackfillPlan, BackfillRequest};
use crate::bulk::{BulkDone, BulkOrder};
use crate::change::Changes;
use crate::config::ConfigChange;
use crate::failures::{FailureList, GroupScope};
use crate::gate::{Signal, SignalReceipt};
use crate::job::{JobList, JobName, Resume, ResumePlan, RunQuery, RunView};
use crate::level::{FinishUpgrade, UpgradeFinished};
use crate::maintenance::{MaintenanceRequest, MaintenanceStatus};
use crate::notify::TargetStatus;
use crate::operate::{Annotation, NodeReleased, OperateDone, OperateOrder, Operations};
use crate::permit::{Action, Permit};
use crate::rollback::{AcceptRollback, RollbackAccepted};
use crate::runner::OutputChunk;
use crate::schedule::{ScheduleDone, ScheduleName, ScheduleOrder, SchedulePage, ScheduleView};
use crate::search::Conditions;
use crate::status::ClusterStatus;
use crate::task::{TaskSpec, TaskState, TaskView};
use crate::token::TokenList;
use crate::vip::{Applied, ConfigEntry, ConfigText, ServiceName, VipOrder, VipPage, VipWhy};
use crate::worker::{
    ResultAccess, Session, SyncRequest, SyncResponse, WaitRequest, WaitResponse, WorkerList,
};
use crate::workflow::{Message, MessageReceipt};
use crate::{ClusterId, Incarnation, NodeId, TaskId};

declare_api! {
    /// Submits tasks. Each task is either stored durably or rejected, independently of the rest. The results are in the order of
    /// `tasks`.
    ///
    /// The client generates the task IDs and reuses them when it retries, so a task that already exists is reported as
    /// [`Submitted::Existing`] and never duplicated. While there is no leader, the call waits until its deadline.
    #[rpc(Submit, need = Submit, audit = describe::submission(tasks))]
    async fn submit(via: Via, tasks: Vec<Submission>) -> Result<Vec<Submitted>, ApiError>;

    /// Returns the task with this ID or unique ID prefix (at least 4 digits).
    #[rpc(Show, need = ReadOwn, audit = None, denied = on([id]))]
    async fn show(via: Via, id: String) -> Result<TaskView, ApiError>;

    /// Lists tasks, newest first, without payloads.
    #[rpc(List, need = ReadJobs, audit = None)]
    async fn list(via: Via, filter: ListFilter) -> Result<TaskPage, ApiError>;

    /// Like [`list`](Self::list), for the tasks that also match `conditions`. Releases before 0.5.0 do not support this call and
    /// close the connection.
    #[rpc(Search, need = ReadJobs, audit = None)]
    async fn search(via: Via, filter: ListFilter, conditions: Box<Conditions>) -> Result<TaskPage, ApiError>;

    /// Explains why a task is in its current state, and what would change that.
    #[rpc(Why, need = ReadOwn, audit = None, denied = on([id]))]
    async fn why(via: Via, id: String) -> Result<Why, ApiError>;

    /// Requests the cancellation of a task and returns its current state. The state `cancelled` means that its processes have
    /// exited.
    #[rpc(Cancel, need = OwnTask, audit = on([id]))]
    async fn cancel(via: Via, id: String) -> Result<TaskView, ApiError>;

    /// Requeues a task that finished unsuccessfully, with a fresh budget of attempts. Fails with
    /// [`ApiErrorCode::UnmetDependency`] if one of its dependencies has finished with a result that does not allow it to run.
    #[rpc(Retry, need = OwnTask, audit = on([id]))]
    async fn retry(via: Via, id: String) -> Result<TaskView, ApiError>;

    /// Requeues a task that finished unsuccessfully, and restores the tasks that were cancelled because they depended on it,
    /// directly or indirectly. Returns the IDs of all these tasks, beginning with the given one.
    #[rpc(RetryWithDependents, need = OwnTask, audit = on([id]))]
    async fn retry_with_dependents(via: Via, id: String) -> Result<Vec<TaskId>, ApiError>;

    /// Retries a task even if its dependencies have finished with results that do not allow it to run. The task still waits for
    /// unfinished dependencies. Returns the task's ID, followed by those of the restored dependents if `with_dependents` is set.
    /// Releases before 0.3.0 do not support this call and close the connection.
    #[rpc(RetryIgnoringDependencies, need = OwnTask, audit = on([id]))]
    async fn retry_ignoring_dependencies(
        via: Via,
        id: String,
        with_dependents: bool,
    ) -> Result<Vec<TaskId>, ApiError>;

    /// Executes an action without starting any task that `permit` does not cover, and returns the action's response. Nodes use
    /// this call to forward the requests of callers other than operators. Releases before 0.4.0 close the connection.
    // Only for operators, because the caller chooses the permit.
    #[rpc(Restricted, need = Operate, audit = audited(&crate::permit::request(*via, Action::clone(action))))]
    async fn restricted(via: Via, permit: Permit, action: Box<Action>) -> Result<Box<ApiResponse>, ApiError>;

    /// Waits up to `patience_ms` until one of the tasks has finished or has a higher revision than the given one. Returns all of
    /// the tasks, without payloads. If they do not all fit into one frame, changed tasks come first; call again with the returned
    /// revisions. To wait only for a task to finish, pass the revision `u64::MAX`.
    ///
    /// The call temporarily protects the tasks from being purged. A task that is already purged is returned with its final state
    /// only: see [`TaskView::is_purged`].
    #[rpc(Watch, need = ReadOwn, audit = None, denied = on(tasks.iter().take(TASKS_MAX).map(|(id, _)| id)))]
    async fn watch(via: Via, tasks: Vec<(TaskId, u64)>, patience_ms: u64) -> Result<Vec<TaskView>, ApiError>;

    /// Adds, changes, triggers or removes a schedule. Repeating the call with the same IDs is safe.
    #[rpc(ScheduleOrder, need = OwnSchedule, audit = describe::schedule_order(order))]
    async fn schedule_order(via: Via, order: ScheduleOrder) -> Result<ScheduleDone, ApiError>;

    /// Starts, previews or cancels the backfill of a schedule. Repeating the call is safe. Requires feature level 4.
    #[rpc(Backfill, need = OwnSchedule, audit = describe::backfill(name, request), denied = on([name]))]
    async fn backfill(via: Via, name: ScheduleName, request: BackfillRequest) -> Result<BackfillPlan, ApiError>;

    /// Returns the schedule with this name.
    #[rpc(Schedule, need = ReadOwnSchedule, audit = None, denied = on([name]))]
    async fn schedule(via: Via, name: ScheduleName) -> Result<ScheduleView, ApiError>;

    /// Lists schedules by name, starting after `after`, as many as fit into one frame.
    #[rpc(Schedules, need = Read, audit = None)]
    async fn schedules(via: Via, after: Option<ScheduleName>) -> Result<SchedulePage, ApiError>;

    /// Returns part of the stored output of one attempt, fetched from the node on which the attempt ran. Attempt 0 means the
    /// newest one.
    #[rpc(Output, need = ReadOwn, audit = None, denied = on([id]))]
    async fn output(
        via: Via,
        id: String,
        attempt: u32,
        offset: u64,
        bytes_max: u32,
    ) -> Result<OutputChunk, ApiError>;

    /// Returns this node's view of the cluster's status. Fields that only the leader can provide, such as the number of tasks,
    /// are empty if there is no leader.
    #[rpc(Status, need = Read, audit = None)]
    async fn status(via: Via) -> Result<ClusterStatus, ApiError>;

    /// Requests a leadership handover, to node `to` if given. Returns the new leader.
    #[rpc(Handover, need = Operate, audit = on(to))]
    async fn handover(via: Via, to: Option<NodeId>) -> Result<NodeId, ApiError>;

    /// Sets a node's priority in elections; nodes with a higher priority lead first.
    #[rpc(SetPriority, need = Operate, audit = on([node]).detail(format!("priority {priority}")))]
    async fn set_priority(via: Via, node: NodeId, priority: i32) -> Result<(), ApiError>;

    /// Returns all virtual IPs as this node sees them. Works without a leader.
    #[rpc(Vips, need = Read, audit = None)]
    async fn vips(via: Via) -> Result<VipPage, ApiError>;

    /// Explains why a virtual IP service is in its current state, and what would change that. Works without a leader.
    #[rpc(VipWhy, need = Read, audit = None, denied = on([service]))]
    async fn vip_why(via: Via, service: ServiceName) -> Result<VipWhy, ApiError>;

    /// Executes an operator's command for virtual IPs and describes the result in a sentence. The leader executes moves and
    /// releases; any node can drain a node, even without a leader, as long as it has a session with the coordination service.
    #[rpc(VipOrder, need = Operate, audit = describe::vip_order(order))]
    async fn vip_order(via: Via, order: VipOrder) -> Result<String, ApiError>;

    /// Returns the cluster's configuration: the current revision, or an earlier one. Works without a leader.
    // Only for operators, because the text contains commands with their arguments.
    #[rpc(ConfigGet, need = Operate, audit = None)]
    async fn config_get(via: Via, revision: Option<u64>) -> Result<ConfigText, ApiError>;

    /// Lists the stored revisions of the cluster's configuration, newest first. Works without a leader.
    #[rpc(ConfigHistory, need = Read, audit = None)]
    async fn config_history(via: Via) -> Result<Vec<ConfigEntry>, ApiError>;

    /// Replaces the cluster's configuration with `text`. Fails with [`ApiErrorKind::Conflict`] if the current revision is not
    /// `expected`, and with [`ApiErrorKind::Invalid`] and a list of all errors if the text is not valid. Works without a leader.
    #[rpc(ConfigApply, need = Operate, audit = describe::config(text))]
    async fn config_apply(via: Via, text: String, expected: Option<u64>) -> Result<Applied, ApiError>;

    /// Executes an operator's command to drain a node, pause the cluster or change a quota. Repeating the call is safe.
    #[rpc(Operate, need = Operate, audit = describe::operate_order(order))]
    async fn operate(via: Via, order: OperateOrder) -> Result<OperateDone, ApiError>;

    /// Returns the drain, pause and quota settings, and the leader's view of every node.
    #[rpc(Operations, need = Read, audit = None)]
    async fn operations(via: Via) -> Result<Operations, ApiError>;

    /// Raises the cluster's [level](crate::level) to the highest one that every member supports; nodes of older releases cannot
    /// join afterward. Fails with [`ApiErrorKind::Conflict`] while a member does not support a higher level. Works without a
    /// leader, and repeating the call is safe. Releases before 0.2.0 do not support this call and close the connection.
    #[rpc(FinishUpgrade, need = Operate, audit = describe::finish_upgrade(&order.without))]
    async fn finish_upgrade(via: Via, order: FinishUpgrade) -> Result<UpgradeFinished, ApiError>;

    /// Accepts the loss of data after the coordination service was rolled back to an older state. The nodes then wait until all
    /// earlier attempts have terminated, and elect a leader with a higher epoch. Works without a leader, and repeating the call
    /// is safe. Releases before 0.3.0 do not support this call and close the connection.
    #[rpc(AcceptRollback, need = Operate, audit = detail(request.ignore_tolerance.then(|| "--ignore-tolerance".to_owned())))]
    async fn accept_rollback(via: Via, request: AcceptRollback) -> Result<RollbackAccepted, ApiError>;

    /// Removes an absent node from the cluster's records. Fails with [`ApiErrorKind::NotFound`] if no absent node has this name,
    /// and with [`ApiErrorKind::Conflict`] if the node is a member. Releases before 0.2.0 do not support this call and close the
    /// connection.
    #[rpc(ForgetNode, need = Operate, audit = on([node]))]
    async fn forget_node(via: Via, node: NodeId) -> Result<(), ApiError>;

    /// Abandons all unfinished attempts on a node without waiting for its fence. The caller guarantees that nothing runs there,
    /// for example because the machine is powered off. Fails with [`ApiErrorKind::Conflict`] while the node is a member or sends
    /// heartbeats, unless it has attempts with a disconnect tolerance that the running node has no record of; only those are then
    /// released. Repeating the call is safe. Releases before 0.3.0 do not support this call and close the connection.
    #[rpc(ReleaseNode, need = Operate, audit = on([node]))]
    async fn release_node(via: Via, node: NodeId) -> Result<NodeReleased, ApiError>;

    /// Returns the responding node's incarnation, an ID that changes with every restart. Releases before 0.2.0 do not support
    /// this call and close the connection.
    #[rpc(Incarnation, need = Read, audit = None)]
    async fn incarnation(via: Via) -> Result<Incarnation, ApiError>;

    /// Returns entries of the audit logs of all members, newest first; with [`Via::Peer`], only those of the responding node.
    /// Works without a leader. Releases before 0.2.0 do not support this call and close the connection.
    #[rpc(Audit, need = Operate, audit = None)]
    async fn audit(via: Via, filter: AuditFilter) -> Result<AuditPage, ApiError>;

    /// Returns the changes after the one with the ID `after`, or the newest ones that the leader retains. If there are none yet,
    /// waits up to `patience_ms` for the next one. Releases before 0.2.0 do not support this call and close the connection.
    #[rpc(Changes, need = Read, audit = None)]
    async fn changes(via: Via, after: Option<String>, patience_ms: u64) -> Result<Changes, ApiError>;

    /// Cancels or retries all tasks that match a filter, or only counts them. Fails with [`ApiErrorKind::Conflict`] and changes
    /// nothing if more than `order.expect` tasks match. Releases before 0.2.0 do not support this call and close the connection.
    #[rpc(Bulk, need = OwnTasks, audit = order.expect.map(|_| describe::bulk(order)))]
    async fn bulk(via: Via, order: BulkOrder) -> Result<BulkDone, ApiError>;

    /// Like [`bulk`](Self::bulk), but retries as [`retry_ignoring_dependencies`](Self::retry_ignoring_dependencies) does.
    /// Releases before 0.3.0 do not support this call and close the connection.
    #[rpc(BulkIgnoringDependencies, need = OwnTasks, audit = order.expect.map(|_| describe::bulk(order)))]
    async fn bulk_ignoring_dependencies(via: Via, order: BulkOrder) -> Result<BulkDone, ApiError>;

    /// Like [`bulk`](Self::bulk), for the tasks that [`search`](Self::search) finds. Releases before 0.5.0 do not support this call
    /// and close the connection.
    #[rpc(BulkSearch, need = OwnTasks, audit = order.expect.map(|_| describe::bulk_search(order, conditions)))]
    async fn bulk_search(
        via: Via,
        order: BulkOrder,
        conditions: Box<Conditions>,
        ignore_dependencies: bool,
    ) -> Result<BulkDone, ApiError>;

    /// Replaces the cluster's configuration like [`config_apply`](Self::config_apply), or previews the changes. Schedules and
    /// quotas are compared with the existing ones, which may have been changed manually. Releases before 0.2.0 do not support
    /// this call and close the connection.
    #[rpc(ConfigChange, need = Operate, audit = (!change.dry_run).then(|| describe::config(&change.text)))]
    async fn config_change(via: Via, change: ConfigChange) -> Result<Applied, ApiError>;

    /// Compares each submission with the existing task that has its ID, to detect that an idempotency key was reused for a different
    /// task. Returns whether they differ, in the order of `tasks`.
    ///
    /// A result is `None` if the tasks cannot be compared: the existing task has no idempotency key, a release before 0.3.0 has
    /// discarded its details, or the submission names a different owner. Callers other than operators can compare only their own
    /// tasks. Releases before 0.3.0 do not support this call and close the connection.
    #[rpc(CompareTasks, need = Submit, audit = None)]
    async fn compare_tasks(via: Via, tasks: Vec<Submission>) -> Result<Vec<Option<bool>>, ApiError>;

    /// Reports a worker's state, renews its lease and fetches work. Requires feature level 3.
    // `audit::Recorded` also records the sync that starts a session.
    // A relay needs the right to submit instead, which the guard checks.
    #[rpc(WorkerSync, need = Work, audit = None, denied = describe::worker(request))]
    async fn worker_sync(via: Via, session: Session, request: SyncRequest) -> Result<SyncResponse, ApiError>;

    /// Lists the workers and the backlog of worker tasks. Releases before 0.3.0 do not support this call and close the connection.
    #[rpc(Workers, need = Read, audit = None)]
    async fn workers(via: Via) -> Result<WorkerList, ApiError>;

    /// Pauses a task kind, or resumes it with its previous quota if `pause` is `None`. Repeating the call is safe. Releases before
    /// 0.4.0 do not support this call and close the connection.
    #[rpc(PauseKind, need = Operate, audit = describe::pause_kind(kind, pause.as_ref()))]
    async fn pause_kind(via: Via, kind: String, pause: Option<Annotation>) -> Result<OperateDone, ApiError>;

    /// Lists the largest failure groups of all kinds, or of one kind. Releases before 0.4.0 do not support this call and close the
    /// connection.
    #[rpc(Failures, need = Read, audit = None)]
    async fn failures(via: Via, kind: Option<String>) -> Result<FailureList, ApiError>;

    /// Like [`bulk`](Self::bulk), for the tasks of one failure group. The filter must list the states of the tasks. Releases before
    /// 0.4.0 do not support this call and close the connection.
    #[rpc(BulkGroup, need = OwnTasks, audit = order.expect.map(|_| describe::bulk_group(order, scope)))]
    async fn bulk_group(via: Via, order: BulkOrder, scope: GroupScope) -> Result<BulkDone, ApiError>;

    /// Waits until one of the tasks has finished, and returns the results of all finished ones. Releases before 0.3.0 do not
    /// support this call and close the connection.
    #[rpc(Wait, need = ReadOwn, audit = None, denied = on(request.ids.iter().take(TASKS_MAX)))]
    async fn wait(via: Via, request: WaitRequest, access: ResultAccess) -> Result<WaitResponse, ApiError>;

    /// Lists the jobs, or only the one with this name. Releases before 0.3.0 do not support this call and close the connection.
    #[rpc(Jobs, need = ReadJobs, audit = None, denied = on(name))]
    async fn jobs(via: Via, name: Option<JobName>) -> Result<JobList, ApiError>;

    /// Returns a run with the states of its steps. `id` is the ID of the run or a unique prefix. Releases before 0.3.0 do not
    /// support this call and close the connection.
    #[rpc(Run, need = ReadOwn, audit = None, denied = on([id]))]
    async fn run(via: Via, id: String, query: RunQuery) -> Result<RunView, ApiError>;

    /// Cancels a run together with its cleanups. Repeating the call is safe. Requires feature level 4.
    // Only for operators, because a job's author relies on its cleanups.
    #[rpc(CancelWithoutCleanup, need = Operate, audit = on([id]))]
    async fn cancel_without_cleanup(via: Via, id: String) -> Result<TaskView, ApiError>;

    /// Resumes a run of a job from chosen steps or with the job's current definition, or retries a workflow with options. Can
    /// also only return the plan for doing so. Requires feature level 4.
    #[rpc(ResumeRun, need = Operate, audit = (!options.dry_run).then(|| describe::resume(id, options)), denied = on([id]))]
    async fn resume_run(via: Via, id: String, options: Resume) -> Result<ResumePlan, ApiError>;

    /// Approves or rejects a step of a run, or stores a signal for a workflow. `id` is that of the run or of the waiting step.
    /// Repeating the call is safe unless the run waits for the same signal again. Requires feature level 4.
    #[rpc(Signal, need = Signal, audit = describe::signal(id, signal))]
    async fn signal(via: Via, id: String, signal: Signal) -> Result<SignalReceipt, ApiError>;

    /// Stores a message for a workflow. Repeating the call is safe. Requires feature level 5.
    #[rpc(SendMessage, need = Signal, audit = on([id]).detail(format!("topic {:.128}", message.topic)))]
    async fn send_message(via: Via, id: String, message: Message) -> Result<MessageReceipt, ApiError>;

    /// Ends a sleep early, and returns its task. `id` is that of the sleep or of its run, and `step` selects one of several sleeps.
    /// Repeating the call can end the run's next sleep. Releases before 0.5.0 do not support it.
    #[rpc(Wake, need = Operate, audit = on([id]).detail(step.as_ref().map(|step| format!("step {step:.128}"))))]
    async fn wake(via: Via, id: String, step: Option<String>) -> Result<TaskView, ApiError>;

    /// Queues a scheduled or retrying task immediately. For a run that has started, it ends the backoff of the retrying steps.
    /// Repeating the call can end the next backoff. Releases before 0.5.0 do not support it.
    #[rpc(RunNow, need = OwnTask, audit = on([id]))]
    async fn run_now(via: Via, id: String) -> Result<TaskView, ApiError>;

    /// Like [`cancel`](Self::cancel), but fails with [`ApiErrorKind::Conflict`] while the task is running. Releases before 0.5.0
    /// do not support this call.
    #[rpc(CancelWaiting, need = OwnTask, audit = on([id]))]
    async fn cancel_waiting(via: Via, id: String) -> Result<TaskView, ApiError>;

    /// Counts the cancellation of one task like [`bulk`](Self::bulk), to report its [effects](BulkDone::effects). Changes nothing.
    /// Releases before 0.5.0 do not support this call.
    #[rpc(PreviewCancel, need = OwnTask, audit = None, denied = on([id]))]
    async fn preview_cancel(via: Via, id: String) -> Result<BulkDone, ApiError>;

    /// Records that a task's failure needs no further attention. Repeating the call is safe. Requires feature level 3.
    #[rpc(Acknowledge, need = OwnTask, audit = on([id]).detail(said.reason.clone()))]
    async fn acknowledge(via: Via, id: String, said: Annotation) -> Result<TaskView, ApiError>;

    /// Lists the notification targets with their delivery states. Releases before 0.3.0 do not support this call and close the
    /// connection.
    #[rpc(NotifyTargets, need = Operate, audit = None)]
    async fn notify_targets(via: Via) -> Result<Vec<TargetStatus>, ApiError>;

    /// Sends a test message from the leader to a notification target, and returns a description of the receiver's response.
    /// Releases before 0.3.0 do not support this call and close the connection.
    #[rpc(NotifyTest, need = Operate, audit = on([target]))]
    async fn notify_test(via: Via, target: String) -> Result<String, ApiError>;

    /// Returns the success rates and durations of archived tasks. Fails with [`ApiErrorKind::Conflict`] if the leader has no
    /// archive. Requires feature level 3.
    #[rpc(Trends, need = ReadJobs, audit = None, denied = on(&query.name))]
    async fn trends(via: Via, query: TrendQuery) -> Result<Trends, ApiError>;

    /// Adopts the archived files of an earlier cluster: this cluster reads them, and deletes them under its own limits. Repeating
    /// the call is safe. Requires feature level 3.
    #[rpc(AdoptArchive, need = Operate, audit = on([cluster]))]
    async fn adopt_archive(via: Via, cluster: ClusterId) -> Result<(), ApiError>;

    /// Starts to take a node out of service, or returns it to service if `request` is `None`. Fails with
    /// [`ApiErrorKind::Conflict`] if virtual IPs would be left on no node. Repeating the call is safe. Releases before 0.5.0 do not
    /// support this call and close the connection.
    #[rpc(SetMaintenance, need = Operate, audit = describe::maintenance(node, request.as_ref()))]
    async fn set_maintenance(
        via: Via,
        node: NodeId,
        request: Option<MaintenanceRequest>,
    ) -> Result<MaintenanceStatus, ApiError>;

    /// Returns the progress of [`set_maintenance`](Self::set_maintenance). Releases before 0.5.0 do not support this call and close
    /// the connection.
    #[rpc(Maintenance, need = Read, audit = None, denied = on([node]))]
    async fn maintenance(via: Via, node: NodeId) -> Result<MaintenanceStatus, ApiError>;

    /// Lists the secrets of the tokens with their last use on any member; with [`Via::Peer`], only on the responding node. Works
    /// without a leader. Releases before 0.5.0 do not support this call and close the connection.
    #[rpc(Tokens, need = Operate, audit = None)]
    async fn tokens(via: Via) -> Result<TokenList, ApiError>;

    /// Removes the outboxes of this name that have no relay, so that they are no longer reported as stalled. Releases before 0.5.0
    /// do not support this call and close the connection.
    #[rpc(RemoveOutbox, need = Operate, audit = on([format!("{name:.128}")]))]
    async fn remove_outbox(via: Via, name: String) -> Result<(), ApiError>;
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
