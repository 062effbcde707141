//! Descriptions of requests for the audit log. The matches are exhaustive, so that no new RPC is forgotten.

use std::collections::BTreeSet;

use proto::api::{ApiRequest, Submission, Via};
use proto::bulk::BulkOrder;
use proto::failures::GroupAction;
use proto::operate::{OperateOrder, Quota, Said};
use proto::schedule::ScheduleOrder;
use proto::task::TaskSpec;
use proto::vip::VipOrder;
use tarpc::RequestName as _;

/// Upper bound on the number of tasks that an entry names.
pub(crate) const TASKS_MAX: usize = 20;

/// Upper bound on the number of a worker's kinds that an entry names.
const KINDS_MAX: usize = 8;

/// Description of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Description {
    /// Name of the RPC, in snake case.
    pub(crate) call: String,
    /// Ids and names of the objects that the request names.
    pub(crate) on: Vec<String>,
    /// The order in a few words, without arguments, variables and payloads of tasks.
    pub(crate) detail: Option<String>,
}

/// Describes a request that changes something. Returns none for requests that only read, and for the syncs of workers.
pub(crate) fn describe(request: &ApiRequest) -> Option<Description> {
    let mut on = Vec::new();
    let detail = match request {
        ApiRequest::Submit { tasks, .. } => {
            on = submitted(tasks);
            Some(match tasks.as_slice() {
                [one] => what(&one.spec),
                many => format!("{} tasks", many.len()),
            })
        }
        ApiRequest::Cancel { id, .. }
        | ApiRequest::Retry { id, .. }
        | ApiRequest::RetryWithDependents { id, .. }
        | ApiRequest::RetryIgnoringDependencies { id, .. } => {
            on.push(id.clone());
            None
        }
        ApiRequest::Restricted { via, action, .. } => {
            return describe(&proto::permit::request(*via, action.as_ref().clone()));
        }
        ApiRequest::ScheduleOrder { order, .. } => {
            on.push(order.name().to_string());
            Some(match order {
                ScheduleOrder::Add { spec, .. } => {
                    on.extend(spec.task.rules().job.iter().map(ToString::to_string));
                    on.dedup();
                    format!("add: {} at {:?} {}", what(&spec.task), spec.cron, spec.zone)
                }
                ScheduleOrder::Pause(_) => "pause".to_owned(),
                ScheduleOrder::Resume(_) => "resume".to_owned(),
                ScheduleOrder::Remove(_) => "remove".to_owned(),
                ScheduleOrder::Trigger { task, .. } => {
                    on.push(task.to_string());
                    "trigger".to_owned()
                }
            })
        }
        ApiRequest::Acknowledge { id, said, .. } => {
            on.push(id.clone());
            said.reason.clone()
        }
        ApiRequest::PauseKind { kind, pause, .. } => {
            on.push(kind.clone());
            Some(pause.as_ref().map_or_else(|| "resume".to_owned(), |said| format!("pause{}", because(said))))
        }
        ApiRequest::BulkGroup { order, scope, .. } => {
            order.expect?;
            on.extend([scope.id.kind.clone(), scope.id.to_string()]);
            let reason = scope.acknowledge.as_ref().map(because).unwrap_or_default();
            Some(format!("{}{reason}", GroupAction::of(order, scope).as_str()))
        }
        ApiRequest::NotifyTest { target, .. } => {
            on.push(target.clone());
            None
        }
        ApiRequest::AdoptArchive { cluster, .. } => {
            on.push(cluster.to_string());
            None
        }
        ApiRequest::Handover { to, .. } => {
            on.extend(to.iter().map(ToString::to_string));
            None
        }
        ApiRequest::SetPriority { node, priority, .. } => {
            on.push(node.to_string());
            Some(format!("priority {priority}"))
        }
        ApiRequest::VipOrder { order, .. } => Some(vip_order(order, &mut on)),
        ApiRequest::ConfigApply { text, .. } => Some(format!("{} bytes", text.len())),
        ApiRequest::ConfigChange { change, .. } if change.dry_run => return None,
        ApiRequest::ConfigChange { change, .. } => Some(format!("{} bytes", change.text.len())),
        ApiRequest::Operate { order, .. } => Some(operate_order(order, &mut on)),
        ApiRequest::FinishUpgrade { order, .. } => {
            on.extend(order.without.iter().map(ToString::to_string));
            (!on.is_empty()).then(|| "excluding these nodes".to_owned())
        }
        ApiRequest::AcceptRollback { request, .. } => {
            request.ignore_tolerance.then(|| "--ignore-tolerance".to_owned())
        }
        ApiRequest::ForgetNode { node, .. } | ApiRequest::ReleaseNode { node, .. } => {
            on.push(node.to_string());
            None
        }
        ApiRequest::Bulk { order, .. } | ApiRequest::BulkIgnoringDependencies { order, .. } => {
            order.expect?;
            Some(bulk_order(order, &mut on))
        }
        ApiRequest::Show { .. }
        | ApiRequest::CompareTasks { .. }
        | ApiRequest::List { .. }
        | ApiRequest::Why { .. }
        | ApiRequest::Watch { .. }
        | ApiRequest::Schedule { .. }
        | ApiRequest::Schedules { .. }
        | ApiRequest::Output { .. }
        | ApiRequest::Status { .. }
        | ApiRequest::Vips { .. }
        | ApiRequest::VipWhy { .. }
        | ApiRequest::ConfigGet { .. }
        | ApiRequest::ConfigHistory { .. }
        | ApiRequest::Operations { .. }
        | ApiRequest::Incarnation { .. }
        | ApiRequest::Audit { .. }
        | ApiRequest::WorkerSync { .. }
        | ApiRequest::Workers { .. }
        | ApiRequest::Failures { .. }
        | ApiRequest::Wait { .. }
        | ApiRequest::Jobs { .. }
        | ApiRequest::Run { .. }
        | ApiRequest::NotifyTargets { .. }
        | ApiRequest::Trends { .. }
        | ApiRequest::Changes { .. } => return None,
    };
    Some(Description { call: name(request), on, detail })
}

/// Describes the session of a worker. Returns none if the request is not a sync.
pub(crate) fn describe_session(request: &ApiRequest) -> Option<Description> {
    let ApiRequest::WorkerSync { request: sync, .. } = request else { return None };
    let mut detail = sync.kinds.iter().take(KINDS_MAX).map(String::as_str).collect::<Vec<_>>().join(", ");
    if sync.kinds.len() > KINDS_MAX {
        detail = format!("{detail} and {} more", sync.kinds.len() - KINDS_MAX);
    }
    Some(Description { call: name(request), on: vec![sync.name.clone()], detail: Some(detail) })
}

/// Describes a request that was refused, which may be one that only reads.
pub(crate) fn describe_refused(request: &ApiRequest) -> Description {
    describe(request).or_else(|| describe_session(request)).unwrap_or_else(|| {
        let on = match request {
            ApiRequest::Show { id, .. }
            | ApiRequest::Why { id, .. }
            | ApiRequest::Output { id, .. }
            | ApiRequest::Run { id, .. } => {
                vec![id.clone()]
            }
            ApiRequest::Watch { tasks, .. } => {
                tasks.iter().take(TASKS_MAX).map(|(id, _)| id.to_string()).collect()
            }
            ApiRequest::Wait { request, .. } => {
                request.ids.iter().take(TASKS_MAX).map(ToString::to_string).collect()
            }
            ApiRequest::Schedule { name, .. } => vec![name.to_string()],
            ApiRequest::Jobs { name: Some(name), .. } => vec![name.to_string()],
            ApiRequest::VipWhy { service, .. } => vec![service.to_string()],
            ApiRequest::Trends { query, .. } => query.name.iter().cloned().collect(),
            _ => Vec::new(),
        };
        Description { call: name(request), on, detail: None }
    })
}

/// Returns whether a client sent the request, or a node that forwards it.
pub fn via(request: &ApiRequest) -> Via {
    match request {
        ApiRequest::Submit { via, .. }
        | ApiRequest::CompareTasks { via, .. }
        | ApiRequest::Show { via, .. }
        | ApiRequest::List { via, .. }
        | ApiRequest::Why { via, .. }
        | ApiRequest::Cancel { via, .. }
        | ApiRequest::Restricted { via, .. }
        | ApiRequest::Retry { via, .. }
        | ApiRequest::RetryWithDependents { via, .. }
        | ApiRequest::RetryIgnoringDependencies { via, .. }
        | ApiRequest::BulkIgnoringDependencies { via, .. }
        | ApiRequest::Watch { via, .. }
        | ApiRequest::ScheduleOrder { via, .. }
        | ApiRequest::Schedule { via, .. }
        | ApiRequest::Schedules { via, .. }
        | ApiRequest::Output { via, .. }
        | ApiRequest::Status { via, .. }
        | ApiRequest::Handover { via, .. }
        | ApiRequest::SetPriority { via, .. }
        | ApiRequest::Vips { via, .. }
        | ApiRequest::VipWhy { via, .. }
        | ApiRequest::VipOrder { via, .. }
        | ApiRequest::ConfigGet { via, .. }
        | ApiRequest::ConfigHistory { via, .. }
        | ApiRequest::ConfigApply { via, .. }
        | ApiRequest::ConfigChange { via, .. }
        | ApiRequest::Operate { via, .. }
        | ApiRequest::Operations { via, .. }
        | ApiRequest::FinishUpgrade { via, .. }
        | ApiRequest::AcceptRollback { via, .. }
        | ApiRequest::ForgetNode { via, .. }
        | ApiRequest::ReleaseNode { via, .. }
        | ApiRequest::Incarnation { via, .. }
        | ApiRequest::Audit { via, .. }
        | ApiRequest::Changes { via, .. }
        | ApiRequest::WorkerSync { via, .. }
        | ApiRequest::Workers { via, .. }
        | ApiRequest::PauseKind { via, .. }
        | ApiRequest::Failures { via, .. }
        | ApiRequest::BulkGroup { via, .. }
        | ApiRequest::Wait { via, .. }
        | ApiRequest::Jobs { via, .. }
        | ApiRequest::Run { via, .. }
        | ApiRequest::Acknowledge { via, .. }
        | ApiRequest::NotifyTargets { via, .. }
        | ApiRequest::NotifyTest { via, .. }
        | ApiRequest::Trends { via, .. }
        | ApiRequest::AdoptArchive { via, .. }
        | ApiRequest::Bulk { via, .. } => *via,
    }
}

/// Returns the kind of a task, with the name of the job that it runs.
fn what(spec: &TaskSpec) -> String {
    spec.rules().job.as_ref().map_or_else(|| spec.kind.clone(), |job| format!("job {job}"))
}

/// Returns the ids of the first tasks, their names, and the names of their jobs.
fn submitted(tasks: &[Submission]) -> Vec<String> {
    let mut on: Vec<_> = tasks.iter().take(TASKS_MAX).map(|task| task.id.to_string()).collect();
    for Submission { spec, .. } in tasks.iter().take(TASKS_MAX) {
        for name in spec.name.iter().cloned().chain(spec.rules().job.as_ref().map(ToString::to_string)) {
            if !on.contains(&name) {
                on.push(name);
            }
        }
    }
    on
}

fn vip_order(order: &VipOrder, on: &mut Vec<String>) -> String {
    match order {
        VipOrder::Move { service, to } => {
            on.push(service.to_string());
            on.extend(to.iter().map(ToString::to_string));
            to.as_ref().map_or_else(|| "move".to_owned(), |to| format!("move to {to}"))
        }
        VipOrder::Release { service } => {
            on.push(service.to_string());
            "release".to_owned()
        }
        VipOrder::Drain { node, why } => {
            on.push(node.to_string());
            format!("drain: {why}")
        }
        VipOrder::Undrain { node } => {
            on.push(node.to_string());
            "undrain".to_owned()
        }
    }
}

/// Describes the action of a bulk order and the conditions that its tasks match.
fn bulk_order(order: &BulkOrder, on: &mut Vec<String>) -> String {
    let BulkOrder { action, filter, owner, .. } = order;
    on.extend(filter.node.iter().map(ToString::to_string));
    on.extend(filter.schedule.iter().map(ToString::to_string));
    on.extend(filter.job.iter().map(ToString::to_string));
    on.extend(filter.run.iter().map(ToString::to_string));
    let states: BTreeSet<_> = filter.state.iter().chain(&filter.states).collect();
    let states: Vec<_> = states.into_iter().map(ToString::to_string).collect();
    let named = |name: &str, value: Option<String>| value.map(|value| format!("{name} {value}"));
    let conditions = [
        named("state", (!states.is_empty()).then(|| states.join(","))),
        named("kind", filter.kind.clone()),
        named("name", filter.name.clone()),
        named("name prefix", filter.name_prefix.clone()),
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
    format!("{action}: {all}")
}

fn because(said: &Said) -> String {
    said.reason.as_ref().map(|why| format!(": {why}")).unwrap_or_default()
}

fn operate_order(order: &OperateOrder, on: &mut Vec<String>) -> String {
    match order {
        OperateOrder::Drain { node, said, .. } => {
            on.push(node.to_string());
            format!("drain{}", because(said))
        }
        OperateOrder::Undrain { node } => {
            on.push(node.to_string());
            "undrain".to_owned()
        }
        OperateOrder::Pause { said } => format!("pause{}", because(said)),
        OperateOrder::Resume => "resume".to_owned(),
        OperateOrder::SetQuota { kind, quota } => {
            on.push(kind.clone());
            format!("set quota: {}", limits(*quota))
        }
        OperateOrder::RemoveQuota { kind } => {
            on.push(kind.clone());
            "remove quota".to_owned()
        }
    }
}

/// Lists the limits that an order sets.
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

/// Returns the RPC's name without that of its service.
fn name(request: &ApiRequest) -> String {
    let name = request.name();
    name.rsplit_once('.').map_or(name, |(_, method)| method).to_owned()
}

#[cfg(test)]
mod tests {
    use proto::TaskId;
    use proto::api::ListFilter;
    use proto::archive::TrendQuery;
    use proto::bulk::BulkAction;
    use proto::schedule::ScheduleSpec;
    use proto::task::TaskState;

    use super::*;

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
        let said = || Said { by: None, reason: Some("new disk".to_owned()), at_ms: 0 };
        let quota = Quota { running: Some(3), bytes: Some(9), ..Quota::default() };
        let via = Via::Client;
        let spec = ScheduleSpec::new("@daily", TaskSpec::new("exec", b"secret".to_vec()));
        let add = ScheduleOrder::Add {
            name: "nightly".parse().unwrap(),
            id: proto::ScheduleId::from_u128(1),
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
            let description = describe(&request).unwrap();
            assert_eq!(
                (description.call.as_str(), description.on.join(" "), description.detail.as_deref()),
                (call, on, Some(detail))
            );
        }
        assert_eq!(describe(&ApiRequest::Status { via }), None);
        assert_eq!(describe(&ApiRequest::Trends { via, query: TrendQuery::default() }), None);
        let cluster = proto::ClusterId::from_u128(1);
        let adoption = describe(&ApiRequest::AdoptArchive { via, cluster }).unwrap();
        assert_eq!((adoption.call.as_str(), adoption.on), ("adopt_archive", vec![cluster.to_string()]));
    }

    #[test]
    fn a_large_submission_is_one_entry_with_the_first_ids() {
        let description = describe(&submission_of(1_000, Some("resize"))).unwrap();
        assert_eq!(description.on.len(), TASKS_MAX + 1, "20 ids, and the name that all of them have");
        assert_eq!(description.detail.as_deref(), Some("1000 tasks"));
    }
}
