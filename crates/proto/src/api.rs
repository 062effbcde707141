//! The RPC service that clients and peers call on any node. A node that does not lead forwards requests to the leader.

#![expect(
    clippy::large_enum_variant,
    missing_debug_implementations,
    reason = "tarpc generates `ApiResponse` and `ServeApi`"
)]

mod declaration;
mod declare;
pub mod describe;
mod typed_call;
mod types;
mod uses;

pub use self::declaration::{CallKind, Declaration, Need, Since, TaskAction};
use self::declare::declare_api;
use self::describe::{Description, TASKS_MAX, detail, on};
pub use self::typed_call::{Call, unexpected_response};
pub use self::types::{
    ApiError, ApiErrorCode, ApiErrorKind, ListFilter, Outdated, Submission, Submitted, TaskPage, Via, Why,
};
use crate::archive::{TrendQuery, Trends};
use crate::audit::{AuditFilter, AuditPage};
use crate::backfill::{BackfillPlan, BackfillRequest, Repetition};
use crate::bulk::{BulkDone, BulkOrder};
use crate::change::Changes;
use crate::config::ConfigChange;
use crate::failures::{FailureList, GroupScope};
use crate::gate::{Signal, SignalReceipt};
use crate::job::{JobList, JobName, Resume, ResumePlan, RunQuery, RunView};
use crate::level::{Feature, FinishUpgrade, UpgradeFinished};
use crate::maintenance::{ExitRequest, MaintenanceRequest, MaintenanceStatus};
use crate::notify::TargetStatus;
use crate::operate::{Annotation, NodeReleased, OperateDone, OperateOrder, Operations};
use crate::output::{OutputAccess, OutputRequest, OutputResponse, StreamRequest, StreamResponse};
use crate::permit::{Action, Permit};
use crate::rollback::{AcceptRollback, RollbackAccepted};
use crate::runner::OutputChunk;
use crate::schedule::{ScheduleDone, ScheduleName, ScheduleOrder, SchedulePage, ScheduleView};
use crate::search::Conditions;
use crate::status::ClusterStatus;
use crate::task::{TaskSpec, TaskView};
use crate::token::TokenList;
use crate::value::{MissingValues, Part, Reference, Upload, UploadStep, ValueId};
use crate::vip::{Applied, ConfigEntry, ConfigText, ServiceName, VipOrder, VipPage, VipWhy};
use crate::webhook::DeliveryRequest;
use crate::worker::{
    ResultAccess, Session, SyncRequest, SyncResponse, WaitRequest, WaitResponse, WorkerList, WorkerStart,
};
use crate::workflow::{Message, MessageReceipt, Recipient};
use crate::{ClusterId, Incarnation, NodeId, TaskId};

// Descriptions that several RPCs share; see `Since::Leader`.
const IGNORE_DEPENDENCIES: &str =
    "accept --ignore-dependencies (that release does not check dependencies on retry)";
const SEARCH: &str = "select tasks by search text, failure group or workflow";

declare_api! {
    /// Submits tasks. Each task is either stored durably or rejected, independently of the rest. The results
    /// are in the order of `tasks`.
    ///
    /// The client generates the task IDs and reuses them when it retries, so a task that already exists is
    /// reported as [`Submitted::Existing`] and never duplicated. While there is no leader, the call waits
    /// until its deadline.
    #[rpc(
        Submit, need = Submit, since = Node(1), uses = uses::tasks(tasks), leader = Write,
        audit = describe::submission(tasks)
    )]
    async fn submit(via: Via, tasks: Vec<Submission>) -> Result<Vec<Submitted>, ApiError>;

    /// Returns the task with this ID or unique ID prefix (at least 4 digits).
    #[rpc(Show, need = ReadOwn, since = Node(1), leader = Read, audit = None, denied = on([id]))]
    async fn show(via: Via, id: String) -> Result<TaskView, ApiError>;

    /// Lists tasks, newest first, without payloads.
    #[rpc(List, need = ReadJobs, since = Node(1), uses = uses::filter(filter), leader = Read, audit = None)]
    async fn list(via: Via, filter: ListFilter) -> Result<TaskPage, ApiError>;

    /// Like [`list`](Self::list), for the tasks that also match `conditions`.
    #[rpc(
        Search, need = ReadJobs, since = Leader(5, SEARCH), uses = uses::search(filter, conditions),
        leader = Read, audit = None
    )]
    async fn search(via: Via, filter: ListFilter, conditions: Box<Conditions>) -> Result<TaskPage, ApiError>;

    /// Explains why a task is in its current state, and what would change that.
    #[rpc(Why, need = ReadOwn, since = Node(1), leader = Read, audit = None, denied = on([id]))]
    async fn why(via: Via, id: String) -> Result<Why, ApiError>;

    /// Requests the cancellation of a task and returns its current state. The state `cancelled` means that
    /// its processes have exited.
    #[rpc(Cancel, need = OwnTask, since = Node(1), leader = Write, task(id) = Cancel, audit = on([id]))]
    async fn cancel(via: Via, id: String) -> Result<TaskView, ApiError>;

    /// Requeues a task that finished unsuccessfully, with a fresh budget of attempts. Fails with
    /// [`ApiErrorCode::UnmetDependency`] if one of its dependencies has finished with a result that does not
    /// allow it to run.
    #[rpc(Retry, need = OwnTask, since = Node(1), leader = Write, task(id) = Retry, audit = on([id]))]
    async fn retry(via: Via, id: String) -> Result<TaskView, ApiError>;

    /// Requeues a task that finished unsuccessfully, and restores the tasks that were cancelled because they
    /// depended on it, directly or indirectly. Returns the IDs of all these tasks, beginning with the given
    /// one.
    #[rpc(
        RetryWithDependents, need = OwnTask, since = Node(1), leader = Write, task(id) = Retry,
        audit = on([id])
    )]
    async fn retry_with_dependents(via: Via, id: String) -> Result<Vec<TaskId>, ApiError>;

    /// Retries a task even if its dependencies have finished with results that do not allow it to run. The
    /// task still waits for unfinished dependencies. Returns the task's ID, followed by those of the restored
    /// dependents if `with_dependents` is set.
    #[rpc(
        RetryIgnoringDependencies, need = OwnTask, since = Leader(3, IGNORE_DEPENDENCIES), leader = Write,
        task(id) = Retry, audit = on([id])
    )]
    async fn retry_ignoring_dependencies(
        via: Via,
        id: String,
        with_dependents: bool,
    ) -> Result<Vec<TaskId>, ApiError>;

    /// Executes an action without starting any task that `permit` does not cover, and returns the action's
    /// response. Nodes use this call to forward the requests of callers other than operators.
    // Only for operators, because the caller chooses the permit.
    #[rpc(
        Restricted, need = Operate, since = Node(4), leader = Write,
        audit = audited(&crate::permit::request(*via, Action::clone(action)))
    )]
    async fn restricted(via: Via, permit: Permit, action: Box<Action>) -> Result<Box<ApiResponse>, ApiError>;

    /// Waits up to `patience_ms` until one of the tasks has finished or has a higher revision than the given
    /// one. Returns all of the tasks, without payloads. If they do not all fit into one frame, changed tasks
    /// come first; call again with the returned revisions. To wait only for a task to finish, pass the
    /// revision `u64::MAX`.
    ///
    /// The call temporarily protects the tasks from being purged. A task that is already purged is returned
    /// with its final state only: see [`TaskView::is_purged`].
    #[rpc(
        Watch, need = ReadOwn, since = Node(1), leader = Watch, audit = None,
        denied = on(tasks.iter().take(TASKS_MAX).map(|(id, _)| id))
    )]
    async fn watch(via: Via, tasks: Vec<(TaskId, u64)>, patience_ms: u64) -> Result<Vec<TaskView>, ApiError>;

    /// Adds, changes, triggers or removes a schedule. Repeating the call with the same IDs is safe.
    #[rpc(
        ScheduleOrder, need = OwnSchedule, since = Node(1), uses = uses::schedule_order(order),
        leader = Schedule, audit = describe::schedule_order(order)
    )]
    async fn schedule_order(via: Via, order: ScheduleOrder) -> Result<ScheduleDone, ApiError>;

    /// Starts, previews or cancels the backfill of a schedule. Repeating the call is safe.
    #[rpc(
        Backfill, need = OwnSchedule, since = Cluster(Feature::Backfills), leader = Schedule,
        audit = describe::backfill(name, request), denied = on([name])
    )]
    async fn backfill(via: Via, name: ScheduleName, request: BackfillRequest) -> Result<BackfillPlan, ApiError>;

    /// Runs a schedule's current definition for the time of one of its runs. Repeating the call is safe.
    #[rpc(
        RepeatRun, need = OwnSchedule, since = Cluster(Feature::RepeatedTriggers), leader = Schedule,
        audit = describe::repeat_run(name, request), denied = on([name])
    )]
    async fn repeat_run(
        via: Via,
        name: ScheduleName,
        request: Box<Repetition>,
    ) -> Result<ScheduleDone, ApiError>;

    /// Returns the schedule with this name.
    #[rpc(
        Schedule, need = ReadOwnSchedule, since = Node(1), leader = Read, audit = None, denied = on([name])
    )]
    async fn schedule(via: Via, name: ScheduleName) -> Result<ScheduleView, ApiError>;

    /// Lists schedules by name, starting after `after`, as many as fit into one frame.
    #[rpc(Schedules, need = Read, since = Node(1), leader = Read, audit = None)]
    async fn schedules(via: Via, after: Option<ScheduleName>) -> Result<SchedulePage, ApiError>;

    /// Returns part of the stored output of one attempt, fetched from the node on which the attempt ran.
    /// Attempt 0 means the newest one.
    #[rpc(Output, need = ReadOwn, since = Node(1), leader = Read, audit = None, denied = on([id]))]
    async fn output(
        via: Via,
        id: String,
        attempt: u32,
        offset: u64,
        bytes_max: u32,
    ) -> Result<OutputChunk, ApiError>;

    /// Returns this node's view of the cluster's status. Fields that only the leader can provide, such as the
    /// number of tasks, are empty if there is no leader.
    #[rpc(Status, need = Read, since = Node(1), audit = None)]
    async fn status(via: Via) -> Result<ClusterStatus, ApiError>;

    /// Requests a leadership handover, to node `to` if given. Returns the new leader.
    #[rpc(Handover, need = Operate, since = Node(1), leader = Lead, audit = on(to))]
    async fn handover(via: Via, to: Option<NodeId>) -> Result<NodeId, ApiError>;

    /// Sets a node's priority in elections; nodes with a higher priority lead first.
    #[rpc(
        SetPriority, need = Operate, since = Node(1),
        audit = on([node]).detail(format!("priority {priority}"))
    )]
    async fn set_priority(via: Via, node: NodeId, priority: i32) -> Result<(), ApiError>;

    /// Returns all virtual IPs as this node sees them. Works without a leader.
    #[rpc(Vips, need = Read, since = Node(1), audit = None)]
    async fn vips(via: Via) -> Result<VipPage, ApiError>;

    /// Explains why a virtual IP service is in its current state, and what would change that. Works without a
    /// leader.
    #[rpc(VipWhy, need = Read, since = Node(1), audit = None, denied = on([service]))]
    async fn vip_why(via: Via, service: ServiceName) -> Result<VipWhy, ApiError>;

    /// Executes an operator's command for virtual IPs and describes the result in a sentence. The leader
    /// executes moves and releases; any node can drain a node, even without a leader, as long as it has a
    /// session with the coordination service.
    #[rpc(VipOrder, need = Operate, since = Node(1), leader = Vip, audit = describe::vip_order(order))]
    async fn vip_order(via: Via, order: VipOrder) -> Result<String, ApiError>;

    /// Returns the cluster's configuration: the current revision, or an earlier one. Works without a leader.
    // Only for operators, because the text contains commands with their arguments.
    #[rpc(ConfigGet, need = Operate, since = Node(1), audit = None)]
    async fn config_get(via: Via, revision: Option<u64>) -> Result<ConfigText, ApiError>;

    /// Lists the stored revisions of the cluster's configuration, newest first. Works without a leader.
    #[rpc(ConfigHistory, need = Read, since = Node(1), audit = None)]
    async fn config_history(via: Via) -> Result<Vec<ConfigEntry>, ApiError>;

    /// Replaces the cluster's configuration with `text`. Fails with [`ApiErrorKind::Conflict`] if the current
    /// revision is not `expected`, and with [`ApiErrorKind::Invalid`] and a list of all errors if the text is
    /// not valid. Works without a leader.
    #[rpc(ConfigApply, need = Operate, since = Node(1), audit = describe::config(text))]
    async fn config_apply(via: Via, text: String, expected: Option<u64>) -> Result<Applied, ApiError>;

    /// Executes an operator's command to drain a node, pause the cluster or change a quota. Repeating the
    /// call is safe.
    #[rpc(Operate, need = Operate, since = Node(1), leader = Operate, audit = describe::operate_order(order))]
    async fn operate(via: Via, order: OperateOrder) -> Result<OperateDone, ApiError>;

    /// Returns the drain, pause and quota settings, and the leader's view of every node.
    #[rpc(Operations, need = Read, since = Node(1), leader = Read, audit = None)]
    async fn operations(via: Via) -> Result<Operations, ApiError>;

    /// Raises the cluster's [level](crate::level) to the highest one that every member supports; nodes of
    /// older releases cannot join afterward. Fails with [`ApiErrorKind::Conflict`] while a member does not
    /// support a higher level. Works without a leader, and repeating the call is safe.
    #[rpc(FinishUpgrade, need = Operate, since = Node(2), audit = describe::finish_upgrade(&order.without))]
    async fn finish_upgrade(via: Via, order: FinishUpgrade) -> Result<UpgradeFinished, ApiError>;

    /// Accepts the loss of data after the coordination service was rolled back to an older state. The nodes
    /// then wait until all earlier attempts have terminated, and elect a leader with a higher epoch. Works
    /// without a leader, and repeating the call is safe.
    #[rpc(
        AcceptRollback, need = Operate, since = Node(3),
        audit = detail(request.ignore_tolerance.then(|| "--ignore-tolerance".to_owned()))
    )]
    async fn accept_rollback(via: Via, request: AcceptRollback) -> Result<RollbackAccepted, ApiError>;

    /// Removes an absent node from the cluster's records. Fails with [`ApiErrorKind::NotFound`] if no absent
    /// node has this name, and with [`ApiErrorKind::Conflict`] if the node is a member.
    #[rpc(ForgetNode, need = Operate, since = Leader(2, "forget nodes"), leader = Lead, audit = on([node]))]
    async fn forget_node(via: Via, node: NodeId) -> Result<(), ApiError>;

    /// Abandons all unfinished attempts on a node without waiting for its fence. The caller guarantees that
    /// nothing runs there, for example because the machine is powered off. Fails with
    /// [`ApiErrorKind::Conflict`] while the node is a member or sends heartbeats, unless it has attempts with
    /// a disconnect tolerance that the running node has no record of; only those are then released. Repeating
    /// the call is safe.
    #[rpc(
        ReleaseNode, need = Operate, since = Leader(3, "release the tasks of a node"), leader = Operate,
        audit = on([node])
    )]
    async fn release_node(via: Via, node: NodeId) -> Result<NodeReleased, ApiError>;

    /// Returns the responding node's incarnation, an ID that changes with every restart.
    #[rpc(Incarnation, need = Read, since = Node(2), audit = None)]
    async fn incarnation(via: Via) -> Result<Incarnation, ApiError>;

    /// Returns entries of the audit logs of all members, newest first; with [`Via::Peer`], only those of the
    /// responding node. Works without a leader.
    #[rpc(Audit, need = Operate, since = Node(2), audit = None)]
    async fn audit(via: Via, filter: AuditFilter) -> Result<AuditPage, ApiError>;

    /// Returns the changes after the one with the ID `after`, or the newest ones that the leader retains. If
    /// there are none yet, waits up to `patience_ms` for the next one.
    #[rpc(Changes, need = Read, since = Leader(2, "report changes"), leader = Watch, audit = None)]
    async fn changes(via: Via, after: Option<String>, patience_ms: u64) -> Result<Changes, ApiError>;

    /// Cancels or retries all tasks that match a filter, or only counts them. Fails with
    /// [`ApiErrorKind::Conflict`] and changes nothing if more than `order.expect` tasks match.
    #[rpc(
        Bulk, need = OwnTasks, since = Leader(2, "change tasks by filter"),
        uses = uses::filter(&order.filter), leader = Write,
        audit = order.expect.map(|_| describe::bulk(order))
    )]
    async fn bulk(via: Via, order: BulkOrder) -> Result<BulkDone, ApiError>;

    /// Like [`bulk`](Self::bulk), but retries as
    /// [`retry_ignoring_dependencies`](Self::retry_ignoring_dependencies) does.
    #[rpc(
        BulkIgnoringDependencies, need = OwnTasks, since = Leader(3, IGNORE_DEPENDENCIES),
        uses = uses::filter(&order.filter), leader = Write,
        audit = order.expect.map(|_| describe::bulk(order))
    )]
    async fn bulk_ignoring_dependencies(via: Via, order: BulkOrder) -> Result<BulkDone, ApiError>;

    /// Like [`bulk`](Self::bulk), for the tasks that [`search`](Self::search) finds.
    #[rpc(
        BulkSearch, need = OwnTasks, since = Leader(5, SEARCH),
        uses = uses::search(&order.filter, conditions),
        leader = Write, audit = order.expect.map(|_| describe::bulk_search(order, conditions))
    )]
    async fn bulk_search(
        via: Via,
        order: BulkOrder,
        conditions: Box<Conditions>,
        ignore_dependencies: bool,
    ) -> Result<BulkDone, ApiError>;

    /// Replaces the cluster's configuration like [`config_apply`](Self::config_apply), or previews the
    /// changes. Schedules and quotas are compared with the existing ones, which may have been changed
    /// manually.
    #[rpc(
        ConfigChange, need = Operate,
        since = Leader(2, "apply jobs, schedules, quotas or notification targets"), leader = Config,
        audit = (!change.dry_run).then(|| describe::config(&change.text))
    )]
    async fn config_change(via: Via, change: ConfigChange) -> Result<Applied, ApiError>;

    /// Compares each submission with the existing task that has its ID, to detect that an idempotency key was
    /// reused for a different task. Returns whether they differ, in the order of `tasks`.
    ///
    /// A result is `None` if the tasks cannot be compared: the existing task has no idempotency key, a
    /// release before 0.3.0 has discarded its details, or the submission names a different owner. Callers
    /// other than operators can compare only their own tasks.
    #[rpc(CompareTasks, need = Submit, since = Leader(3, "compare tasks"), leader = Read, audit = None)]
    async fn compare_tasks(via: Via, tasks: Vec<Submission>) -> Result<Vec<Option<bool>>, ApiError>;

    /// Reports a worker's state, renews its lease and fetches work.
    // `audit::Recorded` also records the sync that starts a session.
    // A relay needs the right to submit instead, which the guard checks.
    #[rpc(
        WorkerSync, need = Work, since = Cluster(Feature::Workers), leader = Sync, audit = None,
        denied = describe::worker(request)
    )]
    async fn worker_sync(via: Via, session: Session, request: SyncRequest) -> Result<SyncResponse, ApiError>;

    /// Lists the workers and the backlog of worker tasks.
    #[rpc(Workers, need = Read, since = Leader(3, "list workers"), leader = Read, audit = None)]
    async fn workers(via: Via) -> Result<WorkerList, ApiError>;

    /// Pauses a task kind, or resumes it with its previous quota if `pause` is `None`. Repeating the call is
    /// safe.
    #[rpc(
        PauseKind, need = Operate, since = Leader(4, "pause or resume a kind"), leader = Operate,
        audit = describe::pause_kind(kind, pause.as_ref())
    )]
    async fn pause_kind(via: Via, kind: String, pause: Option<Annotation>) -> Result<OperateDone, ApiError>;

    /// Lists the largest failure groups of all kinds, or of one kind.
    #[rpc(Failures, need = Read, since = Leader(4, "group failures"), leader = Read, audit = None)]
    async fn failures(via: Via, kind: Option<String>) -> Result<FailureList, ApiError>;

    /// Like [`bulk`](Self::bulk), for the tasks of one failure group. The filter must list the states of the
    /// tasks.
    #[rpc(
        BulkGroup, need = OwnTasks, since = Leader(4, "group failures"), uses = uses::filter(&order.filter),
        leader = Write, audit = order.expect.map(|_| describe::bulk_group(order, scope))
    )]
    async fn bulk_group(via: Via, order: BulkOrder, scope: GroupScope) -> Result<BulkDone, ApiError>;

    /// Waits until one of the tasks has finished, and returns the results of all finished ones.
    #[rpc(
        Wait, need = ReadOwn, since = Leader(3, "wait for results"), leader = Wait, audit = None,
        denied = on(request.ids.iter().take(TASKS_MAX))
    )]
    async fn wait(via: Via, request: WaitRequest, access: ResultAccess) -> Result<WaitResponse, ApiError>;

    /// Lists the jobs, or only the one with this name.
    #[rpc(
        Jobs, need = ReadJobs, since = Leader(3, "list jobs"), leader = Read, audit = None,
        denied = on(name)
    )]
    async fn jobs(via: Via, name: Option<JobName>) -> Result<JobList, ApiError>;

    /// Returns a run with the states of its steps. `id` is the ID of the run or a unique prefix.
    #[rpc(
        Run, need = ReadOwn, since = Leader(3, "show runs"), leader = Read, audit = None, denied = on([id])
    )]
    async fn run(via: Via, id: String, query: RunQuery) -> Result<RunView, ApiError>;

    /// Cancels a run together with its cleanups. Repeating the call is safe.
    // Only for operators, because a job's author relies on its cleanups.
    #[rpc(
        CancelWithoutCleanup, need = Operate, since = Cluster(Feature::RunOptions), leader = Write,
        task(id) = Cancel, audit = on([id])
    )]
    async fn cancel_without_cleanup(via: Via, id: String) -> Result<TaskView, ApiError>;

    /// Resumes a run of a job from chosen steps or with the job's current definition, or retries a workflow
    /// with options. Can also only return the plan for doing so.
    #[rpc(
        ResumeRun, need = Operate, since = Cluster(Feature::RunOptions), leader = Write, task(id) = Resume,
        audit = (!options.dry_run).then(|| describe::resume(id, options)), denied = on([id])
    )]
    async fn resume_run(via: Via, id: String, options: Resume) -> Result<ResumePlan, ApiError>;

    /// Approves or rejects a step of a run, or stores a signal for a workflow. `id` is that of the run or of
    /// the waiting step. Repeating the call is safe unless the run waits for the same signal again.
    #[rpc(
        Signal, need = Signal, since = Cluster(Feature::Gates), leader = Write,
        task(id) = Other("signalled"), audit = describe::signal(id, signal)
    )]
    async fn signal(via: Via, id: String, signal: Signal) -> Result<SignalReceipt, ApiError>;

    /// Stores a message for a workflow. Repeating the call is safe.
    #[rpc(
        SendMessage, need = Signal, since = Cluster(Feature::Messages), leader = Write,
        task(id) = Other("sent messages"), audit = on([id]).detail(format!("topic {:.128}", message.topic))
    )]
    async fn send_message(via: Via, id: String, message: Message) -> Result<MessageReceipt, ApiError>;

    /// Ends a sleep early, and returns its task. `id` is that of the sleep or of its run, and `step` selects
    /// one of several sleeps. Repeating the call can end the run's next sleep.
    #[rpc(
        Wake, need = Operate, since = Leader(5, "end a sleep early"), leader = Write,
        task(id) = Other("woken"),
        audit = on([id]).detail(step.as_ref().map(|step| format!("step {step:.128}")))
    )]
    async fn wake(via: Via, id: String, step: Option<String>) -> Result<TaskView, ApiError>;

    /// Queues a scheduled or retrying task immediately. For a run that has started, it ends the backoff of
    /// the retrying steps. Repeating the call can end the next backoff.
    #[rpc(
        RunNow, need = OwnTask, since = Leader(5, "run a task now"), leader = Write,
        task(id) = Other("run now"), audit = on([id])
    )]
    async fn run_now(via: Via, id: String) -> Result<TaskView, ApiError>;

    /// Like [`cancel`](Self::cancel), but fails with [`ApiErrorKind::Conflict`] while the task is running.
    #[rpc(
        CancelWaiting, need = OwnTask, since = Leader(5, "cancel a task only if it is waiting"),
        leader = Write, task(id) = Cancel, audit = on([id])
    )]
    async fn cancel_waiting(via: Via, id: String) -> Result<TaskView, ApiError>;

    /// Counts the cancellation of one task like [`bulk`](Self::bulk), to report its
    /// [effects](BulkDone::effects). Changes nothing.
    #[rpc(
        PreviewCancel, need = OwnTask, since = Leader(5, "preview a cancellation"), leader = Read,
        task(id) = Other("cancelled"), audit = None, denied = on([id])
    )]
    async fn preview_cancel(via: Via, id: String) -> Result<BulkDone, ApiError>;

    /// Records that a task's failure needs no further attention. Repeating the call is safe.
    #[rpc(
        Acknowledge, need = OwnTask, since = Cluster(Feature::Notifications), leader = Write,
        task(id) = Other("acknowledged"), audit = on([id]).detail(said.reason.clone())
    )]
    async fn acknowledge(via: Via, id: String, said: Annotation) -> Result<TaskView, ApiError>;

    /// Lists the notification targets with their delivery states.
    #[rpc(
        NotifyTargets, need = Operate, since = Leader(3, "list notification targets"), leader = Read,
        audit = None
    )]
    async fn notify_targets(via: Via) -> Result<Vec<TargetStatus>, ApiError>;

    /// Sends a test message from the leader to a notification target, and returns a description of the
    /// receiver's response.
    #[rpc(
        NotifyTest, need = Operate, since = Leader(3, "send notifications"), leader = Notify,
        audit = on([target])
    )]
    async fn notify_test(via: Via, target: String) -> Result<String, ApiError>;

    /// Returns the success rates and durations of archived tasks. Fails with [`ApiErrorKind::Conflict`] if
    /// the leader has no archive.
    #[rpc(
        Trends, need = ReadJobs, since = Cluster(Feature::Archive), leader = Read, audit = None,
        denied = on(&query.name)
    )]
    async fn trends(via: Via, query: TrendQuery) -> Result<Trends, ApiError>;

    /// Adopts the archived files of an earlier cluster: this cluster reads them, and deletes them under its
    /// own limits. Repeating the call is safe.
    #[rpc(
        AdoptArchive, need = Operate, since = Cluster(Feature::Archive), leader = Archive,
        audit = on([cluster])
    )]
    async fn adopt_archive(via: Via, cluster: ClusterId) -> Result<(), ApiError>;

    /// Starts to take a node out of service, or returns it to service if `request` is `None`. Fails with
    /// [`ApiErrorKind::Conflict`] if virtual IPs would be left on no node, or ZooKeeper would lose its
    /// quorum. Repeating the call is safe.
    #[rpc(
        SetMaintenance, need = Operate, since = Node(5), leader = Lead,
        audit = describe::maintenance(node, request.as_ref())
    )]
    async fn set_maintenance(
        via: Via,
        node: NodeId,
        request: Option<MaintenanceRequest>,
    ) -> Result<MaintenanceStatus, ApiError>;

    /// Returns the progress of [`set_maintenance`](Self::set_maintenance).
    #[rpc(Maintenance, need = Read, since = Node(5), leader = Read, audit = None, denied = on([node]))]
    async fn maintenance(via: Via, node: NodeId) -> Result<MaintenanceStatus, ApiError>;

    /// Lists the secrets of the tokens with their last use on any member; with [`Via::Peer`], only on the
    /// responding node. Works without a leader.
    #[rpc(Tokens, need = Operate, since = Node(5), audit = None)]
    async fn tokens(via: Via) -> Result<TokenList, ApiError>;

    /// Removes the outboxes of this name that have no relay, so that they are no longer reported as stalled.
    #[rpc(
        RemoveOutbox, need = Operate, since = Leader(5, "remove an outbox"), leader = Write,
        audit = on([format!("{name:.128}")])
    )]
    async fn remove_outbox(via: Via, name: String) -> Result<(), ApiError>;

    /// Returns a node to service like [`set_maintenance`](Self::set_maintenance), with options.
    #[rpc(
        ExitMaintenance, need = Operate, since = Leader(6, "keep drains after a maintenance"),
        leader = Operate, audit = on([node]).detail(request.keep_drains.then(|| "--keep-drains".to_owned()))
    )]
    async fn exit_maintenance(
        via: Via,
        node: NodeId,
        request: ExitRequest,
    ) -> Result<MaintenanceStatus, ApiError>;

    /// Stores a message for the open workflow with the unique key of `task`, and starts `task` if there is
    /// none. Repeating the call is safe.
    #[rpc(
        SendOrStart, need = Submit, since = Cluster(Feature::SendOrStart), leader = Write,
        audit = on([format!("{:.128}", task.kind)]).detail(format!("topic {:.128}", message.topic))
    )]
    async fn send_or_start(via: Via, task: Box<TaskSpec>, message: Message) -> Result<Recipient, ApiError>;

    /// Returns the input that a workflow's next decision would receive now. Fails with
    /// [`ApiErrorKind::Conflict`] if no decision can follow.
    #[rpc(
        Replay, need = ReadOwn, since = Leader(6, "show the history of a workflow"), leader = Read,
        task(id) = Other("replayed"), audit = None, denied = on([id])
    )]
    async fn replay(via: Via, id: String) -> Result<Box<WorkerStart>, ApiError>;

    /// Starts the job of a webhook, and stores the delivery with the run. Repeating the call is safe. Besides
    /// operators, only that webhook can make this call.
    #[rpc(
        DeliverWebhook, need = Operate, since = Cluster(Feature::Webhooks), leader = Write,
        audit = on([request.id.to_string(), request.job.to_string()])
            .detail(format!("webhook {:.64}", request.delivery.webhook))
    )]
    async fn deliver_webhook(via: Via, request: Box<DeliveryRequest>) -> Result<Submitted, ApiError>;

    /// Begins, continues, finishes or aborts the upload of a [large value](crate::value). Repeating the call
    /// is safe.
    #[rpc(UploadValue, need = Upload, since = Cluster(Feature::LargeValues), leader = Archive, audit = None)]
    async fn upload_value(via: Via, step: Box<UploadStep>) -> Result<Upload, ApiError>;

    /// Stores one part of an open upload durably. Repeating the call is safe.
    #[rpc(WriteValue, need = Upload, since = Node(7), audit = None)]
    async fn write_value(via: Via, id: ValueId, index: u32, part: Part) -> Result<(), ApiError>;

    /// Returns one part of a large value. The caller verifies the digest. Works without a leader.
    #[rpc(ReadValue, need = Download, since = Node(7), audit = None)]
    async fn read_value(via: Via, reference: Box<Reference>, index: u32) -> Result<Part, ApiError>;

    /// Returns the retained tasks whose large values the storage lacks. The first page lists the storage.
    #[rpc(MissingValues, need = Operate, since = Leader(7, "check large values"), leader = Archive, audit = None)]
    async fn missing_values(via: Via, after: Option<TaskId>) -> Result<MissingValues, ApiError>;

    /// Appends to the logs and streams of a worker's attempts. Repeating the call is safe.
    #[rpc(WriteOutput, need = Work, since = Cluster(Feature::LiveOutput), leader = Output, audit = None)]
    async fn write_output(
        via: Via,
        session: Session,
        request: OutputRequest,
    ) -> Result<OutputResponse, ApiError>;

    /// Waits until one of the readers has an event, and returns the next events of all of them.
    #[rpc(
        ReadStreams, need = ReadOwn, since = Cluster(Feature::LiveOutput), leader = Stream, audit = None,
        denied = on(request.readers.iter().take(TASKS_MAX).map(|reader| reader.id))
    )]
    async fn read_streams(
        via: Via,
        request: StreamRequest,
        access: OutputAccess,
    ) -> Result<StreamResponse, ApiError>;
}
