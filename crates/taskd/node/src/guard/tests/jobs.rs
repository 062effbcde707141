//! Permissions for jobs, in front of a server that has a fixed set of runs, steps and other tasks.

use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind, TaskPage};
use serde_json::Value;

use super::*;

/// Each caller is a certificate. `delegate` and `app` have no role.
const RULES: &str = "
operator = 'cert:ops'
submitter = ['cert:submitter', 'cert:trusted']
reader = 'cert:reader'
cert.delegate.run = ['backup', 'db-*']
cert.trusted.run = 'backup'
cert.app.submit = '*'
";

fn id(number: u128) -> TaskId {
    TaskId::from_u128(number)
}

fn run_of(job: &str) -> Value {
    json!({ "kind": "job", "payload": br#"{"volume":"s3cret"}"#, "rules": { "job": job } })
}

/// Returns the tasks of the server. Their IDs count from 1.
fn tasks() -> Vec<TaskView> {
    let step = json!({
        "kind": "exec", "payload": br#"{"argv":["c0nfig"]}"#, "labels": { "zone": "c0nfig" },
        "rules": { "step": { "run": id(1), "job": "backup", "step": "copy" }, "on_failure": "c0nfig" },
    });
    let specs = [
        ("delegate", run_of("backup")),
        ("delegate", step),
        ("delegate", run_of("revoked")),
        ("delegate", json!({ "kind": "noop" })),
        ("ops", run_of("backup")),
    ];
    let view = |((owner, mut spec), number): ((&str, Value), u128)| {
        spec["owner"] = format!("cert:{owner}").into();
        let view = json!({
            "id": id(number), "revision": 1, "spec": spec, "state": "cancelled", "submitted_ms": 1,
            "attempt_count": 0, "attempts": [], "note": "s3cret", "output_line": "s3cret 0utput", "result": "s3cret",
        });
        serde_json::from_value(view).unwrap()
    };
    specs.into_iter().zip(1..).map(view).collect()
}

fn respond(request: ApiRequest) -> ApiResponse {
    let find = |id: &str| {
        let found = tasks().into_iter().find(|task| task.id.to_string() == id);
        found.ok_or_else(|| ApiError::new(ApiErrorKind::NotFound, "no such task"))
    };
    match request {
        ApiRequest::Show { id, .. } => ApiResponse::Show(find(&id)),
        ApiRequest::List { filter, .. } => {
            let mut tasks = tasks();
            tasks.retain(|task| filter.kind.as_ref().is_none_or(|kind| *kind == task.spec.kind));
            ApiResponse::List(Ok(TaskPage {
                tasks,
                total: Some(5),
                next: None,
                warnings: Vec::new(),
                incomplete: false,
            }))
        }
        ApiRequest::Schedule { .. } => {
            ApiResponse::Schedule(Err(ApiError::new(ApiErrorKind::NotFound, "none")))
        }
        ApiRequest::Why { id, .. } => ApiResponse::Why(find(&id).map(|task| {
            let why =
                json!({ "id": task.id, "state": "running", "reason": "copy: waiting for a lock on n2" });
            serde_json::from_value(why).unwrap()
        })),
        ApiRequest::Run { id, .. } => {
            let task = json!({
                "id": self::id(2), "index": 0, "state": "failed", "attempt_count": 1, "submitted_ms": 1,
                "item": "s3cret", "result": "s3cret", "reason": "exit 1: s3cret", "output_line": "s3cret 0utput",
            });
            let outline =
                json!({ "name": "copy", "kind": "exec", "after": [], "for_each": true, "all_nodes": false });
            let step = json!({
                "step": outline, "state": "failed", "total": 1, "running": 0, "succeeded": 0, "failed": 1, "tasks": [task],
            });
            let run =
                |task| json!({ "task": task, "params": { "volume": "s3cret" }, "round": 0, "steps": [step] });
            ApiResponse::Run(find(&id).map(|task| serde_json::from_value(run(task)).unwrap()))
        }
        ApiRequest::Restricted { via, action, .. } => {
            ApiResponse::Restricted(Ok(Box::new(respond(proto::permit::request(via, *action)))))
        }
        // Any other response shows that the guard has passed the request on.
        _ => ApiResponse::SetPriority(Ok(())),
    }
}

impl Scene {
    async fn with_jobs() -> Self {
        Self::new(Mode::File("rules".into(), Box::new(Rules::parse(RULES).unwrap()))).await
    }

    /// Makes the call `name` as the holder of the certificate `who`.
    async fn call(&self, who: &str, name: &str, mut arguments: Value) -> ApiResponse {
        arguments["via"] = "client".into();
        let request = serde_json::from_value(json!({ name: arguments })).unwrap();
        let caller = Caller::Certificate(vec![who.to_owned()]);
        let named = audit::Caller { who: caller.to_string(), from: "unix".to_owned() };
        let inner = tarpc::server::serve(|_, request| async move { Ok(respond(request)) });
        let guard = Guard::new(inner, self.gate.clone(), self.audit.audit(), (caller, named), false);
        guard.serve(tarpc::context::current(), request).await.unwrap()
    }

    /// Checks that each call is permitted if its text is empty, and otherwise fails with a message that contains the text.
    async fn check(&self, rows: Vec<(&str, &str, Value, &str)>) {
        for (who, name, arguments, expected) in rows {
            let response = self.call(who, name, arguments.clone()).await;
            let error = proto::api::failure(&response);
            let is_expected = match error {
                Some(error) => !expected.is_empty() && error.message.contains(expected),
                None => expected.is_empty(),
            };
            assert!(is_expected, "{who}: {name} {arguments}: {error:?}, expected {expected:?}");
        }
    }
}

#[tokio::test]
async fn a_line_of_output_requires_the_right_to_read_output() {
    let rules = format!("{RULES}cert.viewer.view = 'backup'\ncert.approver.approve = 'backup'\n");
    let scene = Scene::new(Mode::File("rules".into(), Box::new(Rules::parse(&rules).unwrap()))).await;
    for (who, lines) in [("ops", 2), ("delegate", 2), ("viewer", 2), ("approver", 0), ("reader", 0)] {
        let arguments = json!({ "id": id(1).to_string(), "query": proto::job::RunQuery::default() });
        let ApiResponse::Run(Ok(run)) = scene.call(who, "Run", arguments).await else { panic!("{who}") };
        assert_eq!(json!(run).to_string().matches("0utput").count(), lines, "{who}");
    }
}

#[tokio::test]
async fn only_operators_and_holders_of_a_grant_start_a_job() {
    let submit = |spec: Value| json!({ "tasks": [{ "id": id(99), "spec": spec }] });
    let with = |pointer: &[&str], value: Value| {
        let mut spec = run_of("backup");
        *pointer.iter().fold(&mut spec, |parent, name| &mut parent[*name]) = value;
        submit(spec)
    };
    let schedule = |job: &str| {
        let spec = json!({ "cron": "@daily", "zone": "UTC", "task": run_of(job) });
        let spec = serde_json::from_value(spec).unwrap();
        let (name, id) = ("nightly".parse().unwrap(), proto::ScheduleId::from_u128(1));
        json!({ "order": proto::schedule::ScheduleOrder::Add { name, id, spec, replace: true } })
    };
    let after = || json!([{ "task": id(5) }]);
    let everywhere =
        || submit(json!({ "kind": "noop", "rules": { "worker": true, "fan_out": { "all_nodes": true } } }));
    let (denied, options) = ("cannot run job", "can set only");
    let rows = vec![
        ("ops", "Submit", submit(run_of("any")), ""),
        ("delegate", "Submit", submit(run_of("db-dump")), ""),
        ("delegate", "Submit", with(&["name"], "mine".into()), ""),
        ("delegate", "Submit", with(&["idempotency_key"], "once".into()), ""),
        ("delegate", "Submit", submit(run_of("backup-2")), denied),
        ("delegate", "Submit", with(&["kind"], "exec".into()), options),
        ("delegate", "Submit", with(&["priority"], 100.into()), options),
        ("delegate", "Submit", with(&["run_timeout_ms"], 1.into()), options),
        ("delegate", "Submit", with(&["rules", "on_failure"], "id".into()), options),
        ("delegate", "Submit", with(&["rules", "on_failure"], "".into()), options),
        ("delegate", "Submit", with(&["rules", "after"], after()), options),
        ("delegate", "Submit", with(&["rules", "limits"], json!([{ "key": "db", "max": 1 }])), options),
        (
            "delegate",
            "Submit",
            submit(json!({ "kind": "noop", "rules": { "after": after() } })),
            "only start jobs",
        ),
        ("delegate", "ScheduleOrder", schedule("backup"), "has no role"),
        ("reader", "Submit", submit(run_of("backup")), "read-only"),
        ("app", "Submit", with(&["rules", "worker"], true.into()), denied),
        ("app", "Submit", everywhere(), "all nodes"),
        ("app", "ScheduleOrder", schedule("backup"), "cannot schedule jobs"),
        ("submitter", "Submit", submit(run_of("backup")), denied),
        ("submitter", "Submit", everywhere(), ""),
        ("submitter", "ScheduleOrder", schedule("backup"), denied),
        ("trusted", "Submit", with(&["rules", "after"], after()), ""),
        ("trusted", "ScheduleOrder", schedule("backup"), ""),
        ("trusted", "ScheduleOrder", schedule("db-dump"), denied),
    ];
    Scene::with_jobs().await.check(rows).await;
}

#[tokio::test]
async fn a_run_grant_reaches_only_own_runs_of_granted_jobs() {
    let mut rows = Vec::new();
    for (number, expected) in
        [(1, ""), (2, ""), (3, "not found"), (4, "not found"), (5, "not found"), (99, "not found")]
    {
        let arguments =
            json!({ "id": id(number), "query": {}, "said": {}, "attempt": 0, "offset": 0, "bytes_max": 1 });
        for name in [
            "Show",
            "Why",
            "Run",
            "Cancel",
            "CancelWaiting",
            "Retry",
            "Acknowledge",
            "Output",
            "PreviewCancel",
        ] {
            rows.push(("delegate", name, arguments.clone(), expected));
        }
        let skipping = if number == 2 { "only an operator can skip" } else { expected };
        rows.push(("delegate", "RunNow", arguments.clone(), skipping));
        rows.push(("delegate", "List", json!({ "filter": { "run": id(number) } }), expected));
    }
    rows.extend([
        ("delegate", "List", json!({ "filter": {} }), "filter by job"),
        ("delegate", "List", json!({ "filter": { "job": "backup", "name": "a" } }), "not by name"),
        ("delegate", "List", json!({ "filter": { "job": "revoked" } }), "cannot run job"),
        ("delegate", "Jobs", json!({ "name": "revoked" }), "cannot run job"),
        ("delegate", "Schedule", json!({ "name": "nightly" }), "has no role"),
        ("delegate", "Bulk", json!({ "order": { "action": "cancel" } }), "has no role"),
        ("app", "Jobs", json!({ "name": null }), "has no role"),
    ]);
    let scene = Scene::with_jobs().await;
    scene.check(rows).await;
    let listed = scene.call("delegate", "List", json!({ "filter": { "job": "backup" } })).await;
    let ApiResponse::List(Ok(page)) = listed else { panic!("{listed:?}") };
    assert_eq!((page.tasks.iter().map(|task| task.id).collect(), page.total), (vec![id(1), id(2)], None));
}

#[tokio::test]
async fn values_are_for_the_owner_and_the_commands_of_steps_for_operators() {
    let scene = Scene::with_jobs().await;
    for (who, name, number, text, is_shown) in [
        ("ops", "Show", 2, "c0nfig", true),
        ("delegate", "Show", 2, "c0nfig", false),
        ("delegate", "Show", 2, "s3cret", true),
        ("delegate", "Run", 1, "s3cret", true),
        ("delegate", "Why", 1, "n2", false),
        ("ops", "Why", 1, "n2", true),
        ("reader", "Show", 1, "s3cret", false),
        ("reader", "Show", 2, "s3cret", false),
        ("reader", "Run", 1, "s3cret", false),
        ("reader", "Run", 1, "copy", true),
    ] {
        let response = scene.call(who, name, json!({ "id": id(number), "query": {} })).await;
        let payload = match &response {
            ApiResponse::Show(Ok(task)) => task.spec.payload.as_slice(),
            ApiResponse::Why(Ok(_)) => &[],
            ApiResponse::Run(Ok(run)) => run.task.spec.payload.as_slice(),
            other => panic!("{who}: {other:?}"),
        };
        let shown = format!("{response:?} {}", String::from_utf8_lossy(payload));
        assert_eq!(shown.contains(text), is_shown, "{who}, {text}: {shown}");
    }
}
