//! The API of the fake node. A task's command determines its outcome.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use proto::api::{
    Api, ApiError, ApiErrorKind, ApiResponse, ListFilter, Submission, Submitted, TaskPage, Via, Why,
};
use proto::archive::{TrendQuery, Trends};
use proto::audit::{AuditFilter, AuditPage};
use proto::bulk::{BulkDone, BulkOrder};
use proto::change::Changes;
use proto::config::ConfigChange;
use proto::failures::{FailureList, GroupScope};
use proto::job::{JobList, JobName, Resume, ResumePlan, RunQuery, RunView};
use proto::level::{FinishUpgrade, UpgradeFinished};
use proto::maintenance::{MaintenanceRequest, MaintenanceStatus};
use proto::notify::TargetStatus;
use proto::operate::{Annotation, NodeReleased, OperateDone, OperateOrder, Operations};
use proto::permit::{Action, Permit};
use proto::rollback::{AcceptRollback, RollbackAccepted};
use proto::runner::OutputChunk;
use proto::schedule::{ScheduleDone, ScheduleName, ScheduleOrder, SchedulePage, ScheduleView};
use proto::search::Conditions;
use proto::status::ClusterStatus;
use proto::task::{Attempt, AttemptEnd, ExecPayload, TaskState, TaskView};
use proto::token::TokenList;
use proto::vip::{Applied, ConfigEntry, ConfigText, ServiceName, VipOrder, VipPage, VipWhy};
use proto::worker::{
    ResultAccess, Session, SyncRequest, SyncResponse, WaitRequest, WaitResponse, WorkerList,
};
use proto::{ClusterId, Epoch, FencingToken, Grant, Incarnation, NodeId, TaskId};
use tarpc::context::Context;

use super::node;
use super::responses::{status, vip_page};

#[derive(Clone, Default)]
pub(super) struct Fake {
    tasks: Arc<Mutex<BTreeMap<TaskId, TaskView>>>,
    /// The applied configurations, oldest first.
    texts: Arc<Mutex<Vec<String>>>,
}

impl Fake {
    fn find(&self, prefix: &str) -> Result<TaskView, ApiError> {
        let tasks = self.tasks.lock().unwrap();
        let found: Vec<_> = tasks.values().filter(|task| task.id.to_string().starts_with(prefix)).collect();
        match found.as_slice() {
            [task] => Ok((*task).clone()),
            [] => Err(ApiError::new(ApiErrorKind::NotFound, format!("there is no task {prefix}"))),
            _ => Err(ApiError::new(ApiErrorKind::Ambiguous, format!("{prefix} fits several tasks"))),
        }
    }
}

/// Returns the outcome of a task, which the first argument of its command selects.
fn outcome(argv: &[String]) -> (TaskState, Option<AttemptEnd>) {
    let number = || argv[1].parse().unwrap();
    match argv[0].as_str() {
        "exit" if argv[1] == "0" => (TaskState::Succeeded, Some(AttemptEnd::Exited { code: 0 })),
        "exit" => (TaskState::Failed, Some(AttemptEnd::Exited { code: number() })),
        "signal" => (TaskState::Failed, Some(AttemptEnd::Signaled { signal: number() })),
        "lost" => (TaskState::Lost, Some(AttemptEnd::Lost { reason: "the node is gone".to_owned() })),
        _ => (TaskState::Running, None),
    }
}

fn no_schedule(name: &ScheduleName) -> ApiError {
    ApiError::new(ApiErrorKind::NotFound, format!("there is no schedule {name}"))
}

impl Api for Fake {
    async fn submit(self, _: Context, _: Via, tasks: Vec<Submission>) -> Result<Vec<Submitted>, ApiError> {
        let mut known = self.tasks.lock().unwrap();
        Ok(tasks
            .into_iter()
            .map(|Submission { id, spec }| {
                if spec.idempotency_key.as_deref() == Some("leaderless") {
                    let message = "nobody leads; nothing was queued";
                    return Submitted::Refused(ApiError::new(ApiErrorKind::NoLeader, message));
                }
                let payload = serde_json::from_slice::<ExecPayload>(&spec.payload);
                let argv = payload.map_or_else(|_| vec!["exit".to_owned(), "0".to_owned()], |p| p.argv);
                let (state, end) = outcome(&argv);
                let attempt = Attempt {
                    number: 1,
                    node: node(),
                    incarnation: Incarnation::from_u128(1),
                    token: FencingToken { cluster: ClusterId::from_u128(1), epoch: Epoch(3) },
                    grant: Grant(1),
                    assigned_ms: 1_700_000_000_000,
                    started_ms: None,
                    ended_ms: end.as_ref().map(|_| 1_700_000_001_500),
                    end,
                    leftovers: None,
                    usage: None,
                };
                let view = TaskView {
                    id,
                    revision: 1,
                    spec,
                    state,
                    submitted_ms: 1_700_000_000_000,
                    finished_ms: None,
                    not_before_ms: None,
                    attempt_count: 1,
                    attempts: vec![attempt],
                    waits_for: Vec::new(),
                    note: None,
                    progress: None,
                    checkpoint: None,
                    steps: proto::history::Steps::default(),
                    result: None,
                    error: None,
                    run_started_ms: None,
                    params: Default::default(),
                    acknowledged: None,
                    archived: false,
                    preview: None,
                    workflow: None,
                };
                known.insert(id, view);
                Submitted::Accepted { id }
            })
            .collect())
    }

    async fn show(self, _: Context, _: Via, id: String) -> Result<TaskView, ApiError> {
        self.find(&id)
    }

    async fn list(self, _: Context, _: Via, filter: ListFilter) -> Result<TaskPage, ApiError> {
        let tasks = self.tasks.lock().unwrap();
        let matching: Vec<_> = tasks
            .values()
            .filter(|task| filter.state.is_none_or(|state| task.state == state))
            .filter(|task| filter.states.is_empty() || filter.states.contains(&task.state))
            .cloned()
            .collect();
        let total = matching.len() as u64;
        Ok(TaskPage {
            next: None,
            tasks: matching.into_iter().take(filter.limit.unwrap_or(50) as usize).collect(),
            total: Some(total),
            incomplete: false,
            warnings: Vec::new(),
        })
    }

    async fn why(self, _: Context, _: Via, id: String) -> Result<Why, ApiError> {
        let task = self.find(&id)?;
        let remedy = Some(format!("taskd task cancel {}", task.id));
        Ok(Why {
            id: task.id,
            state: task.state,
            reason: "n1 runs it".to_owned(),
            remedy,
            cause: None,
            cancelled_dependents: None,
        })
    }

    async fn cancel(self, _: Context, _: Via, id: String) -> Result<TaskView, ApiError> {
        let mut task = self.find(&id)?;
        task.state = TaskState::Cancelling;
        Ok(task)
    }

    async fn retry(self, _: Context, _: Via, id: String) -> Result<TaskView, ApiError> {
        let task = self.find(&id)?;
        Err(ApiError::new(ApiErrorKind::Conflict, format!("task {} is {}", task.id, task.state)))
    }

    async fn retry_ignoring_dependencies(
        self,
        context: Context,
        via: Via,
        id: String,
        _: bool,
    ) -> Result<Vec<TaskId>, ApiError> {
        self.retry_with_dependents(context, via, id).await
    }

    async fn bulk_ignoring_dependencies(
        self,
        context: Context,
        via: Via,
        order: BulkOrder,
    ) -> Result<BulkDone, ApiError> {
        self.bulk(context, via, order).await
    }

    async fn retry_with_dependents(self, _: Context, _: Via, id: String) -> Result<Vec<TaskId>, ApiError> {
        self.find(&id).map(|task| vec![task.id])
    }

    async fn watch(
        self,
        _: Context,
        _: Via,
        tasks: Vec<(TaskId, u64)>,
        patience_ms: u64,
    ) -> Result<Vec<TaskView>, ApiError> {
        let views: Vec<_> = {
            let known = self.tasks.lock().unwrap();
            tasks.iter().filter_map(|(id, _)| known.get(id).cloned()).collect()
        };
        let news =
            views.iter().zip(&tasks).any(|(view, (_, seen))| view.state.is_final() || view.revision > *seen);
        if !news {
            tokio::time::sleep(Duration::from_millis(patience_ms)).await;
        }
        Ok(views)
    }

    async fn schedule_order(
        self,
        _: Context,
        _: Via,
        order: ScheduleOrder,
    ) -> Result<ScheduleDone, ApiError> {
        Err(no_schedule(order.name()))
    }

    async fn schedule(self, _: Context, _: Via, name: ScheduleName) -> Result<ScheduleView, ApiError> {
        Err(no_schedule(&name))
    }

    async fn schedules(self, _: Context, _: Via, _: Option<ScheduleName>) -> Result<SchedulePage, ApiError> {
        Ok(SchedulePage { schedules: Vec::new(), total: 0 })
    }

    async fn output(
        self,
        _: Context,
        _: Via,
        id: String,
        _attempt: u32,
        offset: u64,
        bytes_max: u32,
    ) -> Result<OutputChunk, ApiError> {
        let task = self.find(&id)?;
        let payload: ExecPayload = serde_json::from_slice(&task.spec.payload).unwrap();
        // Small chunks force the client to make several requests.
        let all = format!("ran {}\n", payload.argv.join(" ")).into_bytes();
        let from = usize::try_from(offset).unwrap().min(all.len());
        let to = (from + 4.min(bytes_max as usize)).min(all.len());
        let complete = task.state.is_final() && to == all.len();
        Ok(OutputChunk { offset: from as u64, bytes: all[from..to].to_vec(), complete })
    }

    async fn status(self, _: Context, _: Via) -> Result<ClusterStatus, ApiError> {
        Ok(status())
    }

    async fn finish_upgrade(
        self,
        _: Context,
        _: Via,
        order: FinishUpgrade,
    ) -> Result<UpgradeFinished, ApiError> {
        let notes = order.without.iter().map(|node| format!("{node} is away")).collect();
        Ok(UpgradeFinished { level: 2, was: 1, notes })
    }

    async fn accept_rollback(
        self,
        _: Context,
        _: Via,
        _: AcceptRollback,
    ) -> Result<RollbackAccepted, ApiError> {
        Ok(RollbackAccepted::default())
    }

    async fn forget_node(self, _: Context, _: Via, node: NodeId) -> Result<(), ApiError> {
        if node.as_str() == "n9" {
            return Ok(());
        }
        Err(ApiError::new(ApiErrorKind::NotFound, format!("no node {node} is missing")))
    }

    async fn compare_tasks(
        self,
        _: Context,
        _: Via,
        tasks: Vec<Submission>,
    ) -> Result<Vec<Option<bool>>, ApiError> {
        Ok(vec![None; tasks.len()])
    }

    async fn worker_sync(
        self,
        _: Context,
        _: Via,
        _: Session,
        _: SyncRequest,
    ) -> Result<SyncResponse, ApiError> {
        Ok(SyncResponse::default())
    }

    async fn workers(self, _: Context, _: Via) -> Result<WorkerList, ApiError> {
        Ok(WorkerList::default())
    }

    async fn wait(
        self,
        _: Context,
        _: Via,
        _: WaitRequest,
        _: ResultAccess,
    ) -> Result<WaitResponse, ApiError> {
        Ok(WaitResponse::default())
    }

    async fn jobs(self, _: Context, _: Via, _: Option<JobName>) -> Result<JobList, ApiError> {
        Ok(JobList::default())
    }

    async fn run(self, _: Context, _: Via, id: String, _: RunQuery) -> Result<RunView, ApiError> {
        Err(ApiError::new(ApiErrorKind::NotFound, format!("run {id} not found")))
    }

    async fn acknowledge(
        self,
        context: Context,
        via: Via,
        id: String,
        _: Annotation,
    ) -> Result<TaskView, ApiError> {
        self.show(context, via, id).await
    }

    async fn pause_kind(
        self,
        _: Context,
        _: Via,
        _: String,
        _: Option<Annotation>,
    ) -> Result<OperateDone, ApiError> {
        Ok(OperateDone { changed: false, now: Operations::default() })
    }

    async fn failures(self, _: Context, _: Via, _: Option<String>) -> Result<FailureList, ApiError> {
        Ok(FailureList::default())
    }

    async fn search(
        self,
        _: Context,
        _: Via,
        _: ListFilter,
        _: Box<Conditions>,
    ) -> Result<TaskPage, ApiError> {
        Err(ApiError::new(ApiErrorKind::Conflict, "this node cannot search"))
    }

    async fn bulk_search(
        self,
        _: Context,
        _: Via,
        _: BulkOrder,
        _: Box<Conditions>,
        _: bool,
    ) -> Result<BulkDone, ApiError> {
        Ok(BulkDone::default())
    }

    async fn bulk_group(self, _: Context, _: Via, _: BulkOrder, _: GroupScope) -> Result<BulkDone, ApiError> {
        Ok(BulkDone::default())
    }

    async fn notify_targets(self, _: Context, _: Via) -> Result<Vec<TargetStatus>, ApiError> {
        Ok(Vec::new())
    }

    async fn notify_test(self, _: Context, _: Via, target: String) -> Result<String, ApiError> {
        Err(ApiError::new(ApiErrorKind::NotFound, format!("target {target} not found")))
    }

    async fn trends(self, _: Context, _: Via, _: TrendQuery) -> Result<Trends, ApiError> {
        Ok(Trends::default())
    }

    async fn cancel_without_cleanup(
        self,
        context: Context,
        via: Via,
        id: String,
    ) -> Result<TaskView, ApiError> {
        self.cancel(context, via, id).await
    }

    async fn resume_run(self, _: Context, _: Via, id: String, _: Resume) -> Result<ResumePlan, ApiError> {
        Err(ApiError::new(ApiErrorKind::NotFound, format!("run {id} not found")))
    }

    async fn signal(
        self,
        _: Context,
        _: Via,
        id: String,
        _: proto::gate::Signal,
    ) -> Result<proto::gate::SignalReceipt, ApiError> {
        Err(ApiError::new(ApiErrorKind::NotFound, format!("run {id} not found")))
    }

    async fn send_message(
        self,
        _: Context,
        _: Via,
        id: String,
        _: proto::workflow::Message,
    ) -> Result<proto::workflow::MessageReceipt, ApiError> {
        Err(ApiError::new(ApiErrorKind::NotFound, format!("run {id} not found")))
    }

    async fn run_now(self, _: Context, _: Via, id: String) -> Result<TaskView, ApiError> {
        self.find(&id)
    }

    async fn cancel_waiting(self, _: Context, _: Via, id: String) -> Result<TaskView, ApiError> {
        self.find(&id)
    }

    async fn preview_cancel(self, _: Context, _: Via, id: String) -> Result<BulkDone, ApiError> {
        self.find(&id).map(|_| BulkDone { matched: 1, ..BulkDone::default() })
    }

    async fn wake(self, _: Context, _: Via, id: String, _: Option<String>) -> Result<TaskView, ApiError> {
        Err(ApiError::new(ApiErrorKind::NotFound, format!("run {id} not found")))
    }

    async fn backfill(
        self,
        _: Context,
        _: Via,
        name: ScheduleName,
        _: proto::backfill::BackfillRequest,
    ) -> Result<proto::backfill::BackfillPlan, ApiError> {
        Err(ApiError::new(ApiErrorKind::NotFound, format!("schedule {name} not found")))
    }

    async fn adopt_archive(self, _: Context, _: Via, _: ClusterId) -> Result<(), ApiError> {
        Ok(())
    }

    async fn set_maintenance(
        self,
        _: Context,
        _: Via,
        _: NodeId,
        _: Option<MaintenanceRequest>,
    ) -> Result<MaintenanceStatus, ApiError> {
        Ok(MaintenanceStatus::default())
    }

    async fn maintenance(self, _: Context, _: Via, _: NodeId) -> Result<MaintenanceStatus, ApiError> {
        Ok(MaintenanceStatus::default())
    }

    async fn tokens(self, _: Context, _: Via) -> Result<TokenList, ApiError> {
        Ok(TokenList::default())
    }

    async fn remove_outbox(self, _: Context, _: Via, _: String) -> Result<(), ApiError> {
        Ok(())
    }

    async fn restricted(
        self,
        _: Context,
        _: Via,
        _: Permit,
        _: Box<Action>,
    ) -> Result<Box<ApiResponse>, ApiError> {
        Err(ApiError::forbidden("only nodes send this request"))
    }

    async fn release_node(self, _: Context, _: Via, node: NodeId) -> Result<NodeReleased, ApiError> {
        Err(ApiError::new(ApiErrorKind::NotFound, format!("no node {node} is missing")))
    }

    async fn incarnation(self, _: Context, _: Via) -> Result<Incarnation, ApiError> {
        Ok(Incarnation::from_u128(1))
    }

    async fn changes(self, _: Context, _: Via, _: Option<String>, _: u64) -> Result<Changes, ApiError> {
        Ok(Changes::default())
    }

    async fn bulk(self, _: Context, _: Via, order: BulkOrder) -> Result<BulkDone, ApiError> {
        Ok(BulkDone { done: order.expect.unwrap_or_default(), ..BulkDone::default() })
    }

    async fn operate(self, _: Context, _: Via, order: OperateOrder) -> Result<OperateDone, ApiError> {
        match order {
            OperateOrder::Drain { node, .. } | OperateOrder::Undrain { node } => {
                Err(ApiError::new(ApiErrorKind::NotFound, format!("there is no node {node}")))
            }
            _ => Ok(OperateDone { changed: false, now: Operations::default() }),
        }
    }

    async fn operations(self, _: Context, _: Via) -> Result<Operations, ApiError> {
        Ok(Operations::default())
    }

    async fn handover(self, _: Context, _: Via, to: Option<NodeId>) -> Result<NodeId, ApiError> {
        to.ok_or_else(|| ApiError::new(ApiErrorKind::Conflict, "no other node is ready"))
    }

    async fn set_priority(self, _: Context, _: Via, node: NodeId, _: i32) -> Result<(), ApiError> {
        if node.as_str() == "n1" {
            Ok(())
        } else {
            Err(ApiError::new(ApiErrorKind::NotFound, format!("there is no node {node}")))
        }
    }

    async fn vips(self, _: Context, _: Via) -> Result<VipPage, ApiError> {
        Ok(vip_page())
    }

    async fn vip_why(self, _: Context, _: Via, service: ServiceName) -> Result<VipWhy, ApiError> {
        let page = vip_page();
        let found = page.services.into_iter().find(|known| known.service == service);
        let found = found.ok_or_else(|| {
            ApiError::new(
                ApiErrorKind::NotFound,
                format!("service {service} not found; available services: iscsi, nfs"),
            )
        })?;
        Ok(VipWhy {
            service,
            state: found.state,
            reasons: vec!["one reason".to_owned(), found.why],
            remedy: found.remedy,
        })
    }

    async fn vip_order(self, _: Context, _: Via, order: VipOrder) -> Result<String, ApiError> {
        match order {
            // The request was accepted, but its response is lost because the connection closes.
            VipOrder::Move { service, .. } if service.as_str() == "nfs" => {
                std::panic::resume_unwind(Box::new("the node is gone"))
            }
            VipOrder::Drain { node, .. } => Ok(format!("{node} is drained")),
            VipOrder::Undrain { node } => Ok(format!("{node} may hold services again")),
            VipOrder::Move { service, to: Some(to) } => Ok(format!("{service} goes to {to}")),
            VipOrder::Move { service, to: None } | VipOrder::Release { service } => {
                Err(ApiError::new(ApiErrorKind::Conflict, format!("nobody else can hold {service}")))
            }
        }
    }

    async fn config_get(self, _: Context, _: Via, revision: Option<u64>) -> Result<ConfigText, ApiError> {
        let texts = self.texts.lock().unwrap();
        let newest = u64::try_from(texts.len()).unwrap();
        if revision.is_none() && texts.last().is_some_and(|text| text.contains(UNREADABLE)) {
            return Err(ApiError::new(ApiErrorKind::Conflict, "/taskd/vip/config cannot be read"));
        }
        match revision.unwrap_or(newest) {
            0 => Ok(ConfigText { revision: 0, applied_ms: 0, by: None, text: String::new() }),
            wanted if wanted <= newest => {
                Ok(config_text(wanted, &texts[usize::try_from(wanted).unwrap() - 1]))
            }
            wanted => Err(ApiError::new(ApiErrorKind::NotFound, format!("there is no revision {wanted}"))),
        }
    }

    async fn config_history(self, _: Context, _: Via) -> Result<Vec<ConfigEntry>, ApiError> {
        let texts = self.texts.lock().unwrap();
        let mut entries: Vec<_> = (1_u64..)
            .zip(texts.iter())
            .map(|(revision, text)| {
                let ConfigText { applied_ms, by, .. } = config_text(revision, text);
                ConfigEntry { revision, applied_ms, by, bytes: u64::try_from(text.len()).unwrap() }
            })
            .collect();
        entries.reverse();
        Ok(entries)
    }

    async fn config_apply(
        self,
        _: Context,
        _: Via,
        text: String,
        expected: Option<u64>,
    ) -> Result<Applied, ApiError> {
        let mut texts = self.texts.lock().unwrap();
        let found = u64::try_from(texts.len()).unwrap();
        if let Some(expected) = expected.filter(|expected| *expected != found) {
            let message = format!("revision {expected} was expected, but {found} holds");
            return Err(ApiError::new(ApiErrorKind::Conflict, message));
        }
        texts.push(text);
        let warnings = vec!["service.iscsi.spread: no other service is in the group".to_owned()];
        Ok(Applied {
            revision: found + 1,
            changes: vec!["service iscsi: new".to_owned()],
            warnings,
            pending: None,
        })
    }

    async fn config_change(self, _: Context, _: Via, _: ConfigChange) -> Result<Applied, ApiError> {
        Err(ApiError::new(ApiErrorKind::Internal, "a configuration of virtual IPs needs no such call"))
    }

    async fn audit(self, _: Context, _: Via, _: AuditFilter) -> Result<AuditPage, ApiError> {
        Ok(AuditPage::default())
    }
}

/// A configuration that contains this marker becomes unreadable once it is applied.
pub(crate) const UNREADABLE: &str = "# unreadable from now on";

fn config_text(revision: u64, text: &str) -> ConfigText {
    ConfigText { revision, applied_ms: 1_000 * revision, by: Some(node()), text: text.to_owned() }
}
