//! The `Api` service of one node. It responds from the node's own state, and forwards the requests that only the leader can
//! serve.
//!
//! Handlers are thin, because tarpc drops them when their client disconnects. They call a [`dispatcher::Handle`] or a peer and
//! return, and modify no state across an await.

mod audit;
mod config;
mod forward;
mod history;
mod impact;
mod leadership;
mod maintenance;
mod members;
mod restricted;
mod rollback;
mod stores;
mod sync;
mod tokens;
mod upgrade;
mod vips;
mod workers;

use std::sync::Arc;
use std::time::{Duration, Instant};

use ::audit::Audit;
use access::Caller;
use client::net::Peers;
use clock::SharedClock;
use proto::api::{
    Api, ApiError, ApiErrorKind, ApiResponse, ListFilter, Submission, Submitted, TaskPage, Via, Why,
};
use proto::archive::{TrendQuery, Trends};
use proto::audit::{AuditFilter, AuditPage};
use proto::backfill::{BackfillPlan, BackfillRequest};
use proto::bulk::{BulkDone, BulkOrder};
use proto::change::Changes;
use proto::config::ConfigChange;
use proto::failures::{FailureList, GroupScope};
use proto::gate::{Signal, SignalReceipt};
use proto::job::{JobList, JobName, Resume, ResumePlan, RunQuery, RunView};
use proto::level::{self, Feature, FinishUpgrade, UpgradeFinished};
use proto::maintenance::{MaintenanceRequest, MaintenanceStatus};
use proto::notify::TargetStatus;
use proto::operate::{Annotation, NodeReleased, OperateDone, OperateOrder, Operations};
use proto::permit::{Action, Permit};
use proto::rollback::{AcceptRollback, RollbackAccepted};
use proto::runner::OutputChunk;
use proto::schedule::{ScheduleDone, ScheduleName, ScheduleOrder, SchedulePage, ScheduleView};
use proto::search::Conditions;
use proto::status::ClusterStatus;
use proto::task::{TaskSpec, TaskView};
use proto::token::TokenList;
use proto::vip::{Applied, ConfigEntry, ConfigText, ServiceName, VipOrder, VipPage, VipWhy};
use proto::worker::{
    ResultAccess, Session, SyncRequest, SyncResponse, WaitRequest, WaitResponse, WorkerList,
};
use proto::workflow::{Message, MessageReceipt};
use proto::{ClusterId, Incarnation, NodeId, TaskId};
use tarpc::context::Context;

use self::forward::{CallKind, at_leader};
use self::history::BulkCall;
use self::leadership::priority_failed;
use crate::config::Coordination;
use crate::node_state::StateWatch;
use crate::notifier::NotifierHandle;
use crate::settler::ReconcilerHandle;
use crate::{guard, status};

type Result<T> = std::result::Result<T, ApiError>;

/// Serves clients and peers of one node. Cheap to clone: tarpc clones it for each request.
#[derive(Clone, Debug)]
pub(crate) struct ApiServer {
    pub(crate) node_state: StateWatch,
    pub(crate) options: Arc<Options>,
    /// The owner of the objects that this connection creates, in the syntax of the access rules. `None` if unknown.
    pub(crate) caller: Option<Box<str>>,
    /// The permit that the dispatcher applies. Set only while a restricted request or a bulk search is served.
    pub(crate) permit: Option<Arc<Permit>>,
}

/// Node-wide values that the API server needs, such as the node's name and its clock.
#[derive(Debug)]
pub(crate) struct Options {
    pub(crate) node: NodeId,
    /// `HOST:PORT` at which other nodes reach this one.
    pub(crate) address: String,
    pub(crate) incarnation: Incarnation,
    pub(crate) clock: SharedClock,
    pub(crate) peers: Peers,
    pub(crate) status: status::Reporter,
    pub(crate) audit: Audit,
    pub(crate) archive: Option<archive::Handle>,
    pub(crate) failsafe: failsafe::Handle,
    pub(crate) coordination: Coordination,
    pub(crate) reconciler: ReconcilerHandle,
    pub(crate) notifier: NotifierHandle,
    /// Whether the next leader preloads the task log before this node hands over its leadership.
    pub(crate) warm_standby: bool,
    /// True if this node may hold virtual IPs.
    pub(crate) holds_vips: bool,
}

impl ApiServer {
    #[must_use]
    pub(crate) fn of(self, caller: &Caller) -> Self {
        Self { caller: guard::owner(caller), ..self }
    }

    /// Rejects tasks that use a feature that some node's release does not support. An older leader would silently drop an
    /// `on_failure` hook, and an older runner would reject a command with a memory limit for the whole task.
    fn check_levels<'a>(&self, specs: impl IntoIterator<Item = &'a TaskSpec>) -> Result<()> {
        // A node that has just started does not know the cluster's level yet. The leader checks it again.
        let Some(view) = self.node_state.view().filter(|view| view.cluster.is_some()) else { return Ok(()) };
        let require = |feature: Feature| feature.require(&view.levels());
        specs.into_iter().try_for_each(|spec| {
            if spec.rules().on_failure.is_some() {
                require(Feature::FailureHooks)?;
            }
            if dispatcher::requires_capabilities(spec) {
                require(Feature::Capabilities)?;
            }
            Ok(())
        })
    }

    /// Fails if the leader's release lacks the feature that a call belongs to. Such a leader would close the connection without a
    /// response. `cannot` names the operation for the error message, for example "report changes".
    fn leader_supports(&self, feature: Feature, cannot: &str) -> Result<()> {
        let Some(view) = self.node_state.view() else { return Ok(()) };
        let leader = view
            .leader
            .as_ref()
            .and_then(|leader| view.members.iter().find(|member| member.incarnation == leader.incarnation));
        match leader.filter(|leader| !feature.is_available_at(leader.level)) {
            Some(leader) => Err(ApiError::new(
                ApiErrorKind::Conflict,
                format!(
                    "leader {} runs release {}, which cannot {cannot}; upgrade it first",
                    leader.node, leader.version
                ),
            )),
            None => Ok(()),
        }
    }
}

/// The operation that a leader before 0.3.0 does not support, for error messages.
const IGNORE_DEPENDENCIES: &str =
    "accept --ignore-dependencies (that release does not check dependencies on retry)";

/// The operation that a leader before 0.5.0 does not support, for error messages.
const SEARCH: &str = "select tasks by search text, failure group or workflow";

impl Api for ApiServer {
    async fn submit(self, context: Context, via: Via, tasks: Vec<Submission>) -> Result<Vec<Submitted>> {
        self.check_levels(tasks.iter().map(|task| &task.spec))?;
        if let Some(feature) = level::of_tasks(tasks.iter().map(|task| &task.spec)) {
            self.require_feature(&context, via, CallKind::Write, feature).await?;
        }
        at_leader!(self, context, via, Write, submit(tasks))
    }

    async fn compare_tasks(
        self,
        context: Context,
        via: Via,
        tasks: Vec<Submission>,
    ) -> Result<Vec<Option<bool>>> {
        self.leader_supports(Feature::TaskComparison, "compare tasks")?;
        at_leader!(self, context, via, Read, compare_tasks(tasks))
    }

    async fn show(self, context: Context, via: Via, id: String) -> Result<TaskView> {
        at_leader!(self, context, via, Read, history.show(id))
    }

    async fn list(self, context: Context, via: Via, filter: ListFilter) -> Result<TaskPage> {
        self.check_filter(&context, via, CallKind::Read, &filter).await?;
        at_leader!(self, context, via, Read, history.list(filter))
    }

    async fn search(
        self,
        context: Context,
        via: Via,
        filter: ListFilter,
        conditions: Box<Conditions>,
    ) -> Result<TaskPage> {
        self.leader_supports(Feature::Searches, SEARCH)?;
        self.check_filter(&context, via, CallKind::Read, &filter).await?;
        at_leader!(self, context, via, Read, history.search(filter, conditions))
    }

    async fn why(self, context: Context, via: Via, id: String) -> Result<Why> {
        at_leader!(self, context, via, Read, history.why(id))
    }

    async fn cancel(self, context: Context, via: Via, id: String) -> Result<TaskView> {
        at_leader!(self, context, via, Write, cancel(id), "cancelled")
    }

    async fn retry(self, context: Context, via: Via, id: String) -> Result<TaskView> {
        at_leader!(self, context, via, Write, retry(id), "retried")
    }

    async fn retry_with_dependents(self, context: Context, via: Via, id: String) -> Result<Vec<TaskId>> {
        at_leader!(self, context, via, Write, retry_with_dependents(id), "retried")
    }

    async fn retry_ignoring_dependencies(
        self,
        context: Context,
        via: Via,
        id: String,
        with_dependents: bool,
    ) -> Result<Vec<TaskId>> {
        self.leader_supports(Feature::IgnoreDependencies, IGNORE_DEPENDENCIES)?;
        at_leader!(self, context, via, Write, retry_ignoring_dependencies(id, with_dependents), "retried")
    }

    async fn restricted(
        self,
        context: Context,
        via: Via,
        permit: Permit,
        action: Box<Action>,
    ) -> Result<Box<ApiResponse>> {
        Box::pin(self.serve_restricted(context, via, permit, action)).await
    }

    async fn watch(
        self,
        context: Context,
        via: Via,
        tasks: Vec<(TaskId, u64)>,
        timeout_ms: u64,
    ) -> Result<Vec<TaskView>> {
        let timeout = Duration::from_millis(timeout_ms);
        at_leader!(self, context, via, Watch, watch(tasks, timeout_ms), |handle| {
            self.history(handle).watch(tasks.clone(), timeout)
        })
    }

    async fn schedule_order(self, context: Context, via: Via, order: ScheduleOrder) -> Result<ScheduleDone> {
        if let ScheduleOrder::Add { spec, .. } = &order {
            self.check_levels([&spec.task])?;
            if let Some(feature) = level::of_schedule(spec) {
                self.require_feature(&context, via, CallKind::Schedule, feature).await?;
            }
        }
        at_leader!(self, context, via, Schedule, schedule_order(order))
    }

    async fn backfill(
        self,
        context: Context,
        via: Via,
        name: ScheduleName,
        request: BackfillRequest,
    ) -> Result<BackfillPlan> {
        self.require_feature(&context, via, CallKind::Schedule, Feature::Backfills).await?;
        at_leader!(self, context, via, Schedule, backfill(name, request))
    }

    async fn schedule(self, context: Context, via: Via, name: ScheduleName) -> Result<ScheduleView> {
        at_leader!(self, context, via, Read, schedule(name))
    }

    async fn schedules(
        self,
        context: Context,
        via: Via,
        after: Option<ScheduleName>,
    ) -> Result<SchedulePage> {
        at_leader!(self, context, via, Read, schedules(after))
    }

    async fn output(
        self,
        context: Context,
        via: Via,
        id: String,
        attempt: u32,
        offset: u64,
        bytes_max: u32,
    ) -> Result<OutputChunk> {
        at_leader!(self, context, via, Read, history.output(id, attempt, offset, bytes_max))
    }

    async fn status(self, _: Context, via: Via) -> Result<ClusterStatus> {
        Ok(self.options.status.report(via).await)
    }

    async fn handover(self, context: Context, via: Via, to: Option<NodeId>) -> Result<NodeId> {
        at_leader!(self, context, via, Lead, handover(to), |_| self.hand_over(to.clone(), context.deadline))
    }

    async fn set_priority(self, _: Context, _: Via, node: NodeId, priority: i32) -> Result<()> {
        if !(-100..=100).contains(&priority) {
            return Err(ApiError::new(
                ApiErrorKind::Invalid,
                format!("priority {priority} is out of range: expected -100 to 100"),
            ));
        }
        let quorum = self.joined_quorum()?;
        quorum.set_priority(node, priority).await.map_err(|error| priority_failed(&error))
    }

    async fn vips(self, context: Context, via: Via) -> Result<VipPage> {
        self.vip_page(context, via).await
    }

    async fn vip_why(self, context: Context, via: Via, service: ServiceName) -> Result<VipWhy> {
        self.explain_vip(context, via, service).await
    }

    async fn vip_order(self, context: Context, via: Via, order: VipOrder) -> Result<String> {
        match &order {
            VipOrder::Drain { .. } => self.vip_order_here(context, order).await,
            VipOrder::Undrain { node } => {
                if !self.is_in_maintenance(node) {
                    return self.vip_order_here(context, order).await;
                }
                Box::pin(self.undo_maintenance(context, node)).await?;
                Ok(format!("{node} is no longer in maintenance"))
            }
            VipOrder::Move { .. } | VipOrder::Release { .. } => {
                at_leader!(self, context, via, Vip, vip_order(order), |_| {
                    self.vip_order_here(context, order.clone())
                })
            }
        }
    }

    async fn config_get(self, _: Context, _: Via, revision: Option<u64>) -> Result<ConfigText> {
        self.config(revision).await
    }

    async fn config_history(self, _: Context, _: Via) -> Result<Vec<ConfigEntry>> {
        self.revisions().await
    }

    async fn config_apply(
        self,
        context: Context,
        via: Via,
        text: String,
        expected: Option<u64>,
    ) -> Result<Applied> {
        let change = ConfigChange { text, expected, ..ConfigChange::default() };
        self.change_config(context, via, change).await
    }

    async fn config_change(self, context: Context, via: Via, change: ConfigChange) -> Result<Applied> {
        self.change_config(context, via, change).await
    }

    async fn operate(self, context: Context, via: Via, order: OperateOrder) -> Result<OperateDone> {
        if let OperateOrder::Undrain { node } = &order
            && self.is_in_maintenance(node)
        {
            Box::pin(self.unmark(node)).await?;
        }
        at_leader!(self, context, via, Operate, operate(order))
    }

    async fn operations(self, context: Context, via: Via) -> Result<Operations> {
        at_leader!(self, context, via, Read, operations())
    }

    async fn finish_upgrade(self, context: Context, _: Via, order: FinishUpgrade) -> Result<UpgradeFinished> {
        self.finish(context, order).await
    }

    async fn accept_rollback(self, _: Context, _: Via, request: AcceptRollback) -> Result<RollbackAccepted> {
        self.accept(request).await
    }

    async fn forget_node(self, context: Context, via: Via, node: NodeId) -> Result<()> {
        self.leader_supports(Feature::NodeDepartures, "forget nodes")?;
        // The leader removes the node itself, so that its own list is updated immediately.
        at_leader!(self, context, via, Lead, forget_node(node), |_| self.forget(context, &node))
    }

    async fn release_node(self, context: Context, via: Via, node: NodeId) -> Result<NodeReleased> {
        self.leader_supports(Feature::NodeRelease, "release the tasks of a node")?;
        at_leader!(self, context, via, Operate, release_node(node), |handle| self.release(&handle, &node))
    }

    async fn incarnation(self, _: Context, _: Via) -> Result<Incarnation> {
        Ok(self.options.incarnation)
    }

    async fn audit(self, _: Context, via: Via, filter: AuditFilter) -> Result<AuditPage> {
        Ok(self.audit_page(via, filter).await)
    }

    async fn changes(
        self,
        context: Context,
        via: Via,
        after: Option<String>,
        timeout_ms: u64,
    ) -> Result<Changes> {
        self.leader_supports(Feature::ChangeFeed, "report changes")?;
        let timeout = Duration::from_millis(timeout_ms);
        at_leader!(self, context, via, Watch, changes(after, timeout_ms), |handle| {
            handle.changes(after.clone(), timeout)
        })
    }

    async fn bulk(self, context: Context, via: Via, order: BulkOrder) -> Result<BulkDone> {
        self.leader_supports(Feature::BulkChanges, "change tasks by filter")?;
        Box::pin(self.serve_bulk(context, via, order, BulkCall::Plain)).await
    }

    async fn bulk_ignoring_dependencies(
        self,
        context: Context,
        via: Via,
        order: BulkOrder,
    ) -> Result<BulkDone> {
        self.leader_supports(Feature::IgnoreDependencies, IGNORE_DEPENDENCIES)?;
        Box::pin(self.serve_bulk(context, via, order, BulkCall::IgnoringDependencies)).await
    }

    async fn bulk_search(
        mut self,
        context: Context,
        via: Via,
        order: BulkOrder,
        conditions: Box<Conditions>,
        ignore_dependencies: bool,
    ) -> Result<BulkDone> {
        self.leader_supports(Feature::Searches, SEARCH)?;
        self.permit = conditions.viewer.as_ref().map(|viewer| Arc::new(viewer.permit.clone()));
        let call = BulkCall::Search { conditions, ignore_dependencies };
        Box::pin(self.serve_bulk(context, via, order, call)).await
    }

    async fn worker_sync(
        self,
        context: Context,
        via: Via,
        session: Session,
        request: SyncRequest,
    ) -> Result<SyncResponse> {
        self.sync(context, via, session, request).await
    }

    async fn workers(self, context: Context, via: Via) -> Result<WorkerList> {
        self.leader_supports(Feature::Workers, "list workers")?;
        at_leader!(self, context, via, Read, workers())
    }

    async fn pause_kind(
        self,
        context: Context,
        via: Via,
        kind: String,
        pause: Option<Annotation>,
    ) -> Result<OperateDone> {
        self.leader_supports(Feature::PausedKinds, "pause or resume a kind")?;
        at_leader!(self, context, via, Operate, pause_kind(kind, pause))
    }

    async fn failures(self, context: Context, via: Via, kind: Option<String>) -> Result<FailureList> {
        self.leader_supports(Feature::FailureGroups, "group failures")?;
        at_leader!(self, context, via, Read, failures(kind))
    }

    async fn bulk_group(
        self,
        context: Context,
        via: Via,
        order: BulkOrder,
        scope: GroupScope,
    ) -> Result<BulkDone> {
        self.leader_supports(Feature::FailureGroups, "group failures")?;
        Box::pin(self.serve_bulk(context, via, order, BulkCall::Group(scope))).await
    }

    async fn wait(
        self,
        context: Context,
        via: Via,
        request: WaitRequest,
        access: ResultAccess,
    ) -> Result<WaitResponse> {
        self.leader_supports(Feature::ResultWaits, "wait for results")?;
        // A request that is repeated after a leader change waits only for the remaining time.
        let (begun, wait_ms) = (Instant::now(), request.wait_ms.min(proto::worker::WAIT_MS_MAX));
        let remaining = || {
            let elapsed_ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
            WaitRequest { wait_ms: wait_ms.saturating_sub(elapsed_ms), ..request.clone() }
        };
        at_leader!(
            self,
            context,
            via,
            Wait,
            |handle| self.history(handle).wait(remaining(), access.clone()),
            |client, context| client.wait(context, Via::Peer, remaining(), access.clone())
        )
    }

    async fn jobs(self, context: Context, via: Via, name: Option<JobName>) -> Result<JobList> {
        self.leader_supports(Feature::Jobs, "list jobs")?;
        at_leader!(self, context, via, Read, history.jobs(name))
    }

    async fn run(self, context: Context, via: Via, id: String, query: RunQuery) -> Result<RunView> {
        self.leader_supports(Feature::Jobs, "show runs")?;
        at_leader!(self, context, via, Read, history.run(id, query))
    }

    async fn cancel_without_cleanup(self, context: Context, via: Via, id: String) -> Result<TaskView> {
        self.require_feature(&context, via, CallKind::Write, Feature::RunOptions).await?;
        at_leader!(self, context, via, Write, cancel_without_cleanup(id), "cancelled")
    }

    async fn resume_run(self, context: Context, via: Via, id: String, options: Resume) -> Result<ResumePlan> {
        self.require_feature(&context, via, CallKind::Write, Feature::RunOptions).await?;
        at_leader!(self, context, via, Write, resume_run(id, options), "resumed")
    }

    async fn signal(self, context: Context, via: Via, id: String, signal: Signal) -> Result<SignalReceipt> {
        self.require_feature(&context, via, CallKind::Write, Feature::Gates).await?;
        at_leader!(self, context, via, Write, signal(id, signal), "signalled")
    }

    async fn send_message(
        self,
        context: Context,
        via: Via,
        id: String,
        message: Message,
    ) -> Result<MessageReceipt> {
        self.require_feature(&context, via, CallKind::Write, Feature::Messages).await?;
        at_leader!(self, context, via, Write, send_message(id, message), "sent messages")
    }

    async fn wake(self, context: Context, via: Via, id: String, step: Option<String>) -> Result<TaskView> {
        self.leader_supports(Feature::Waking, "end a sleep early")?;
        at_leader!(self, context, via, Write, wake(id, step), "woken")
    }

    async fn run_now(self, context: Context, via: Via, id: String) -> Result<TaskView> {
        self.leader_supports(Feature::RunningNow, "run a task now")?;
        at_leader!(self, context, via, Write, run_now(id), "run now")
    }

    async fn cancel_waiting(self, context: Context, via: Via, id: String) -> Result<TaskView> {
        self.leader_supports(Feature::ConditionalCancels, "cancel a task only if it is waiting")?;
        at_leader!(self, context, via, Write, cancel_waiting(id), "cancelled")
    }

    async fn preview_cancel(self, context: Context, via: Via, id: String) -> Result<BulkDone> {
        self.leader_supports(Feature::CancelPreviews, "preview a cancellation")?;
        at_leader!(self, context, via, Read, preview_cancel(id), "cancelled")
    }

    async fn acknowledge(
        self,
        context: Context,
        via: Via,
        id: String,
        annotation: Annotation,
    ) -> Result<TaskView> {
        self.require_feature(&context, via, CallKind::Write, Feature::Notifications).await?;
        at_leader!(self, context, via, Write, acknowledge(id, annotation), "acknowledged")
    }

    async fn notify_targets(self, context: Context, via: Via) -> Result<Vec<TargetStatus>> {
        self.leader_supports(Feature::Notifications, "list notification targets")?;
        at_leader!(self, context, via, Read, notify_targets(), |_| self.options.notifier.targets())
    }

    async fn notify_test(self, context: Context, via: Via, target: String) -> Result<String> {
        self.leader_supports(Feature::Notifications, "send notifications")?;
        at_leader!(self, context, via, Notify, notify_test(target), |_| {
            self.options.notifier.test(target.clone())
        })
    }

    async fn trends(self, context: Context, via: Via, query: TrendQuery) -> Result<Trends> {
        self.require_feature(&context, via, CallKind::Read, Feature::Archive).await?;
        at_leader!(self, context, via, Read, trends(query), |_| self.archived_trends(query.clone()))
    }

    async fn adopt_archive(self, context: Context, via: Via, cluster: ClusterId) -> Result<()> {
        self.require_feature(&context, via, CallKind::Archive, Feature::Archive).await?;
        at_leader!(self, context, via, Archive, adopt_archive(cluster), |_| {
            self.required_archive()?.adopt(cluster)
        })
    }

    async fn set_maintenance(
        self,
        context: Context,
        _: Via,
        node: NodeId,
        request: Option<MaintenanceRequest>,
    ) -> Result<MaintenanceStatus> {
        match request {
            Some(request) => Box::pin(self.enter_maintenance(context, node, request)).await,
            None => Box::pin(self.exit_maintenance(context, node)).await,
        }
    }

    async fn maintenance(self, context: Context, _: Via, node: NodeId) -> Result<MaintenanceStatus> {
        Box::pin(self.progress(context, &node, self.is_in_maintenance(&node))).await
    }

    async fn tokens(self, _: Context, via: Via) -> Result<TokenList> {
        Ok(self.token_list(via).await)
    }

    async fn remove_outbox(self, context: Context, via: Via, name: String) -> Result<()> {
        self.leader_supports(Feature::Outboxes, "remove an outbox")?;
        at_leader!(self, context, via, Write, remove_outbox(name))
    }
}
