//! The API of the fake node. A task's command determines its outcome.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use proto::api::{
    ApiError, ApiErrorKind, ApiRequest as Request, ApiResponse as Response, ListFilter, Submission,
    Submitted, TaskPage, Why, rejection,
};
use proto::audit::AuditPage;
use proto::bulk::BulkDone;
use proto::change::Changes;
use proto::job::JobList;
use proto::level::{FinishUpgrade, UpgradeFinished};
use proto::operate::{OperateDone, OperateOrder, Operations};
use proto::rollback::RollbackAccepted;
use proto::runner::OutputChunk;
use proto::schedule::{ScheduleName, SchedulePage};
use proto::task::{Attempt, AttemptEnd, ExecPayload, TaskState, TaskView};
use proto::vip::{Applied, ConfigEntry, ConfigText, ServiceName, VipOrder, VipWhy};
use proto::worker::WorkerList;
use proto::{ClusterId, Epoch, FencingToken, Grant, Incarnation, NodeId, TaskId};
use tarpc::ServerError;
use tarpc::context::Context;
use tarpc::server::Serve;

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

impl Serve for Fake {
    type Req = Request;
    type Resp = Response;

    async fn serve(self, _: Context, request: Request) -> Result<Response, ServerError> {
        Ok(match request {
            Request::Submit { tasks, .. } => Response::Submit(self.submit(tasks)),
            Request::Show { id, .. } => Response::Show(self.find(&id)),
            Request::List { filter, .. } => Response::List(self.list(filter)),
            Request::Why { id, .. } => Response::Why(self.why(id)),
            Request::Cancel { id, .. } => Response::Cancel(self.cancel(id)),
            Request::Retry { id, .. } => Response::Retry(self.retry(id)),
            Request::RetryWithDependents { id, .. } => {
                Response::RetryWithDependents(self.find(&id).map(|task| vec![task.id]))
            }
            Request::Watch { tasks, patience_ms, .. } => {
                Response::Watch(self.watch(tasks, patience_ms).await)
            }
            Request::ScheduleOrder { order, .. } => Response::ScheduleOrder(Err(no_schedule(order.name()))),
            Request::Schedule { name, .. } => Response::Schedule(Err(no_schedule(&name))),
            Request::Schedules { .. } => {
                Response::Schedules(Ok(SchedulePage { schedules: Vec::new(), total: 0 }))
            }
            Request::Output { id, offset, bytes_max, .. } => {
                Response::Output(self.output(id, offset, bytes_max))
            }
            Request::Status { .. } => Response::Status(Ok(status())),
            Request::FinishUpgrade { order, .. } => Response::FinishUpgrade(self.finish_upgrade(order)),
            Request::AcceptRollback { .. } => Response::AcceptRollback(Ok(RollbackAccepted::default())),
            Request::ForgetNode { node, .. } => Response::ForgetNode(self.forget_node(node)),
            Request::CompareTasks { tasks, .. } => Response::CompareTasks(Ok(vec![None; tasks.len()])),
            Request::Workers { .. } => Response::Workers(Ok(WorkerList::default())),
            Request::Jobs { .. } => Response::Jobs(Ok(JobList::default())),
            Request::Run { id, .. } => {
                Response::Run(Err(ApiError::new(ApiErrorKind::NotFound, format!("run {id} not found"))))
            }
            Request::PreviewCancel { id, .. } => Response::PreviewCancel(
                self.find(&id).map(|_| BulkDone { matched: 1, ..BulkDone::default() }),
            ),
            Request::ReleaseNode { node, .. } => Response::ReleaseNode(Err(ApiError::new(
                ApiErrorKind::NotFound,
                format!("no node {node} is missing"),
            ))),
            Request::Incarnation { .. } => Response::Incarnation(Ok(Incarnation::from_u128(1))),
            Request::Changes { .. } => Response::Changes(Ok(Changes::default())),
            Request::Bulk { order, .. } => {
                Response::Bulk(Ok(BulkDone { done: order.expect.unwrap_or_default(), ..BulkDone::default() }))
            }
            Request::Operate { order, .. } => Response::Operate(self.operate(order)),
            Request::Operations { .. } => Response::Operations(Ok(Operations::default())),
            Request::Handover { to, .. } => Response::Handover(
                to.ok_or_else(|| ApiError::new(ApiErrorKind::Conflict, "no other node is ready")),
            ),
            Request::SetPriority { node, .. } => Response::SetPriority(self.set_priority(node)),
            Request::Vips { .. } => Response::Vips(Ok(vip_page())),
            Request::VipWhy { service, .. } => Response::VipWhy(self.vip_why(service)),
            Request::VipOrder { order, .. } => Response::VipOrder(self.vip_order(order)),
            Request::ConfigGet { revision, .. } => Response::ConfigGet(self.config_get(revision)),
            Request::ConfigHistory { .. } => Response::ConfigHistory(self.config_history()),
            Request::ConfigApply { text, expected, .. } => {
                Response::ConfigApply(self.config_apply(text, expected))
            }
            Request::Audit { .. } => Response::Audit(Ok(AuditPage::default())),
            Request::ConfigChange { .. } => {
                let message = "a configuration of virtual IPs needs no such call";
                Response::ConfigChange(Err(ApiError::new(ApiErrorKind::Internal, message)))
            }
            other => rejection(&other, ApiError::new(ApiErrorKind::Internal, "the fake node lacks this RPC")),
        })
    }
}

impl Fake {
    fn submit(&self, tasks: Vec<Submission>) -> Result<Vec<Submitted>, ApiError> {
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
                    output: None,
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
                    output_line: None,
                    workflow: None,
                };
                known.insert(id, view);
                Submitted::Accepted { id }
            })
            .collect())
    }

    fn list(&self, filter: ListFilter) -> Result<TaskPage, ApiError> {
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

    fn why(&self, id: String) -> Result<Why, ApiError> {
        let task = self.find(&id)?;
        let remedy = Some(format!("taskd task cancel {}", task.id));
        Ok(Why {
            id: task.id,
            state: task.state,
            reason: "n1 runs it".to_owned(),
            remedy,
            cause: None,
            cancelled_dependents: None,
            outdated: None,
            repaired_by: None,
        })
    }

    fn cancel(&self, id: String) -> Result<TaskView, ApiError> {
        let mut task = self.find(&id)?;
        task.state = TaskState::Cancelling;
        Ok(task)
    }

    fn retry(&self, id: String) -> Result<TaskView, ApiError> {
        let task = self.find(&id)?;
        Err(ApiError::new(ApiErrorKind::Conflict, format!("task {} is {}", task.id, task.state)))
    }

    async fn watch(&self, tasks: Vec<(TaskId, u64)>, patience_ms: u64) -> Result<Vec<TaskView>, ApiError> {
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

    fn output(&self, id: String, offset: u64, bytes_max: u32) -> Result<OutputChunk, ApiError> {
        let task = self.find(&id)?;
        let payload: ExecPayload = serde_json::from_slice(&task.spec.payload).unwrap();
        // Small chunks force the client to make several requests.
        let all = format!("ran {}\n", payload.argv.join(" ")).into_bytes();
        let from = usize::try_from(offset).unwrap().min(all.len());
        let to = (from + 4.min(bytes_max as usize)).min(all.len());
        let complete = task.state.is_final() && to == all.len();
        Ok(OutputChunk { offset: from as u64, bytes: all[from..to].to_vec(), complete })
    }

    fn finish_upgrade(&self, order: FinishUpgrade) -> Result<UpgradeFinished, ApiError> {
        let notes = order.without.iter().map(|node| format!("{node} is away")).collect();
        Ok(UpgradeFinished { level: 2, was: 1, notes })
    }

    fn forget_node(&self, node: NodeId) -> Result<(), ApiError> {
        if node.as_str() == "n9" {
            return Ok(());
        }
        Err(ApiError::new(ApiErrorKind::NotFound, format!("no node {node} is missing")))
    }

    fn operate(&self, order: OperateOrder) -> Result<OperateDone, ApiError> {
        match order {
            OperateOrder::Drain { node, .. } | OperateOrder::Undrain { node } => {
                Err(ApiError::new(ApiErrorKind::NotFound, format!("there is no node {node}")))
            }
            _ => Ok(OperateDone { changed: false, now: Operations::default() }),
        }
    }

    fn set_priority(&self, node: NodeId) -> Result<(), ApiError> {
        if node.as_str() == "n1" {
            Ok(())
        } else {
            Err(ApiError::new(ApiErrorKind::NotFound, format!("there is no node {node}")))
        }
    }

    fn vip_why(&self, service: ServiceName) -> Result<VipWhy, ApiError> {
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

    fn vip_order(&self, order: VipOrder) -> Result<String, ApiError> {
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

    fn config_get(&self, revision: Option<u64>) -> Result<ConfigText, ApiError> {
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

    fn config_history(&self) -> Result<Vec<ConfigEntry>, ApiError> {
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

    fn config_apply(&self, text: String, expected: Option<u64>) -> Result<Applied, ApiError> {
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
}

/// A configuration that contains this marker becomes unreadable once it is applied.
pub(crate) const UNREADABLE: &str = "# unreadable from now on";

fn config_text(revision: u64, text: &str) -> ConfigText {
    ConfigText { revision, applied_ms: 1_000 * revision, by: Some(node()), text: text.to_owned() }
}
