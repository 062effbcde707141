//! Tests every API call with every role and every transport.

use std::collections::BTreeSet;
use std::sync::mpsc;

use harness::namespace::Space;
use proto::api::{ListFilter, Submission, Via};
use proto::archive::TrendQuery;
use proto::audit::AuditFilter;
use proto::bulk::{BulkAction, BulkOrder};
use proto::config::ConfigChange;
use proto::failures::{GroupAction, group_id};
use proto::job::RunQuery;
use proto::level::FinishUpgrade;
use proto::operate::{Annotation, OperateOrder};
use proto::output::{OutputAccess, OutputRequest, StreamPosition, StreamRequest};
use proto::permit::{Action, Permit};
use proto::rollback::AcceptRollback;
use proto::schedule::ScheduleOrder;
use proto::task::TaskSpec;
use proto::value::{Part, Reference, UploadStep, ValueId};
use proto::vip::VipOrder;
use proto::worker::{ResultAccess, Session, SyncRequest, WaitRequest};
use proto::{ClusterId, Epoch, Incarnation, NodeId, TaskId};

use super::*;

/// The minimum role that may make a call about a task that root owns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Least {
    Reader,
    Submitter,
    Operator,
}

/// Returns one harmless call of each kind about root's task `task`, each with its minimum role.
pub(super) fn calls(via: Via, task: TaskId) -> Vec<(ApiRequest, Least)> {
    use Least::{Operator, Reader, Submitter};
    let id = task.to_string();
    let node: NodeId = "nobody-here".parse().unwrap();
    let spec = TaskSpec::new("noop", Vec::new());
    let count = BulkOrder {
        action: BulkAction::Cancel,
        filter: ListFilter::default(),
        expect: None,
        owner: None,
        as_of_ms: None,
    };
    let (order, scope) = GroupAction::Cancel.request(group_id("exec", 1), None);
    let value = ValueId { cluster: ClusterId::from_u128(1), epoch: Epoch(1), random: 1 };
    let reference = Box::new(Reference::new(value, 1, [0; 32], b""));
    vec![
        (
            ApiRequest::Submit {
                via,
                tasks: vec![Submission { id: TaskId::from_u128(rand::random()), spec }],
            },
            Submitter,
        ),
        (ApiRequest::CompareTasks { via, tasks: Vec::new() }, Submitter),
        (ApiRequest::Show { via, id: id.clone() }, Reader),
        (ApiRequest::List { via, filter: ListFilter::default() }, Reader),
        (ApiRequest::Search { via, filter: ListFilter::default(), conditions: Box::default() }, Reader),
        (ApiRequest::Why { via, id: id.clone() }, Reader),
        (ApiRequest::Cancel { via, id: id.clone() }, Operator),
        (ApiRequest::Retry { via, id: id.clone() }, Operator),
        (ApiRequest::RetryWithDependents { via, id: id.clone() }, Operator),
        (ApiRequest::RetryIgnoringDependencies { via, id: id.clone(), with_dependents: false }, Operator),
        (
            ApiRequest::Restricted {
                via,
                permit: Permit::default(),
                action: Box::new(Action::Retry("ffffffff".to_owned())),
            },
            Operator,
        ),
        (ApiRequest::Watch { via, tasks: vec![(task, 0)], patience_ms: 0 }, Reader),
        (
            ApiRequest::ScheduleOrder { via, order: ScheduleOrder::Pause("of-root".parse().unwrap()) },
            Operator,
        ),
        (ApiRequest::Schedule { via, name: "of-root".parse().unwrap() }, Reader),
        (
            ApiRequest::Backfill {
                via,
                name: "of-root".parse().unwrap(),
                request: proto::backfill::BackfillRequest::Cancel,
            },
            Operator,
        ),
        (
            ApiRequest::RepeatRun {
                via,
                name: "of-root".parse().unwrap(),
                request: Box::new(proto::backfill::Repetition { run: id.clone(), task, original: None }),
            },
            Operator,
        ),
        (ApiRequest::Schedules { via, after: None }, Reader),
        (ApiRequest::Jobs { via, name: None }, Reader),
        (ApiRequest::Run { via, id: id.clone(), query: RunQuery::default() }, Reader),
        (ApiRequest::CancelWithoutCleanup { via, id: id.clone() }, Operator),
        (ApiRequest::ResumeRun { via, id: id.clone(), options: proto::job::Resume::default() }, Operator),
        (ApiRequest::Signal { via, id: id.clone(), signal: proto::gate::Signal::default() }, Operator),
        (ApiRequest::SendMessage { via, id: id.clone(), message: Default::default() }, Operator),
        (
            ApiRequest::SendOrStart {
                via,
                task: Box::new(proto::task::TaskSpec::new("noop", Vec::new())),
                message: Default::default(),
            },
            Submitter,
        ),
        (
            ApiRequest::DeliverWebhook {
                via,
                request: Box::new(proto::webhook::DeliveryRequest {
                    id: task,
                    job: "none".parse().unwrap(),
                    digest: String::new(),
                    delivery: Default::default(),
                }),
            },
            Operator,
        ),
        (ApiRequest::Replay { via, id: id.clone() }, Operator),
        (ApiRequest::Wake { via, id: id.clone(), step: None }, Operator),
        (ApiRequest::RunNow { via, id: id.clone() }, Operator),
        (ApiRequest::CancelWaiting { via, id: id.clone() }, Operator),
        (ApiRequest::PreviewCancel { via, id: id.clone() }, Operator),
        (ApiRequest::Acknowledge { via, id: id.clone(), said: Annotation::default() }, Operator),
        (ApiRequest::NotifyTargets { via }, Operator),
        (ApiRequest::NotifyTest { via, target: "none".to_owned() }, Operator),
        (ApiRequest::Trends { via, query: TrendQuery::default() }, Reader),
        (ApiRequest::AdoptArchive { via, cluster: ClusterId::from_u128(1) }, Operator),
        (ApiRequest::UploadValue { via, step: Box::new(UploadStep::Abort(value)) }, Submitter),
        (ApiRequest::WriteValue { via, id: value, index: 0, part: Part::default() }, Submitter),
        (ApiRequest::ReadValue { via, reference, index: 0 }, Reader),
        (ApiRequest::MissingValues { via, after: None }, Operator),
        (ApiRequest::Output { via, id, attempt: 0, offset: 0, bytes_max: 100 }, Operator),
        (ApiRequest::Status { via }, Reader),
        (ApiRequest::Handover { via, to: Some(node.clone()) }, Operator),
        (ApiRequest::SetPriority { via, node: node.clone(), priority: 1 }, Operator),
        (ApiRequest::Vips { via }, Reader),
        (ApiRequest::VipWhy { via, service: "iscsi".parse().unwrap() }, Reader),
        (ApiRequest::VipOrder { via, order: VipOrder::Undrain { node: node.clone() } }, Operator),
        (ApiRequest::ConfigGet { via, revision: None }, Operator),
        (ApiRequest::ConfigHistory { via }, Reader),
        (ApiRequest::ConfigApply { via, text: "nonsense".to_owned(), expected: None }, Operator),
        (
            ApiRequest::ConfigChange {
                via,
                change: ConfigChange { dry_run: true, ..ConfigChange::default() },
            },
            Operator,
        ),
        (ApiRequest::Operate { via, order: OperateOrder::Undrain { node: node.clone() } }, Operator),
        (ApiRequest::Operations { via }, Reader),
        (ApiRequest::FinishUpgrade { via, order: FinishUpgrade::default() }, Operator),
        (ApiRequest::AcceptRollback { via, request: AcceptRollback::default() }, Operator),
        (ApiRequest::ReleaseNode { via, node: node.clone() }, Operator),
        (ApiRequest::SetMaintenance { via, node: node.clone(), request: None }, Operator),
        (ApiRequest::ExitMaintenance { via, node: node.clone(), request: Default::default() }, Operator),
        (ApiRequest::Maintenance { via, node: node.clone() }, Reader),
        (ApiRequest::Tokens { via }, Operator),
        (ApiRequest::RemoveOutbox { via, name: "db/shop".to_owned() }, Operator),
        (ApiRequest::ForgetNode { via, node }, Operator),
        (ApiRequest::Incarnation { via }, Reader),
        (ApiRequest::Audit { via, filter: AuditFilter::default() }, Operator),
        (ApiRequest::Changes { via, after: None, patience_ms: 0 }, Reader),
        (
            ApiRequest::WorkerSync {
                via,
                session: Session { id: Incarnation::from_u128(1), principal: None },
                request: SyncRequest { leaving: true, ..SyncRequest::default() },
            },
            Operator,
        ),
        (
            ApiRequest::WriteOutput {
                via,
                session: Session { id: Incarnation::from_u128(1), principal: None },
                request: OutputRequest::default(),
            },
            Operator,
        ),
        // The error for a task of another owner is in its page. The node overwrites the claimed access.
        (
            ApiRequest::ReadStreams {
                via,
                request: StreamRequest {
                    readers: vec![StreamPosition { id: task, after: None }],
                    wait_ms: 0,
                },
                access: OutputAccess::all(),
            },
            Operator,
        ),
        (ApiRequest::Workers { via }, Reader),
        (ApiRequest::PauseKind { via, kind: "exec".to_owned(), pause: None }, Operator),
        (ApiRequest::Failures { via, kind: None }, Reader),
        (ApiRequest::BulkGroup { via, order, scope }, Reader),
        (
            ApiRequest::Wait {
                via,
                request: WaitRequest { ids: vec![task], ..WaitRequest::default() },
                access: ResultAccess::All,
            },
            Reader,
        ),
        // For callers other than operators, these calls cover only their own tasks.
        (ApiRequest::BulkIgnoringDependencies { via, order: count.clone() }, Reader),
        (
            ApiRequest::BulkSearch {
                via,
                order: count.clone(),
                conditions: Box::default(),
                ignore_dependencies: false,
            },
            Reader,
        ),
        (ApiRequest::Bulk { via, order: count }, Reader),
    ]
}

#[tokio::test]
async fn every_call_by_every_role_through_every_way_in() {
    // The node's machine has two addresses, and another machine is connected to it.
    let Some(here) = Space::create("link set lo up\n") else { return };
    let Some(there) = Space::create("link set lo up\n") else { return };
    here.ip(&format!(
        "link add v0 type veth peer name v1 netns {}\naddr add 10.77.0.1/24 dev v0\nlink set v0 up\n",
        there.name
    ));
    there.ip("addr add 10.77.0.2/24 dev v1\nlink set v1 up\n");
    let dir = tempfile::tempdir().unwrap();
    let taskd = Program::copied_to(dir.path());
    let socket = dir.path().join("socket").display().to_string();
    let mut node = guarded(dir.path(), "0.0.0.0:10601", |config| {
        config.set("node.socket", &format!("{socket:?}"));
        config.set("node.advertise", "\"10.77.0.1:10601\"");
        config.set("node.insecure", "true");
    });
    let task = here.enter(async || {
        node.spawn();
        let at = |args: &[&str]| taskd.run(ROOT, "127.0.0.1:10601", args);
        until("the node leads", SOON, async || (at(&["cluster", "status"]).code == 0).then_some(())).await;
        assert_eq!(at(&["schedule", "add", "of-root", "--cron", "@yearly", "--", "true"]).code, 0);
        at(&["task", "submit", "--wait", "--", "true"]);
        at(&["task", "list", "-o", "json"]).json()["tasks"][0]["id"]
            .as_str()
            .unwrap()
            .parse::<TaskId>()
            .unwrap()
    });

    let known: BTreeSet<_> =
        calls(Via::Client, task).iter().map(|(call, _)| call.name().to_owned()).collect();
    let all: BTreeSet<_> = include_str!("../../../../proto/src/api.rs")
        .lines()
        .filter_map(|line| line.trim().strip_prefix("async fn ")?.split('(').next())
        .map(|name| format!("Api.{name}"))
        .collect();
    assert_eq!(known, all, "a call is not tried here");

    let needs = |least: Option<Least>| -> BTreeSet<String> {
        let calls = calls(Via::Client, task).into_iter();
        calls
            .filter(|(_, need)| least.is_none_or(|role| *need > role))
            .map(|(call, _)| call.name().to_owned())
            .collect()
    };
    let clients = || calls(Via::Client, task).into_iter().map(|(call, _)| call).collect::<Vec<_>>();
    let forwarded = || calls(Via::Peer, task).into_iter().map(|(call, _)| call).collect::<Vec<_>>();
    let roles = [
        (BIN, None),
        (NOBODY, Some(Least::Reader)),
        (DAEMON, Some(Least::Submitter)),
        (SYS, Some(Least::Submitter)),
        (ROOT, Some(Least::Operator)),
    ];
    let socket = format!("unix:{socket}");
    for address in ["127.0.0.1:10601", "10.77.0.1:10601", &socket] {
        for (user, role) in roles {
            let said = here.on(|| refused(user, address, clients())).unwrap();
            assert_eq!(said, needs(role), "user {user} at {address}");
            // Only nodes may forward calls, and this node runs as root.
            let said = here.on(|| refused(user, address, forwarded())).unwrap();
            assert_eq!(
                said,
                if user == ROOT { BTreeSet::new() } else { all.clone() },
                "user {user} as a node"
            );
        }
    }
    // The Unix socket identifies users in any network namespace.
    assert_eq!(there.on(|| refused(NOBODY, &socket, clients())).unwrap(), needs(Some(Least::Reader)));
    // Users of another machine are not identified, including root.
    for user in [ROOT, NOBODY] {
        assert_eq!(
            there.on(|| refused(user, "10.77.0.1:10601", clients())).unwrap(),
            all,
            "user {user} from afar"
        );
    }
    here.on(|| drop(node)).unwrap();
}

#[tokio::test]
async fn no_user_locks_the_others_out_of_the_socket() {
    if !crate::support::root_or_skip() {
        return;
    }
    let address = free_addresses(1).remove(0);
    let dir = tempfile::tempdir().unwrap();
    let taskd = Program::copied_to(dir.path());
    let path = dir.path().join("socket");
    let mut node = guarded(dir.path(), &address, |config| {
        config.set("node.socket", &format!("{path:?}"));
        config.set("node.connections_max", "16");
    });
    node.spawn();
    healthy(&node).await;
    let socket = format!("unix:{}", path.display());

    let (is_full, full) = mpsc::channel();
    let (enough, until_enough) = mpsc::channel::<()>();
    let flood = thread::spawn({
        let socket = socket.clone();
        move || {
            become_user(NOBODY);
            // This exceeds the node's total limit on concurrent handshakes.
            let silent: Vec<_> =
                (0..1_500).map(|_| std::os::unix::net::UnixStream::connect(&path).unwrap()).collect();
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let network: SharedNetwork = Arc::new(AndSockets);
            let mut open = Vec::new();
            let refused = runtime.block_on(async {
                loop {
                    match connect::<Raw>(&network, &socket, &Identity::client(), SOON).await {
                        Ok(connection) => open.push(connection),
                        Err(error) => break error.to_string(),
                    }
                }
            });
            is_full.send((open.len(), refused)).unwrap();
            // Returns when the sender is dropped.
            let _ = until_enough.recv();
            drop(silent);
        }
    });
    let (open, refused) = full.recv_timeout(SOON).unwrap();
    let limit = "too many connections (maximum 4 for user 65534)";
    assert!(open == 4 && refused.contains(limit), "{open}: {refused}");
    for user in [ROOT, SYS] {
        let ran = taskd.run(user, &socket, &["task", "list"]);
        assert_eq!(ran.code, 0, "{ran:?}");
    }
    let ran = taskd.run(NOBODY, &socket, &["task", "submit", "--submit-timeout", "500ms", "--", "true"]);
    assert!(ran.code == 5 && ran.stderr.contains(limit), "{ran:?}");
    drop(enough);
    flood.join().unwrap();
    assert_eq!(taskd.run(NOBODY, &socket, &["task", "list"]).code, 0);
    node.stop().await;
}
