//! Real messages of clients and nodes, as inputs.

use std::time::{Duration, Instant};

use proto::api::{ApiRequest, ListFilter, Submission, Via};
use proto::audit::AuditFilter;
use proto::config::ConfigChange;
use proto::hello::Service;
use proto::leader::{Heartbeat, LeaderRpcRequest, OutcomeReport};
use proto::level::FinishUpgrade;
use proto::operate::OperateOrder;
use proto::rollback::AcceptRollback;
use proto::runner::{Capacity, Outcome, RunnerRpcRequest, Start, StartBatch};
use proto::schedule::ScheduleOrder;
use proto::task::{AttemptEnd, Rules, TaskSpec, TaskState};
use proto::vip::VipOrder;
use proto::{AttemptId, ClusterId, Epoch, FencingToken, Grant, Incarnation, NodeId, TaskId};
use serde::Serialize;
use tarpc::context::Context;
use tarpc::{ClientMessage, Request, RequestName};

use crate::connection::{Form, frame, hello};

const VIA: Via = Via::Client;
const ATTEMPT: AttemptId = AttemptId { task: TaskId::from_u128(7), number: 1 };

/// Returns a named input for each sample request.
pub(crate) fn requests() -> Vec<(String, Vec<u8>)> {
    let (api, runner, leader) = (api(), runner(), leader());
    let api = api.into_iter().map(|request| input(Service::Api, request));
    let runner = runner.into_iter().map(|request| input(Service::Runner, request));
    let leader = leader.into_iter().map(|request| input(Service::Leader, request));
    api.chain(runner).chain(leader).collect()
}

/// Returns an input with two requests on one connection, of which the first is canceled before its response.
pub(crate) fn conversation() -> Vec<u8> {
    let cancel = ClientMessage::<ApiRequest>::Cancel { trace_context: Default::default(), request_id: 1 };
    let said = [
        message(1, ApiRequest::Status { via: VIA }),
        encode(&cancel),
        message(2, ApiRequest::Vips { via: VIA }),
    ];
    [vec![first(Form::Requests(Service::Api))], said.map(|content| frame(&content)).concat()].concat()
}

/// Returns a client's first frame as an input.
pub(crate) fn greeting() -> Vec<u8> {
    [vec![first(Form::Hello)], hello(Service::Api).split_off(4)].concat()
}

/// Returns the first byte of an input of this form.
fn first(form: Form) -> u8 {
    let (_, byte) = Form::ALL.iter().zip(0..).find(|(other, _)| **other == form).expect("one of all");
    byte
}

fn input<T: Serialize + RequestName>(service: Service, request: T) -> (String, Vec<u8>) {
    let name = request.name().to_owned();
    (name, [vec![first(Form::Request(service))], message(1, request)].concat())
}

fn message<T: Serialize>(id: u64, message: T) -> Vec<u8> {
    let mut context: Context = tarpc::context::current();
    context.deadline = Instant::now() + Duration::from_secs(10);
    encode(&ClientMessage::Request(Request { context, id, message }))
}

fn encode<T: Serialize>(message: &T) -> Vec<u8> {
    rmp_serde::to_vec_named(message).expect("a message")
}

fn name<T: std::str::FromStr<Err: std::fmt::Debug>>(name: &str) -> T {
    name.parse().expect("a name")
}

fn spec() -> TaskSpec {
    let mut spec = TaskSpec::new("exec", br#"{"command":["id"]}"#.to_vec());
    spec.name = Some("nightly".to_owned());
    spec.labels.insert("zone".to_owned(), "a".to_owned());
    spec.run_timeout_ms = Some(1_000);
    spec.rules =
        Some(Box::new(Rules { delay_ms: Some(5), permanent_exit_codes: vec![2], ..Rules::default() }));
    spec
}

fn api() -> Vec<ApiRequest> {
    let (via, id, node) = (VIA, "0123abcd".to_owned(), name::<NodeId>("n2"));
    let filter = ListFilter { state: Some(TaskState::Failed), limit: Some(5), ..ListFilter::default() };
    vec![
        ApiRequest::Submit { via, tasks: vec![Submission { id: ATTEMPT.task, spec: spec() }] },
        ApiRequest::Show { via, id: id.clone() },
        ApiRequest::List { via, filter },
        ApiRequest::Why { via, id: id.clone() },
        ApiRequest::Cancel { via, id: id.clone() },
        ApiRequest::Retry { via, id: id.clone() },
        ApiRequest::RetryWithDependents { via, id: id.clone() },
        ApiRequest::Watch { via, tasks: vec![(ATTEMPT.task, 3)], patience_ms: 100 },
        ApiRequest::ScheduleOrder { via, order: ScheduleOrder::Pause(name("hourly")) },
        ApiRequest::Schedule { via, name: name("hourly") },
        ApiRequest::Schedules { via, after: Some(name("hourly")) },
        ApiRequest::Output { via, id, attempt: 1, offset: 9, bytes_max: 100 },
        ApiRequest::Status { via },
        ApiRequest::Handover { via, to: Some(node.clone()) },
        ApiRequest::SetPriority { via, node: node.clone(), priority: -1 },
        ApiRequest::Vips { via },
        ApiRequest::VipWhy { via, service: name("iscsi") },
        ApiRequest::VipOrder { via, order: VipOrder::Move { service: name("iscsi"), to: None } },
        ApiRequest::ConfigGet { via, revision: Some(2) },
        ApiRequest::ConfigHistory { via },
        ApiRequest::ConfigApply { via, text: "[[vips]]".to_owned(), expected: Some(2) },
        ApiRequest::ConfigChange { via, change: ConfigChange { dry_run: true, ..ConfigChange::default() } },
        ApiRequest::Operate { via, order: OperateOrder::Undrain { node: node.clone() } },
        ApiRequest::Operations { via },
        ApiRequest::FinishUpgrade { via, order: FinishUpgrade::default() },
        ApiRequest::AcceptRollback { via, request: AcceptRollback::default() },
        ApiRequest::CompareTasks { via, tasks: vec![Submission { id: ATTEMPT.task, spec: spec() }] },
        ApiRequest::ReleaseNode { via, node: node.clone() },
        ApiRequest::ForgetNode { via, node },
        ApiRequest::Incarnation { via },
        ApiRequest::Audit { via, filter: AuditFilter::default() },
    ]
}

fn runner() -> Vec<RunnerRpcRequest> {
    let token = FencingToken { cluster: ClusterId::from_u128(1), epoch: Epoch(4) };
    let (incarnation, grant) = (Incarnation::from_u128(2), Grant(9));
    let starts = vec![Start { attempt: ATTEMPT, spec: spec(), checkpoint: None, context: None }];
    vec![
        RunnerRpcRequest::Start { request: StartBatch { token, incarnation, grant, starts } },
        RunnerRpcRequest::Cancel { token, attempts: vec![ATTEMPT] },
        RunnerRpcRequest::Inventory { token },
        RunnerRpcRequest::Confirm { token, attempts: vec![ATTEMPT] },
        RunnerRpcRequest::Output { attempt: ATTEMPT, offset: 0, bytes_max: 100 },
    ]
}

fn leader() -> Vec<LeaderRpcRequest> {
    let (node, incarnation) = (name::<NodeId>("n2"), Incarnation::from_u128(2));
    let beat = Heartbeat {
        node: node.clone(),
        address: "10.0.0.2:10601".to_owned(),
        incarnation,
        ended_incarnations: vec![Incarnation::from_u128(1)],
        grant: Some(Grant(9)),
        capacity: Capacity { slots: 4, free: 3, kinds: vec!["exec".to_owned()], ..Capacity::default() },
        running: vec![ATTEMPT],
        deadline_in_ms: None,
        leave_ms: None,
        reports: Vec::new(),
        farewell: Some(vec![ATTEMPT]),
        workspaces: Vec::new(),
    };
    let outcome = Outcome {
        attempt: ATTEMPT,
        end: AttemptEnd::Exited { code: 0 },
        started_ms: Some(1),
        ended_ms: 2,
        output_bytes: 3,
        checkpoint: None,
        node_failed: false,
        leftovers: None,
        usage: None,
        result: None,
        tail: None,
        output_line: None,
    };
    vec![
        LeaderRpcRequest::Heartbeat { beat },
        LeaderRpcRequest::Outcomes { report: OutcomeReport { node, incarnation, outcomes: vec![outcome] } },
        LeaderRpcRequest::Prepare {},
    ]
}
