//! Every request that can cause execution, under every role and grant.
//!
//! The user `daemon` creates tasks and schedules as an operator, and is then demoted. It sends its requests to a follower. The cluster
//! is paused, so a request has caused execution if it leaves a task unfinished or a schedule active.

use futures::future::join_all;
use nix::sys::signal::Signal;
use proto::TaskId;
use proto::api::Via;
use proto::failures::GroupId;
use serde_json::{Value, json};

use super::*;
use crate::released::release::Release;
use crate::support::Cluster;

/// The leader queues at most this many bulk requests.
const CONCURRENCY: usize = 16;

const ROLES: [&str; 4] = ["operator", "submitter", "reader", "none"];
const GRANTS: [&str; 4] = ["none", "work", "submit", "run"];

/// The requests that start a particular task, each with the name of its call.
const REQUESTS: [(&str, Request); 14] = [
    ("submit", Request::Submit),
    ("retry", Request::Retry),
    ("retry_with_dependents", Request::Retry),
    ("retry_with_dependents", Request::RetryDependency),
    ("retry_ignoring_dependencies", Request::Retry),
    ("retry_ignoring_dependencies", Request::RetryDependency),
    ("bulk", Request::Bulk),
    ("bulk_ignoring_dependencies", Request::Bulk),
    ("bulk_search", Request::Bulk),
    ("bulk_group", Request::Group),
    ("schedule_order", Request::AddSchedule),
    ("schedule_order", Request::Resume),
    ("schedule_order", Request::Trigger),
    ("backfill", Request::Backfill),
];

/// The calls that can start tasks, scripts or deliveries of any owner, and that no grant permits.
const FOR_OPERATORS: &str = "restricted config_apply config_change operate pause_kind release_node accept_rollback vip_order notify_test \
    resume_run cancel_without_cleanup wake";

/// The calls that start nothing. A cancellation only releases dependents and cleanups that were authorized when they were submitted,
/// and a signal or a message only the steps of a run; `jobs::gates` tests its permissions. `run_now` only
/// shortens the wait of a task that would start anyway; `jobs::access` tests its permissions.
const START_NOTHING: &str = "show list why cancel watch schedule schedules output status handover set_priority vips vip_why \
    config_get config_history operations finish_upgrade forget_node incarnation audit changes compare_tasks workers wait jobs \
    run signal send_message acknowledge notify_targets trends failures adopt_archive set_maintenance maintenance tokens \
    remove_outbox cancel_waiting preview_cancel run_now search exit_maintenance replay upload_value write_value \
    read_value missing_values write_output read_streams";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Request {
    Submit,
    Retry,
    /// Retries a worker task, on which the task under test depends.
    RetryDependency,
    Bulk,
    /// Retries in bulk after the task has moved to the archive.
    Archived,
    Group,
    AddSchedule,
    Resume,
    Trigger,
    Backfill,
}

/// Returns each kind of task, and whether a caller with this role and grant can submit it.
fn tasks(role: &str, grant: &str) -> [(Value, bool); 10] {
    let is_operator = role == "operator";
    let is_submitter = is_operator || role == "submitter";
    let command = |user: &str, padding: usize, rules: Value| {
        let payload = json!({ "argv": ["true", "x".repeat(padding)], "user": user }).to_string();
        json!({ "kind": "exec", "payload": payload, "rules": rules })
    };
    let job = |priority: i32| json!({ "kind": "job", "payload": "{}", "priority": priority, "rules": { "job": "backup" } });
    [
        (worker_task(), is_submitter || grant == "submit"),
        (json!({ "kind": "mail.send", "rules": { "worker": true } }), is_submitter),
        (json!({ "kind": "shop.charge", "rules": { "worker": true, "on_failure": "true" } }), is_submitter),
        (
            json!({ "kind": "shop.charge", "rules": { "worker": true, "on_failure_kind": "mail.send" } }),
            is_submitter,
        ),
        (command("games", 0, json!({})), is_submitter),
        (command("root", 0, json!({})), is_operator),
        // The leader stores this payload outside the task's record.
        (command("root", 8_000, json!({})), is_operator),
        (command("root", 0, json!({ "fan_out": { "all_nodes": true } })), is_operator),
        (job(0), is_operator || grant == "run"),
        (job(1), is_operator || is_submitter && grant == "run"),
    ]
}

fn worker_task() -> Value {
    json!({ "kind": "shop.charge", "rules": { "worker": true } })
}

fn rules(role: &str, grant: &str) -> String {
    let roles = match role {
        "operator" => "operator = ['user:root', 'user:daemon']".to_owned(),
        "none" => "operator = 'user:root'".to_owned(),
        _ => format!("operator = 'user:root'\n{role} = 'user:daemon'"),
    };
    match grant {
        "none" => roles,
        "run" => format!("{roles}\nuser.daemon.run = 'backup'"),
        _ => format!("{roles}\nuser.daemon.{grant} = 'shop.*'"),
    }
}

/// One request for one task.
#[derive(Debug)]
struct Case {
    call: &'static str,
    request: Request,
    spec: Value,
    id: TaskId,
    dependency: TaskId,
    starts: bool,
}

impl Case {
    /// Returns `None` if the request does not support the task.
    fn new(
        (call, request): (&'static str, Request),
        (mut spec, can_submit): (Value, bool),
        role: &str,
    ) -> Option<Self> {
        let [id, dependency] = [(); 2].map(|()| TaskId::from_u128(rand::random()));
        spec["name"] = json!(id);
        // A `run` grant alone permits neither dependencies nor schedules, and bulk requests need a role.
        let has_only_run_grant = spec["kind"] == "job" && ["reader", "none"].contains(&role);
        let is_supported = match request {
            Request::Submit | Request::Retry => true,
            Request::Archived if spec["rules"]["worker"] != true => return None,
            Request::Bulk | Request::Archived => !(has_only_run_grant && role == "none"),
            // A task without attempts can fail only by its queue timeout, and a run does not wait in the queue.
            Request::Group if spec["kind"] == "job" || spec["rules"]["fan_out"].is_object() => return None,
            Request::Group => {
                spec["rules"]["queue_timeout_ms"] = 1.into();
                true
            }
            Request::RetryDependency => {
                spec["rules"]["after"] = json!([{ "task": dependency }]);
                !has_only_run_grant
            }
            _ if spec.to_string().len() > proto::schedule::ScheduleSpec::PAYLOAD_BYTES_MAX => return None,
            Request::AddSchedule | Request::Resume | Request::Trigger | Request::Backfill => {
                !has_only_run_grant
            }
        };
        Some(Self { call, request, spec, id, dependency, starts: can_submit && is_supported })
    }

    fn submission(&self) -> Value {
        json!({ "tasks": [{ "id": self.id, "spec": self.spec }] })
    }

    fn schedule(&self) -> Value {
        let spec = json!({ "cron": "@yearly", "task": self.spec });
        json!({ "order": { "add": { "name": self.id, "id": self.id, "spec": spec, "replace": false } } })
    }

    async fn prepare(&self, owner: &Raw) {
        let calls = match self.request {
            Request::Submit | Request::AddSchedule => return,
            Request::Retry | Request::Bulk | Request::Archived => {
                vec![("submit", self.submission()), ("cancel", json!({ "id": self.id }))]
            }
            Request::Group => vec![("submit", self.submission())],
            Request::RetryDependency => vec![
                ("submit", json!({ "tasks": [{ "id": self.dependency, "spec": worker_task() }] })),
                ("cancel", json!({ "id": self.dependency })),
                ("submit", self.submission()),
            ],
            Request::Resume | Request::Trigger | Request::Backfill => {
                vec![
                    ("schedule_order", self.schedule()),
                    ("schedule_order", json!({ "order": { "pause": self.id } })),
                ]
            }
        };
        for (call, arguments) in calls {
            let response = owner.send(call, arguments).await;
            assert!(
                response["Err"].is_null() && response["Ok"][0]["refused"].is_null(),
                "{self:?}: {response}"
            );
        }
        until("the task has finished", SOON, async || (!self.has_started(owner).await).then_some(())).await;
    }

    async fn check(&self, caller: &Raw, root: &Raw, rights: &str) {
        let filter =
            json!({ "kind": self.spec["kind"], "name": self.id, "states": ["cancelled", "timed_out"] });
        let mut order = json!({ "action": "retry", "filter": filter, "expect": 1 });
        let arguments = match self.request {
            Request::Submit => self.submission(),
            Request::Retry => json!({ "id": self.id, "with_dependents": false }),
            Request::RetryDependency => json!({ "id": self.dependency, "with_dependents": true }),
            Request::Bulk => {
                json!({ "order": order, "conditions": { "text": self.id }, "ignore_dependencies": false })
            }
            Request::Group => json!({ "order": order, "scope": { "id": self.group(root, &filter).await } }),
            Request::Archived => {
                until("the task is archived", SOON, async || {
                    root.send("show", json!({ "id": self.id })).await["Ok"].get("archived").map(drop)
                })
                .await;
                order["filter"]["history"] = true.into();
                let first = root.send("bulk", json!({ "order": order })).await;
                order["filter"]["after"] = first["Ok"]["next"].clone();
                order["as_of_ms"] = first["Ok"]["as_of_ms"].clone();
                json!({ "order": order })
            }
            Request::AddSchedule => self.schedule(),
            Request::Resume => json!({ "order": { "resume": self.id } }),
            Request::Trigger => json!({ "order": { "trigger": { "name": self.id, "task": self.id } } }),
            Request::Backfill => {
                let range = json!({ "id": self.id, "from": "2020-01-01", "to": "2020-01-01", "parallel": 1, "dry_run": false });
                json!({ "name": self.id, "request": { "start": range } })
            }
        };
        let response = caller.send(self.call, arguments).await.to_string();
        let is_reported =
            ["permission denied", "belongs to another owner"].iter().any(|text| response.contains(text));
        assert_eq!(
            (self.has_started(root).await, is_reported),
            (self.starts, !self.starts),
            "{rights}: {response}: {self:?}"
        );
    }

    /// Returns the failure group of the task that `filter` selects. Commands have several groups.
    async fn group(&self, operator: &Raw, filter: &Value) -> GroupId {
        let groups = operator.send("failures", json!({ "kind": self.spec["kind"] })).await;
        for group in groups["Ok"]["groups"].as_array().unwrap() {
            let id: GroupId = group["id"].as_str().unwrap().parse().unwrap();
            let search = json!({ "filter": filter, "conditions": { "failure_group": id } });
            if operator.send("search", search).await["Ok"]["tasks"][0].is_object() {
                return id;
            }
        }
        panic!("no group in {groups} has {self:?}");
    }

    async fn has_started(&self, operator: &Raw) -> bool {
        if matches!(self.request, Request::AddSchedule | Request::Resume) {
            return operator.send("schedule", json!({ "name": self.id })).await["Ok"]["paused"] == false;
        }
        if self.request == Request::Backfill {
            return operator.send("schedule", json!({ "name": self.id })).await["Ok"]["backfill"].is_object();
        }
        let task = operator.send("show", json!({ "id": self.id })).await;
        // A retry records the previous final state as a step.
        task["Ok"].is_object() && task["Ok"]["finished_ms"].is_null()
            || task["Ok"]["steps"].to_string().contains("timed_out")
    }
}

/// A network whose connections belong to one user.
#[derive(Debug)]
struct AsUser(u32);

impl Network for AsUser {
    fn bind(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Acceptor>>> {
        Tcp.bind(address)
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>> {
        let open = || {
            become_user(self.0);
            std::net::TcpStream::connect(address).unwrap()
        };
        let stream = thread::scope(|scope| scope.spawn(open).join().unwrap());
        Box::pin(async move {
            stream.set_nonblocking(true)?;
            stream.set_nodelay(true)?;
            Ok(Box::new(tokio::net::TcpStream::from_std(stream)?) as Box<dyn Duplex>)
        })
    }
}

impl Raw {
    async fn open(user: u32, address: &str, drivers: &mut JoinSet<()>) -> Self {
        let network: SharedNetwork = Arc::new(AsUser(user));
        let connection = connect::<Self>(&network, address, &Identity::client(), SOON).await.unwrap();
        drivers.spawn(connection.dispatch);
        connection.client
    }

    /// Makes a call, and returns its result as JSON.
    async fn send(&self, call: &str, mut arguments: Value) -> Value {
        let variant: String = call.split('_').map(|word| word[..1].to_uppercase() + &word[1..]).collect();
        arguments["via"] = "client".into();
        let request = serde_json::from_value(json!({ &variant: arguments })).unwrap();
        let mut context = tarpc::context::current();
        context.deadline = Instant::now() + SOON;
        json!(self.0.call(context, request).await.unwrap())[variant].take()
    }
}

/// Selects the cases of the table that a test runs.
#[derive(Debug)]
enum Coverage {
    All,
    /// A case runs if it is the first with its outcome for a pair of request, rights and kind of task. Each
    /// request is thus allowed and denied, wherever the table has both, under all rights and for each task.
    Pairs(BTreeSet<String>),
}

impl Coverage {
    fn sample() -> Self {
        Self::Pairs(BTreeSet::new())
    }

    fn selects(&mut self, case: &Case, rights: &str, task: usize) -> bool {
        let Self::Pairs(covered) = self else { return true };
        let request = format!("{} {:?}", case.call, case.request);
        let before = covered.len();
        let pairs = [format!("{request} {rights}"), format!("{request} {task}"), format!("{rights} {task}")];
        covered.extend(pairs.map(|pair| format!("{pair} {}", case.starts)));
        covered.len() > before
    }
}

/// Checks `requests` under every role and grant. The leader runs the binary `leader`.
async fn check_table(leader: &Path, requests: &[(&'static str, Request)], mut coverage: Coverage) {
    let dir = tempfile::tempdir().unwrap();
    let (access, jobs) = (dir.path().join("access.toml"), dir.path().join("jobs.toml"));
    std::fs::write(&access, rules("operator", "none")).unwrap();
    std::fs::write(&jobs, "job.backup.step.copy.command = ['true']").unwrap();
    let mut cluster = Cluster::prepare(2, |config| {
        config.set_quoted("access.file", &access);
        config.set_quoted("exec.user", "games");
        config.set_quoted("coordination.session_timeout", "10s");
        config.set("exec.users", "['root']");
        if requests.iter().any(|(_, request)| *request == Request::Archived) {
            crate::archive::fallback::archive_and_purge(config, &dir.path().join("archive"));
            config.set_quoted("tasks.retention_age", "1s");
        }
    })
    .await;
    cluster.nodes[0].program = leader.to_owned();
    for members in 1..=2 {
        cluster.nodes[members - 1].spawn();
        cluster.healthy(members).await;
    }
    for command in [&["config", "apply", jobs.to_str().unwrap()][..], &["cluster", "pause"]] {
        let ran = cluster.cli(command).await;
        assert_eq!(ran.code, 0, "{ran:?}");
    }
    let (follower, mut drivers) = (&cluster.nodes[1], JoinSet::new());
    let root = Raw::open(ROOT, &cluster.nodes[0].address, &mut drivers).await;
    let caller = Raw::open(DAEMON, &follower.address, &mut drivers).await;
    until("the job exists", SOON, async || root.send("jobs", json!({})).await["Ok"]["jobs"].get(0).map(drop))
        .await;

    let mut table = Vec::new();
    for (role, grant) in ROLES.into_iter().flat_map(|role| GRANTS.map(|grant| (role, grant))) {
        let rights = format!("role {role}, grant {grant}");
        let mut cases = Vec::new();
        for request in requests {
            for (number, task) in tasks(role, grant).into_iter().enumerate() {
                let Some(case) = Case::new(*request, task, role) else { continue };
                // Release 0.3.0 has no failure callbacks.
                let is_known = leader == Path::new(TASKD) || case.spec["rules"]["on_failure_kind"].is_null();
                if is_known && coverage.selects(&case, &rights, number) {
                    cases.push(case);
                }
            }
        }
        for cases in cases.chunks(CONCURRENCY) {
            join_all(cases.iter().map(|case| case.prepare(&caller))).await;
        }
        table.push((role, grant, rights, cases));
    }
    for (reloads, (role, grant, rights, cases)) in (1..).zip(table) {
        // The leader keeps the original rules: those of the receiving node decide.
        std::fs::write(&access, rules(role, grant)).unwrap();
        follower.signal(Signal::SIGHUP);
        follower.logged("SIGHUP: ", reloads, SOON).await;
        for cases in cases.chunks(CONCURRENCY) {
            join_all(cases.iter().map(|case| case.check(&caller, &root, &rights))).await;
        }
        check_other_calls(&caller, &follower.address, role, grant).await;
    }
}

/// Checks the calls that do not name the tasks that they start.
async fn check_other_calls(caller: &Raw, address: &str, role: &str, grant: &str) {
    let request = proto::worker::SyncRequest {
        kinds: vec!["shop.idle".to_owned()],
        leaving: true,
        ..Default::default()
    };
    let session = json!({ "id": TaskId::from_u128(1) });
    let synced = caller.send("worker_sync", json!({ "session": session, "request": request })).await;
    assert_eq!(
        synced["Err"]["code"] != "forbidden",
        role == "operator" || grant == "work",
        "{role}, {grant}: {synced}"
    );

    for (task, can_submit) in tasks(role, grant) {
        let message = proto::workflow::Message::default();
        let sent = caller.send("send_or_start", json!({ "task": task, "message": message })).await;
        assert_eq!(sent["Err"]["code"] != "forbidden", can_submit, "{role}, {grant}: {sent}");
    }

    let names: BTreeSet<_> = FOR_OPERATORS.split(' ').map(|call| format!("Api.{call}")).collect();
    let calls = super::calls::calls(Via::Client, TaskId::from_u128(1)).into_iter().map(|(call, _)| call);
    let denied = refused(DAEMON, address, calls.filter(|call| names.contains(call.name())).collect());
    assert_eq!(denied, if role == "operator" { BTreeSet::new() } else { names }, "{role}, {grant}");
}

#[tokio::test]
async fn current_rights_decide_every_request_that_causes_execution() {
    if !crate::support::root_or_skip() {
        return;
    }
    let listed = [FOR_OPERATORS, START_NOTHING, "worker_sync send_or_start"]
        .into_iter()
        .flat_map(str::split_whitespace);
    let listed: BTreeSet<_> = listed.chain(REQUESTS.map(|(call, _)| call)).collect();
    for line in include_str!("../../../../proto/src/api.rs").lines() {
        if let Some((call, _)) = line.trim().strip_prefix("async fn ").and_then(|rest| rest.split_once('(')) {
            assert!(listed.contains(call), "add {call} to REQUESTS, FOR_OPERATORS or START_NOTHING");
        }
    }
    check_table(Path::new(TASKD), &REQUESTS, Coverage::sample()).await;
    check_table(Path::new(TASKD), &[("bulk", Request::Archived)], Coverage::sample()).await;
}

#[tokio::test]
#[ignore = "long: runs the whole table"]
async fn current_rights_decide_in_every_combination() {
    if !crate::support::root_or_skip() {
        return;
    }
    check_table(Path::new(TASKD), &REQUESTS, Coverage::All).await;
    check_table(Path::new(TASKD), &[("bulk", Request::Archived)], Coverage::All).await;
}

#[tokio::test]
#[ignore = "long: repeats the table with the binary of release 0.3.0"]
async fn current_rights_decide_under_a_leader_of_release_3() {
    if !crate::support::root_or_skip() {
        return;
    }
    let release = Release::all().into_iter().find(|release| release.name() == "3").unwrap();
    let known: Vec<_> = REQUESTS
        .into_iter()
        .filter(|(_, request)| ![Request::Group, Request::Backfill].contains(request))
        .filter(|(call, _)| *call != "bulk_search")
        .collect();
    check_table(&release.program(), &known, Coverage::All).await;
}

#[tokio::test]
async fn doctor_lists_the_schedules_that_their_owner_could_no_longer_create() {
    if !crate::support::root_or_skip() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (address, access) = (free_addresses(1).remove(0), dir.path().join("access.toml"));
    let taskd = Program::copied_to(dir.path());
    let mut node = guarded(dir.path(), &address, |config| config.set("exec.users", "['root']"));
    std::fs::write(&access, rules("operator", "none")).unwrap();
    node.spawn();
    healthy(&node).await;
    for (name, user) in [("as-games", "games"), ("as-root", "root")] {
        let added = taskd.run(
            DAEMON,
            &address,
            &["schedule", "add", name, "--cron", "@yearly", "--user", user, "--", "true"],
        );
        assert_eq!(added.code, 0, "{added:?}");
    }
    for (role, expected) in [
        ("operator", "all owners could still create their schedules"),
        ("submitter", "user:daemon cannot run commands as root, but owns these schedules: as-root"),
        ("reader", "user:daemon cannot add schedules, but owns these schedules: as-games, as-root"),
    ] {
        std::fs::write(&access, rules(role, "none")).unwrap();
        let config = node.config_path().to_str().unwrap();
        let report = taskd.run(ROOT, &address, &["doctor", "--config", config, "-o", "json"]);
        assert!(report.stdout.contains(expected), "{report:?}");
    }
    node.stop().await;
}
