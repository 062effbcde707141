//! Previews, searches, and the lists of workflows and of failure groups.

use harness::until;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::archive::fallback::archive_and_purge;
use crate::http::workers::token;
use crate::jobs::access::Caller;
use crate::jobs::runs::apply;
use crate::support::{Cluster, NodeConfig, SOON, free_addresses};

/// A node with an operator and two submitters.
struct Site {
    cluster: Cluster,
    address: String,
    tokens: [String; 3],
    _dir: TempDir,
}

impl Site {
    async fn start(configure: impl Fn(&mut NodeConfig, &TempDir)) -> Self {
        let (dir, address) = (tempfile::tempdir().unwrap(), free_addresses(1).remove(0));
        let (ops, ada, bob) = tokio::join!(token(&["ops"]), token(&["ada"]), token(&["bob"]));
        let roles = "operator = ['user:*', 'token:ops']\nsubmitter = ['token:ada', 'token:bob']";
        let access = dir.path().join("access.toml");
        std::fs::write(&access, format!("{roles}\n{}{}{}", ops.1, ada.1, bob.1)).unwrap();
        let cluster = Cluster::start_with(1, |config| {
            config.set_quoted("http.listen", &address);
            config.set_quoted("access.file", &access);
            config.set_quoted("exec.user", "games");
            configure(config, &dir);
        })
        .await;
        Self { cluster, address, tokens: [ops.0, ada.0, bob.0], _dir: dir }
    }

    fn callers(&self) -> [Caller<'_>; 3] {
        self.tokens.each_ref().map(|token| Caller { address: &self.address, token })
    }

    /// Runs `taskd task` as an operator, and returns its output.
    async fn task(&self, line: &str) -> String {
        let args: Vec<_> = ["task"].into_iter().chain(line.split(' ')).collect();
        let ran = self.cluster.cli(&args).await;
        assert_eq!(ran.code, 0, "{ran:?}");
        ran.stdout
    }
}

async fn submit(caller: Caller<'_>, task: Value) -> String {
    caller.post("/v1/tasks", task, 201).await["id"].as_str().unwrap().to_owned()
}

fn mail(payload: &str) -> Value {
    json!({ "kind": "shop.mail", "worker": true, "payload": payload })
}

/// Returns the rows on all pages of a list that has no warnings.
async fn rows(caller: Caller<'_>, query: &str) -> Vec<Value> {
    let (mut rows, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = caller.get(&format!("/v1/tasks?{query}{cursor}")).await;
        assert!(page["warnings"].is_null(), "{query}: {page}");
        rows.extend(page["tasks"].as_array().unwrap().iter().cloned());
        let Some(next) = page["next"].as_str() else { return rows };
        cursor = format!("&cursor={next}");
    }
}

async fn ids(caller: Caller<'_>, query: &str) -> Vec<String> {
    rows(caller, query).await.iter().map(|row| row["id"].as_str().unwrap().to_owned()).collect()
}

/// Runs the next attempt of `kind` in a new session of a worker, and reports `end`.
async fn work(caller: Caller<'_>, kind: &str, mut end: Value) {
    let path = format!("/v1/workers/{:032x}/sync", rand::random::<u128>());
    let mut sync = json!({ "name": "w", "kinds": [kind], "slots": 1, "workflows": true, "wait_ms": 1_000 });
    for seq in 1..60 {
        sync["seq"] = seq.into();
        if let Some(start) = caller.post(&path, sync.clone(), 200).await["starts"].get(0) {
            end["attempt"] = start["attempt"].clone();
            (sync["seq"], sync["ends"], sync["leaving"]) = (json!(seq + 1), json!([end]), json!(true));
            caller.post(&path, sync, 200).await;
            return;
        }
    }
    panic!("no attempt of {kind} was assigned");
}

#[tokio::test]
async fn a_caller_finds_and_changes_exactly_the_tasks_whose_content_it_may_read() {
    let site = Site::start(|config, dir| {
        archive_and_purge(config, &dir.path().join("archive"));
        // The count does not apply to worker tasks.
        config.set_quoted("tasks.retention_age", "1s");
    })
    .await;
    let [ops, ada, bob] = site.callers();
    let escaped = r#"{"args":["M\u00fcller"],"kwargs":{"customer":4711},"headers":{"a":"hush"}}"#;
    let small = submit(ada, mail(escaped)).await;
    let large = submit(ada, mail(&format!(r#"{{"args":["{}","customer=4711"]}}"#, "x".repeat(9_000)))).await;
    let foreign = submit(bob, mail(r#"{"kwargs":{"customer":4711}}"#)).await;
    let other = submit(ada, mail(r#"{"kwargs":{"customer":4712}}"#)).await;
    let command =
        json!({ "command": ["echo", "hi"], "env": { "A": "hush" }, "stdin": "hush", "delay": "1h" });
    let command = submit(ops, command).await;

    let check = async |scope: &str| {
        for (caller, text, mut expected) in [
            (ops, "CUSTOMER%3D4711", vec![&small, &large, &foreign]),
            (ada, "customer%3D4711", vec![&small, &large]),
            (bob, "customer%3D4711", vec![&foreign]),
            (ada, "M%C3%9CLLER", vec![&small]),
            (bob, "M%C3%9CLLER", vec![]),
            (bob, "shop.MAIL", vec![&small, &large, &foreign, &other]),
            (ops, "echo+hi", vec![&command]),
            (ops, "hush", vec![]),
        ] {
            let mut found = ids(caller, &format!("{scope}&limit=2&search={text}")).await;
            found.sort();
            expected.sort();
            assert_eq!(Vec::from_iter(&found), expected, "{scope} {text}");
        }
        // A page does not show whether the content of other owners matches.
        let page = async |text| bob.get(&format!("/v1/tasks?{scope}&limit=1&search={text}")).await;
        assert_eq!(page("xxx").await, page("yyy").await);
        for query in [scope.to_owned(), format!("{scope}&search=shop")] {
            let mut previews = rows(bob, &query).await;
            previews.retain(|row| !row["preview"].is_null());
            assert!(previews.len() == 1 && previews[0]["preview"] == "customer=4711", "{previews:?}");
        }
        let all = Value::from(rows(ops, scope).await).to_string();
        assert!(
            all.contains("Müller, customer=4711") && all.contains("xxx…") && !all.contains("hush"),
            "{all}"
        );
    };
    check("history=false").await;
    assert!(site.task("list --search müller").await.ends_with("Müller, customer=4711\n"));
    site.cluster.cli(&["task", "cancel", "--search", "", "--yes"]).await.refused(2, &["invalid search text"]);

    let cancel = json!({ "action": "cancel", "filter": { "search": "customer=4711" }, "expect": 9 });
    assert_eq!(ada.post("/v1/tasks/bulk", cancel, 200).await["done"], 2);
    assert_eq!(ids(ops, "state=queued").await, [other.as_str(), &foreign]);
    site.task("cancel --state queued,scheduled --yes").await;
    until("all tasks are purged", SOON, async || ids(ops, "limit=9").await.is_empty().then_some(())).await;
    check("history=true").await;

    assert_eq!(site.task("retry --search customer=4711 --history --yes").await, "requeued 3 tasks\n");
    let mut queued = ids(ops, "state=queued").await;
    queued.retain(|id| ![&small, &large, &foreign].contains(&id));
    assert_eq!(queued, [""; 0]);
}

#[tokio::test]
async fn exact_arguments_and_errors_select_only_their_tasks() {
    let site = Site::start(|config, dir| {
        archive_and_purge(config, &dir.path().join("archive"));
        config.set_quoted("tasks.retention_age", "1s");
    })
    .await;
    let [ops, ada, bob] = site.callers();
    let receipt = |customer: u32, bytes: usize| {
        mail(&json!({ "kwargs": { "customer": customer, "text": "x".repeat(bytes) } }).to_string())
    };
    let mut retried = receipt(4711, 1);
    retried["retries"] = json!(1);
    let failed = submit(ada, retried).await;
    let message = format!("delivery failed\n{}mailbox is full", "detail ".repeat(50));
    work(
        ops,
        "shop.mail",
        json!({ "outcome": "failed", "error": { "type": "SmtpError", "message": message } }),
    )
    .await;
    let large = submit(ada, receipt(4711, 9_000)).await;
    let other = submit(ada, receipt(47110, 1)).await;

    let check = async |scope: &str| {
        for (query, mut expected) in [
            ("argument=customer%3D4711", vec![&failed, &large]),
            ("argument=4711&search=shop", vec![&failed, &large]),
            ("argument=4711&search=xxx", vec![&large]),
            ("argument=47110", vec![&other]),
            ("error=MAILBOX+is+full", vec![&failed]),
            ("error=SmtpError&argument=47110", vec![]),
            ("error=4711", vec![]),
        ] {
            let mut found = ids(ada, &format!("{scope}&{query}")).await;
            found.sort();
            expected.sort();
            assert_eq!(Vec::from_iter(&found), expected, "{scope} {query}");
            assert_eq!(ids(bob, &format!("{scope}&{query}")).await, [""; 0], "{scope} {query}");
        }
    };
    check("history=false").await;
    let unconfirmed = site.cluster.cli(&["task", "cancel", "--search", "customer=4711"]).await;
    unconfirmed.refused(2, &["customer=4711, text=x", "customer=47110, text=x", "3 tasks"]);
    site.task("cancel --argument customer=4711 --yes").await;
    assert_eq!(ids(ops, "state=queued,retrying").await, [other.as_str()]);
    site.task("cancel --argument 47110 --yes").await;
    until("all tasks are purged", SOON, async || ids(ops, "limit=9").await.is_empty().then_some(())).await;
    check("history=true").await;
    assert_eq!(site.task("retry --error mailbox --history --yes").await, "requeued 1 task\n");
}

#[tokio::test]
async fn a_run_is_found_by_its_default_and_normalized_parameters() {
    let site = Site::start(|config, dir| {
        archive_and_purge(config, &dir.path().join("archive"));
        config.set_quoted("tasks.retention_age", "1s");
    })
    .await;
    let [ops, _, bob] = site.callers();
    let job = "[job.deploy]
        params.stage = { default = 'live' }
        params.hosts = { type = 'list', default = 'a' }
        step.wait = { sleep = '1h' }";
    apply(&site.cluster, job).await;
    let plain = submit(ops, json!({ "job": "deploy" })).await;
    let test = ops.start("deploy", json!({ "params": { "stage": "test", "hosts": "b, c" } })).await;
    // A run keeps the defaults with which it was submitted.
    apply(&site.cluster, &job.replace("live", "test")).await;

    let check = async |scope: &str| {
        for (argument, expected) in [
            ("stage%3Dlive", Some(&plain)),
            ("stage%3Dlive&search=deploy", Some(&plain)),
            ("stage%3Dtest", Some(&test)),
            ("hosts%3Db,c", Some(&test)),
            ("hosts.1%3Dc", Some(&test)),
            ("test", Some(&test)),
            ("live", None),
            ("hosts%3Db", None),
            ("stage%3Dlive&search=other", None),
        ] {
            let query = format!("{scope}&job=deploy&argument={argument}");
            assert_eq!(ids(ops, &query).await, Vec::from_iter(expected.cloned()), "{query}");
            assert_eq!(ids(bob, &query).await, [""; 0], "{query}");
        }
    };
    check("history=false").await;
    site.task("cancel --argument stage=live --yes").await;
    site.task("cancel --argument hosts.0=b --yes").await;
    until("all tasks are purged", SOON, async || ids(ops, "limit=9").await.is_empty().then_some(())).await;
    check("history=true").await;
}

#[tokio::test]
async fn a_cancellation_spares_a_task_whose_error_matches_only_since_the_count() {
    let site = Site::start(|_, _| ()).await;
    let [ops, ..] = site.callers();
    let fail = async |kind: &str, shard: u32| {
        let error = json!({ "message": format!("shard {shard} is down") });
        work(ops, kind, json!({ "outcome": "failed", "error": error })).await;
    };
    let mut tasks = Vec::new();
    for (kind, shard) in [("stays", 4711), ("leaves", 4711), ("joins", 4712)] {
        tasks.push(submit(ops, json!({ "kind": kind, "worker": true, "retries": 5 })).await);
        fail(kind, shard).await;
    }
    let mut order = json!({ "action": "cancel", "filter": { "error": "4711" } });
    let count = ops.post("/v1/tasks/bulk", order.clone(), 200).await;
    assert_eq!(count["matched"], 2);
    for (kind, shard) in [("stays", 4711), ("leaves", 4712), ("joins", 4711)] {
        fail(kind, shard).await;
    }
    (order["expect"], order["as_of_ms"]) = (json!(2), count["as_of_ms"].clone());
    let done = ops.post("/v1/tasks/bulk", order, 200).await;
    assert!(done["warnings"].to_string().contains("may have begun to match"), "{done}");
    assert_eq!(ids(ops, "state=cancelled").await, tasks[..1]);
}

#[tokio::test]
async fn a_cancellation_includes_a_command_that_repeats_its_error_after_the_count() {
    let site = Site::start(|_, _| ()).await;
    let [ops, ..] = site.callers();
    let command = ["sh", "-c", "echo 'error: HTTP 503' >&2; exit 1"];
    let id = submit(ops, json!({ "command": command, "retries": 5, "retry_backoff": "1h" })).await;
    let failure = async |attempts: u32| {
        until("the attempt fails", SOON, async || {
            let task = ops.get(&format!("/v1/tasks/{id}")).await;
            (task["state"] == "retrying" && task["attempt_count"] == attempts).then_some(())
        })
        .await;
    };
    failure(1).await;
    let mut order = json!({ "action": "cancel", "filter": { "error": "HTTP 503" } });
    let count = ops.post("/v1/tasks/bulk", order.clone(), 200).await;
    site.task(&format!("run-now {id}")).await;
    failure(2).await;
    (order["expect"], order["as_of_ms"]) = (json!(1), count["as_of_ms"].clone());
    ops.post("/v1/tasks/bulk", order, 200).await;
    assert_eq!(ids(ops, "state=cancelled").await, [id]);
}

#[tokio::test]
async fn a_search_that_reaches_its_limit_reports_how_to_continue() {
    let site = Site::start(|_, _| ()).await;
    let [ops, _, bob] = site.callers();
    let oldest = submit(ops, mail("4711")).await;
    // These payloads exceed the 16 MiB that one request reads.
    for _ in 0..72 {
        submit(ops, mail(&"x".repeat(proto::PAYLOAD_BYTES_MAX))).await;
    }
    assert_eq!(bob.get("/v1/tasks?search=4711").await, json!({ "tasks": [], "total": null, "next": null }));
    let cut = ["task", "list", "--search", "4711", "--search-timeout", "0s", "-o", "json"];
    let ran = site.cluster.cli(&cut).await;
    let (page, next) = (ran.json(), ran.json()["next"].as_str().unwrap().to_owned());
    assert_eq!((&page["tasks"], &page["incomplete"]), (&json!([]), &json!(true)));
    assert!(
        ran.stderr.contains("is incomplete") && ran.stderr.contains(&format!("--after {next}")),
        "{ran:?}"
    );
    // A debug build on a busy machine can need more than the default timeout.
    let rest = site.task(&format!("list --search 4711 --search-timeout 10m --after {next}")).await;
    assert!(rest.contains(&oldest), "{rest}");
}

#[tokio::test]
async fn workflows_are_listed_by_state_and_version_without_their_decisions() {
    let site = Site::start(|_, _| ()).await;
    let [ops, ..] = site.callers();
    let decision = |version: u32, step: Value| {
        let decision = json!({ "version": version, "steps": [step], "wait": { "all": [step["name"]] } });
        json!({ "outcome": "succeeded", "decision": decision })
    };
    let large = format!("{}4711", "x".repeat(20_000));
    let mut started = Vec::new();
    for (kind, end) in [
        ("flow.pay", decision(1, json!({ "name": "paid", "signal": true }))),
        ("flow.nap", decision(2, json!({ "name": "rest", "sleep_ms": 3_600_000 }))),
        ("flow.mail", decision(2, json!({ "name": "send", "task": mail(&large) }))),
        ("flow.bug", json!({ "outcome": "failed", "error": { "message": "bug" } })),
    ] {
        started.push(submit(ops, json!({ "kind": kind, "worker": true, "workflow": true })).await);
        work(ops, kind, end).await;
    }
    let [pay, nap, busy, bug] = [0, 1, 2, 3].map(|index| started[index].as_str());
    let step = until("the step exists", SOON, async || ids(ops, "search=x4711").await.pop()).await;
    assert_eq!(ids(ops, "workflows=true").await, [bug, busy, nap, pay]);
    assert_eq!(ids(ops, "workflow_state=suspended").await, [bug]);
    assert_eq!(ids(ops, "workflow_state=running").await, [busy]);
    assert_eq!(ids(ops, "workflow_version=2").await, [busy, nap]);
    let waiting = rows(ops, "workflow_state=waiting").await;
    assert_eq!(
        waiting[1]["workflow"],
        json!({ "state": "waiting", "waiting_for": "signal paid", "version": 1 })
    );
    assert!(waiting[0]["workflow"]["until_ms"].as_u64() > waiting[0]["submitted_ms"].as_u64());
    let table = site.task("list --workflows").await;
    assert!(table.contains(" suspended ") && table.contains(" sleep rest ("), "{table}");
    ops.text("GET /v1/tasks?workflow_state=asleep", &Value::Null, 400).await;

    assert!(!site.task("list").await.contains("decision"));
    assert!(site.task("list --steps").await.contains("decision of"));
    for query in ["without_decisions=true", "without_decisions=true&search=flow"] {
        let listed = Value::from(rows(ops, query).await).to_string();
        assert!(listed.contains(&step) && !listed.contains("decision of"), "{listed}");
    }

    assert!(site.task("cancel --workflow-version 1 --yes").await.starts_with("cancelled 1 task"));
    site.cluster.reaches(pay, &["cancelled"]).await;
    assert_eq!(rows(ops, "workflow_version=1").await[0]["workflow"], json!({ "version": 1 }));
    work(ops, "flow.bug", decision(3, json!({ "name": "paid", "signal": true }))).await;
    assert_eq!(ids(ops, "workflow_state=suspended").await, [""; 0]);
}

#[tokio::test]
async fn the_members_of_a_failure_group_are_listed_for_their_owner_and_operators() {
    let site = Site::start(|_, _| ()).await;
    let [ops, ada, bob] = site.callers();
    let mut failed = Vec::new();
    for message in ["no customer 1", "disk full", "no customer 2"] {
        failed.push(submit(ada, mail("")).await);
        work(ops, "shop.mail", json!({ "outcome": "failed", "error": { "message": message } })).await;
    }
    let group = ops.get("/v1/failures").await["groups"][0]["id"].as_str().unwrap().to_owned();
    for scope in ["history=false", "history=true"] {
        let query = format!("failure_group={group}&limit=1&{scope}");
        for caller in [ops, ada] {
            assert_eq!(ids(caller, &query).await, [failed[2].as_str(), &failed[0]]);
        }
        assert_eq!(ids(bob, &query).await, [""; 0]);
    }
    let table = site.task(&format!("list --failure-group {group}")).await;
    assert_eq!(Vec::from_iter(failed.iter().map(|id| table.contains(id))), [true, false, true]);
}
