//! Descriptions of requests for the audit log. They omit the arguments, environment variables and payloads of tasks.

use std::collections::BTreeSet;

use super::Submission;
use crate::NodeId;
use crate::backfill::BackfillRequest;
use crate::bulk::BulkOrder;
use crate::failures::{GroupAction, GroupScope};
use crate::maintenance::MaintenanceRequest;
use crate::operate::{Annotation, OperateOrder, Quota};
use crate::schedule::ScheduleOrder;
use crate::search::{Conditions, TEXT_BYTES_MAX};
use crate::task::TaskSpec;
use crate::vip::VipOrder;
use crate::worker::SyncRequest;

/// Upper bound on the number of tasks that an entry names.
pub const TASKS_MAX: usize = 20;

/// Upper bound on the number of a worker's kinds that an entry names.
const KINDS_MAX: usize = 8;

/// Description of a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Description {
    /// The name of the RPC, in snake case.
    pub call: &'static str,
    /// The IDs and names of the objects in the request.
    pub on: Vec<String>,
    /// A short summary of the request.
    pub detail: Option<String>,
}

impl Description {
    fn and(mut self, objects: impl IntoIterator<Item: ToString>) -> Self {
        self.on.extend(objects.into_iter().map(|object| object.to_string()));
        self
    }

    pub(super) fn detail(self, detail: impl Into<Option<String>>) -> Self {
        Self { detail: detail.into(), ..self }
    }

    /// Sets the name of the RPC, unless this is the description of a nested request, which already has one.
    pub(super) fn or_named(self, call: &'static str) -> Self {
        if self.call.is_empty() { Self { call, ..self } } else { self }
    }
}

/// Describes a request by its objects.
pub(super) fn on(objects: impl IntoIterator<Item: ToString>) -> Description {
    Description::default().and(objects)
}

/// Describes a request by a summary.
pub(super) fn detail(detail: impl Into<Option<String>>) -> Description {
    Description::default().detail(detail)
}

/// Lists the IDs of the first tasks, their names, and the names of their jobs.
pub(super) fn submission(tasks: &[Submission]) -> Description {
    let mut description = on(tasks.iter().take(TASKS_MAX).map(|task| task.id));
    for Submission { spec, .. } in tasks.iter().take(TASKS_MAX) {
        for name in spec.name.iter().cloned().chain(spec.rules().job.as_ref().map(ToString::to_string)) {
            if !description.on.contains(&name) {
                description.on.push(name);
            }
        }
    }
    description.detail(match tasks {
        [one] => kind_or_job(&one.spec),
        many => format!("{} tasks", many.len()),
    })
}

pub(super) fn resume(id: &str, options: &crate::job::Resume) -> Description {
    let from = options.from.iter().take(TASKS_MAX).map(|step| format!("--from {step:.63}"));
    let flags = [
        (options.current_definition, "--current-definition"),
        (options.start_over, "--start-over"),
        (options.skip_cleanup, "--skip-cleanup"),
        (options.force, "--force"),
    ];
    let flags = from.chain(flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag.to_owned()));
    on([id]).detail(flags.reduce(|all, flag| format!("{all} {flag}")))
}

pub(super) fn signal(id: &str, signal: &crate::gate::Signal) -> Description {
    on([id]).detail(format!("{} {:.128}", if signal.reject { "reject" } else { "send" }, signal.name))
}

pub(super) fn schedule_order(order: &ScheduleOrder) -> Description {
    let schedule = on([order.name()]);
    match order {
        ScheduleOrder::Add { spec, .. } => {
            let mut schedule = schedule.and(&spec.task.rules().job);
            schedule.on.dedup();
            schedule.detail(format!("add: {} at {:?} {}", kind_or_job(&spec.task), spec.cron, spec.zone))
        }
        ScheduleOrder::Pause(_) => schedule.detail("pause".to_owned()),
        ScheduleOrder::Resume(_) => schedule.detail("resume".to_owned()),
        ScheduleOrder::Remove(_) => schedule.detail("remove".to_owned()),
        ScheduleOrder::Trigger { task, .. } => schedule.and([task]).detail("trigger".to_owned()),
    }
}

/// Describes a request that starts or cancels a backfill. Returns `None` for a dry run.
pub(super) fn backfill(
    name: &crate::schedule::ScheduleName,
    request: &BackfillRequest,
) -> Option<Description> {
    let detail = match request {
        BackfillRequest::Start(new) if new.dry_run => return None,
        BackfillRequest::Start(new) => {
            format!("from {:.40} to {:.40}, {} at a time", new.from, new.to, new.parallel)
        }
        BackfillRequest::Cancel => "cancel".to_owned(),
    };
    Some(on([name]).detail(detail))
}

pub(super) fn repeat_run(
    name: &crate::schedule::ScheduleName,
    request: &crate::backfill::Repetition,
) -> Description {
    on([name]).and([&request.task]).detail(format!("repeat run {:.32}", request.run))
}

pub(super) fn vip_order(order: &VipOrder) -> Description {
    match order {
        VipOrder::Move { service, to: None } => on([service]).detail("move".to_owned()),
        VipOrder::Move { service, to: Some(to) } => on([service]).and([to]).detail(format!("move to {to}")),
        VipOrder::Release { service } => on([service]).detail("release".to_owned()),
        VipOrder::Drain { node, why } => on([node]).detail(format!("drain: {why}")),
        VipOrder::Undrain { node } => on([node]).detail("undrain".to_owned()),
    }
}

pub(super) fn operate_order(order: &OperateOrder) -> Description {
    match order {
        OperateOrder::Drain { node, said: annotation, .. } => {
            on([node]).detail(format!("drain{}", because(annotation)))
        }
        OperateOrder::Undrain { node } => on([node]).detail("undrain".to_owned()),
        OperateOrder::Pause { said: annotation } => detail(format!("pause{}", because(annotation))),
        OperateOrder::Resume => detail("resume".to_owned()),
        OperateOrder::SetQuota { kind, quota } => on([kind]).detail(format!("set quota: {}", limits(*quota))),
        OperateOrder::RemoveQuota { kind } => on([kind]).detail("remove quota".to_owned()),
    }
}

pub(super) fn pause_kind(kind: &str, pause: Option<&Annotation>) -> Description {
    on([kind]).detail(
        pause.map_or_else(|| "resume".to_owned(), |annotation| format!("pause{}", because(annotation))),
    )
}

pub(super) fn maintenance(node: &NodeId, request: Option<&MaintenanceRequest>) -> Description {
    let enter = |request: &MaintenanceRequest| {
        format!("enter{}{}", if request.force { " --force" } else { "" }, because(&request.annotation))
    };
    on([node]).detail(request.map_or_else(|| "exit".to_owned(), enter))
}

pub(super) fn config(text: &str) -> Description {
    detail(format!("{} bytes", text.len()))
}

pub(super) fn finish_upgrade(without: &[NodeId]) -> Description {
    on(without).detail((!without.is_empty()).then(|| "excluding these nodes".to_owned()))
}

pub(super) fn worker(sync: &SyncRequest) -> Description {
    if let Some(relay) = &sync.relay {
        return on([&sync.name]).detail(format!("relay of {:.128}", relay.outbox));
    }
    let mut kinds = sync.kinds.iter().take(KINDS_MAX).map(String::as_str).collect::<Vec<_>>().join(", ");
    if sync.kinds.len() > KINDS_MAX {
        kinds = format!("{kinds} and {} more", sync.kinds.len() - KINDS_MAX);
    }
    on([&sync.name]).detail(kinds)
}

/// Describes the action of a bulk request and the conditions that its tasks match.
pub(super) fn bulk(order: &BulkOrder) -> Description {
    bulk_search(order, &Conditions::default())
}

pub(super) fn bulk_search(order: &BulkOrder, search: &Conditions) -> Description {
    let BulkOrder { action, filter, owner, .. } = order;
    let states: BTreeSet<_> = filter.state.iter().chain(&filter.states).collect();
    let states: Vec<_> = states.into_iter().map(ToString::to_string).collect();
    let named = |name: &str, value: Option<String>| value.map(|value| format!("{name} {value}"));
    let bounded = |text: &String| format!("{text:.TEXT_BYTES_MAX$}");
    let conditions = [
        named("state", (!states.is_empty()).then(|| states.join(","))),
        named("kind", filter.kind.clone()),
        named("name", filter.name.clone()),
        named("name prefix", filter.name_prefix.clone()),
        named("search", search.text.as_ref().map(bounded)),
        named("argument", search.argument.as_ref().map(bounded)),
        named("error", search.error.as_ref().map(bounded)),
        named("failure group", search.failure_group.as_ref().map(ToString::to_string)),
        search.workflows.then(|| "workflows".to_owned()),
        named("workflow state", search.workflow_state.map(|state| state.to_string())),
        named("workflow version", search.workflow_version.map(|version| version.to_string())),
        search.without_decisions.then(|| "without decisions".to_owned()),
        named("node", filter.node.as_ref().map(ToString::to_string)),
        named("schedule", filter.schedule.as_ref().map(ToString::to_string)),
        named("job", filter.job.as_ref().map(ToString::to_string)),
        named("run", filter.run.as_ref().map(ToString::to_string)),
        filter.history.then(|| "including the archive".to_owned()),
        filter.without_steps.then(|| "without steps".to_owned()),
        filter.unacknowledged.then(|| "unacknowledged".to_owned()),
        named("since", filter.since_ms.map(|ms| ms.to_string())),
        named("until", filter.until_ms.map(|ms| ms.to_string())),
        named("ended since", filter.ended_since_ms.map(|ms| ms.to_string())),
        named("ended until", filter.ended_until_ms.map(|ms| ms.to_string())),
        named("owner", owner.clone()),
    ];
    let labels = filter.labels.iter().map(|(key, value)| format!("label {key}={value}"));
    let conditions: Vec<_> = conditions.into_iter().flatten().chain(labels).collect();
    let all = if conditions.is_empty() { "all tasks".to_owned() } else { conditions.join(", ") };
    on(&filter.node).and(&filter.schedule).and(&filter.job).and(filter.run).detail(format!("{action}: {all}"))
}

pub(super) fn bulk_group(order: &BulkOrder, scope: &GroupScope) -> Description {
    let reason = scope.acknowledge.as_ref().map(because).unwrap_or_default();
    on([&scope.id.kind])
        .and([&scope.id])
        .detail(format!("{}{reason}", GroupAction::of(order, scope).as_str()))
}

fn kind_or_job(spec: &TaskSpec) -> String {
    spec.rules().job.as_ref().map_or_else(|| spec.kind.clone(), |job| format!("job {job}"))
}

fn because(annotation: &Annotation) -> String {
    annotation.reason.as_ref().map(|why| format!(": {why}")).unwrap_or_default()
}

fn limits(quota: Quota) -> String {
    let limit = |name: &str, value: Option<u64>| value.map(|value| format!("{name} {value}"));
    let limits = [
        limit("running", quota.running.map(u64::from)),
        limit("per node", quota.per_node.map(u64::from)),
        limit("queued", quota.queued),
        limit("bytes", quota.bytes),
    ];
    limits.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TaskId;
    use crate::api::{ApiRequest, ListFilter, Via, audited, description};
    use crate::archive::TrendQuery;
    use crate::bulk::BulkAction;
    use crate::permit::{Action, Permit};
    use crate::schedule::ScheduleSpec;
    use crate::task::TaskState;

    fn submission_of(count: u128, name: Option<&str>) -> ApiRequest {
        let tasks = (1..=count).map(|id| {
            let mut spec = TaskSpec::new("exec", br#"{"argv":["curl","--user","ada:secret"]}"#.to_vec());
            spec.name = name.map(str::to_owned);
            Submission { id: TaskId::from_u128(id), spec }
        });
        ApiRequest::Submit { via: Via::Client, tasks: tasks.collect() }
    }

    #[test]
    fn orders_are_described_without_the_contents_of_tasks() {
        let node = || "n2".parse().unwrap();
        let said = || Annotation { by: None, reason: Some("new disk".to_owned()), at_ms: 0 };
        let quota = Quota { running: Some(3), bytes: Some(9), ..Quota::default() };
        let via = Via::Client;
        let spec = ScheduleSpec::new("@daily", TaskSpec::new("exec", b"secret".to_vec()));
        let add = ScheduleOrder::Add {
            name: "nightly".parse().unwrap(),
            id: crate::ScheduleId::from_u128(1),
            spec: Box::new(spec),
            replace: false,
        };
        let one = "00000000000000000000000000000001";
        let rows = [
            (submission_of(1, Some("backup")), "submit", format!("{one} backup"), "exec"),
            (
                ApiRequest::ScheduleOrder { via, order: add },
                "schedule_order",
                "nightly".to_owned(),
                "add: exec at \"@daily\" UTC",
            ),
            (
                ApiRequest::Operate {
                    via,
                    order: OperateOrder::Drain {
                        node: node(),
                        deadline_in_ms: None,
                        absent: false,
                        said: said(),
                    },
                },
                "operate",
                "n2".to_owned(),
                "drain: new disk",
            ),
            (
                ApiRequest::Operate { via, order: OperateOrder::SetQuota { kind: "exec".to_owned(), quota } },
                "operate",
                "exec".to_owned(),
                "set quota: running 3, bytes 9",
            ),
            (
                ApiRequest::VipOrder {
                    via,
                    order: VipOrder::Move { service: "web".parse().unwrap(), to: Some(node()) },
                },
                "vip_order",
                "web n2".to_owned(),
                "move to n2",
            ),
            (
                ApiRequest::Bulk {
                    via,
                    order: BulkOrder {
                        action: BulkAction::Cancel,
                        filter: ListFilter {
                            state: Some(TaskState::Queued),
                            states: vec![TaskState::Queued],
                            name_prefix: Some("scrub".to_owned()),
                            ..ListFilter::default()
                        },
                        expect: Some(5),
                        owner: Some("user:ada".to_owned()),
                        as_of_ms: None,
                    },
                },
                "bulk",
                String::new(),
                "cancel: state queued, name prefix scrub, owner user:ada",
            ),
            (
                ApiRequest::ConfigApply { via, text: "secret".to_owned(), expected: None },
                "config_apply",
                String::new(),
                "6 bytes",
            ),
        ];
        for (request, call, on, detail) in rows {
            let description = audited(&request).unwrap();
            assert_eq!(
                (description.call, description.on.join(" "), description.detail.as_deref()),
                (call, on, Some(detail))
            );
        }
        assert_eq!(audited(&ApiRequest::Status { via }), None);
        assert_eq!(audited(&ApiRequest::Trends { via, query: TrendQuery::default() }), None);
        let cluster = crate::ClusterId::from_u128(1);
        let adoption = audited(&ApiRequest::AdoptArchive { via, cluster }).unwrap();
        assert_eq!((adoption.call, adoption.on), ("adopt_archive", vec![cluster.to_string()]));
    }

    #[test]
    fn a_denied_read_names_its_object_and_a_restricted_request_names_its_action() {
        let (via, id) = (Via::Client, "12ab".to_owned());
        let show = ApiRequest::Show { via, id: id.clone() };
        assert_eq!(audited(&show), None);
        assert_eq!(description(&show), Description { call: "show", ..on([&id]) });
        let permit = Permit {
            who: "user:ada".to_owned(),
            is_submitter: true,
            submit: [].into(),
            run: [].into(),
            default_user: None,
        };
        let retry = ApiRequest::Restricted { via, permit, action: Box::new(Action::Retry(id.clone())) };
        assert_eq!(description(&retry), Description { call: "retry", ..on([&id]) });
    }

    #[test]
    fn a_large_submission_is_one_entry_with_the_first_ids() {
        let description = audited(&submission_of(1_000, Some("resize"))).unwrap();
        assert_eq!(description.on.len(), TASKS_MAX + 1, "20 ids, and the name that all of them have");
        assert_eq!(description.detail.as_deref(), Some("1000 tasks"));
    }
}
