//! A token that is granted one job and nothing else.

use harness::until;
use serde_json::{Value, json};

use crate::http::ask_with;
use crate::http::workers::token;
use crate::support::{Cluster, SOON, free_addresses};

/// An HTTP client with a token.
#[derive(Clone, Copy)]
pub(crate) struct Caller<'a> {
    pub(crate) address: &'a str,
    pub(crate) token: &'a str,
}

impl Caller<'_> {
    /// Sends a request, checks the status of the response, and returns its body.
    pub(crate) async fn text(self, request: &str, body: &Value, status: u16) -> String {
        let header = format!("Authorization: Bearer {}", self.token);
        let text = if body.is_null() { String::new() } else { body.to_string() };
        let response = ask_with(self.address, request, &[&header], &text).await;
        assert_eq!(response.status, status, "{request} {text}: {}", response.body);
        response.body
    }

    pub(crate) async fn get(self, path: &str) -> Value {
        serde_json::from_str(&self.text(&format!("GET {path}"), &Value::Null, 200).await).unwrap()
    }

    pub(crate) async fn post(self, path: &str, body: Value, status: u16) -> Value {
        serde_json::from_str(&self.text(&format!("POST {path}"), &body, status).await).unwrap()
    }

    /// Starts a job, and returns the ID of the run.
    pub(crate) async fn start(self, job: &str, body: Value) -> String {
        self.post(&format!("/v1/jobs/{job}/runs"), body, 201).await["id"].as_str().unwrap().to_owned()
    }

    pub(crate) async fn wait(self, id: &str) -> Value {
        self.post("/v1/tasks/wait", json!({ "ids": [id], "wait_ms": 25_000 }), 200).await
    }
}

#[tokio::test]
async fn a_delegate_starts_inspects_and_resumes_its_job_and_can_do_nothing_else() {
    let dir = tempfile::tempdir().unwrap();
    let (access, jobs, fixed) =
        (dir.path().join("access.toml"), dir.path().join("jobs.toml"), dir.path().join("fixed"));
    let (ada, ops, reader) =
        tokio::join!(token(&["ada", "--run", "backup"]), token(&["ops"]), token(&["reader"]));
    let rules = format!(
        "operator = ['user:*', 'token:ops']\nreader = 'token:reader'\n{}{}{}",
        ada.1, ops.1, reader.1
    );
    std::fs::write(&access, &rules).unwrap();
    let config = format!(
        "[job.backup]\nparams.volume = {{ pattern = '[a-z0-9]+' }}\n\
         step.copy = {{ command = ['sh', '-c', 'echo copying $1; test -e $2', 'c0nfig', '{{volume}}', '{}'] }}\n\
         [job.wipe]\nstep.all = {{ command = ['true'] }}\n",
        fixed.display()
    );
    std::fs::write(&jobs, config).unwrap();
    let address = free_addresses(1).remove(0);
    let cluster = Cluster::start_with(1, |config| {
        config.set_quoted("http.listen", &address);
        config.set_quoted("access.file", &access);
    })
    .await;
    let applied = cluster.cli(&["config", "apply", jobs.to_str().unwrap()]).await;
    assert_eq!(applied.code, 0, "{applied:?}");
    let [ada, ops, reader] = [&ada, &ops, &reader].map(|(token, _)| Caller { address: &address, token });
    until("the jobs exist", SOON, async || ops.get("/v1/jobs").await["jobs"].get(1).map(drop)).await;

    let me = ada.get("/v1/me").await;
    assert_eq!((&me["role"], &me["run"]), (&json!("denied"), &json!(["backup"])));
    let keyed = || json!({ "params": { "volume": "s3cret" }, "idempotency_key": "once" });
    let foreign = ops.start("backup", keyed()).await;
    let run = ada.start("backup", keyed()).await;
    assert_eq!(ada.post("/v1/jobs/backup/runs", keyed(), 200).await["id"], run);
    assert_eq!(ada.wait(&run).await["tasks"][0]["state"], "failed");
    assert_eq!(ops.wait(&foreign).await["tasks"][0]["state"], "failed");
    let first_step = |run: Value| run["steps"][0]["tasks"][0]["id"].as_str().unwrap().to_owned();
    let step = first_step(ada.get(&format!("/v1/runs/{run}")).await);
    let foreign_step = first_step(ops.get(&format!("/v1/runs/{foreign}")).await);
    let none = Value::Null;
    assert_eq!(
        ada.text(&format!("GET /v1/tasks/{step}/output?follow=1"), &none, 200).await,
        "copying s3cret\n"
    );

    // The lists contain nothing of other jobs and owners.
    let listed = ada.get("/v1/jobs").await.to_string();
    assert!(listed.contains(&run) && !listed.contains(&foreign) && !listed.contains("wipe"), "{listed}");
    ops.start("backup", json!({ "params": { "volume": "newest" } })).await;
    assert_eq!(ada.get("/v1/tasks?job=backup&limit=1&unacknowledged=true").await["tasks"][0]["id"], run);
    assert!(ops.get(&format!("/v1/tasks/{step}")).await.to_string().contains("c0nfig"));
    for id in [&run, &step] {
        for path in ["", "/why", "/timeline"].map(|part| format!("/v1/tasks/{id}{part}")) {
            assert!(!ada.get(&path).await.to_string().contains("c0nfig"), "{path}");
            assert!(!reader.get(&path).await.to_string().contains("s3cret"), "{path}");
        }
    }
    assert!(!reader.get(&format!("/v1/runs/{run}")).await.to_string().contains("s3cret"));

    let with = |name: &str, value: Value| json!({ "job": "backup", "param": { "volume": "v" }, name: value });
    for (path, body, status) in [
        ("jobs/backup/runs", json!({ "params": { "volume": "s3cret; id" } }), 400),
        ("jobs/backup/runs", json!({ "params": { "volume": "v", "user": "root" } }), 400),
        ("jobs/backup/runs", json!({ "params": { "volume": "v" }, "id": foreign }), 409),
        ("jobs/wipe/runs", json!({}), 403),
        ("jobs/missing/runs", json!({}), 403),
        ("tasks", json!({ "command": ["true"] }), 403),
        ("tasks", with("on_failure", "true".into()), 403),
        ("tasks", with("lock", json!(["volume"])), 403),
        ("tasks", with("after", json!([foreign])), 403),
        (
            "tasks/bulk",
            json!({ "action": "cancel", "filter": { "job": "backup", "without_steps": true } }),
            403,
        ),
        ("schedules/nightly/trigger", json!({}), 403),
        ("cluster/pause", json!({}), 403),
    ] {
        ada.post(&format!("/v1/{path}"), body, status).await;
    }
    for path in
        ["status", "nodes", "tasks", "schedules", "workers", "vips", "events", "config", "audit", "jobs/wipe"]
    {
        ada.text(&format!("GET /v1/{path}"), &none, 403).await;
    }
    let missing = ada.text("GET /v1/tasks/0123456789ab", &none, 404).await;
    for id in [&foreign, &foreign_step, &foreign[..8]] {
        for request in [
            "GET /v1/runs/ID",
            "GET /v1/tasks/ID",
            "GET /v1/tasks/ID/why",
            "GET /v1/tasks/ID/output",
            "POST /v1/tasks/ID/cancel",
            "POST /v1/tasks/ID/retry",
            "POST /v1/tasks/ID/acknowledge",
        ] {
            assert_eq!(ada.text(&request.replace("ID", id), &none, 404).await, missing);
        }
    }
    assert_eq!(ada.wait(&foreign).await, json!({ "tasks": [], "unknown": [foreign] }));

    let acknowledged =
        ada.post(&format!("/v1/tasks/{run}/acknowledge"), json!({ "reason": "known" }), 200).await;
    assert_eq!(acknowledged["acknowledged"]["by"], "token:ada");
    std::fs::write(&fixed, "").unwrap();
    ada.post(&format!("/v1/tasks/{run}/retry"), json!({}), 200).await;
    assert_eq!(ada.wait(&run).await["tasks"][0]["state"], "succeeded");
    let audit = cluster.cli(&["audit", "--who", "token:ada", "--limit", "500"]).await.stdout;
    assert!(audit.contains("(job backup)") && !audit.contains("s3cret"), "{audit}");

    // Access to the runs is revoked with the grant for their job.
    std::fs::write(&access, rules.replace("backup", "wipe")).unwrap();
    cluster.nodes[0].signal(nix::sys::signal::Signal::SIGHUP);
    until("the grant changes", SOON, async || (ada.get("/v1/me").await["run"][0] == "wipe").then_some(()))
        .await;
    ada.text(&format!("GET /v1/tasks/{step}/output"), &none, 404).await;
    assert_eq!(ada.wait(&run).await["unknown"][0], run);
}

#[tokio::test]
async fn only_an_operator_can_stop_a_cleanup_or_choose_the_steps_to_repeat() {
    let dir = tempfile::tempdir().unwrap();
    let access = dir.path().join("access.toml");
    let (ada, ops) = tokio::join!(token(&["ada", "--run", "backup"]), token(&["ops"]));
    std::fs::write(&access, format!("operator = ['user:*', 'token:ops']\n{}{}", ada.1, ops.1)).unwrap();
    let address = free_addresses(1).remove(0);
    let cluster = Cluster::start_with(1, |config| {
        config.set_quoted("http.listen", &address);
        config.set_quoted("access.file", &access);
    })
    .await;
    let job = "[job.backup]\nstep.stop.command = ['true']\nstep.start = { command = ['sleep', '600'], undoes = 'stop' }";
    super::runs::apply(&cluster, job).await;
    let [ada, ops] = [&ada, &ops].map(|(token, _)| Caller { address: &address, token });
    until("the job exists", SOON, async || ops.get("/v1/jobs").await["jobs"].get(0).map(drop)).await;
    let run = ada.start("backup", json!({})).await;
    let cleanup = until("the cleanup exists", SOON, async || {
        ada.get(&format!("/v1/runs/{run}")).await["steps"][1]["tasks"][0]["id"].as_str().map(str::to_owned)
    })
    .await;
    let (force, resume) =
        (format!("/v1/runs/{run}/cancel-without-cleanup"), format!("/v1/runs/{run}/resume"));
    for path in [&format!("/v1/tasks/{cleanup}/cancel"), &force, &resume] {
        ada.post(path, json!({}), 403).await;
    }
    ops.post(&force, json!({}), 200).await;
    assert_eq!(ops.wait(&run).await["tasks"][0]["state"], "cancelled");
    let plan = ops.post(&resume, json!({ "dry_run": true }), 200).await;
    assert_eq!((&plan["cleanups"], &plan["steps"][0]["action"]), (&json!(["start"]), &json!("keep")));
}

#[tokio::test]
async fn ending_the_backoff_of_a_step_requires_the_current_right_to_run_its_job() {
    if !crate::support::root_or_skip() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let access = dir.path().join("access.toml");
    let ada = token(&["ada", "--run", "backup"]).await;
    let rules = format!("operator = 'user:*'\nsubmitter = 'token:ada'\n{}", ada.1);
    std::fs::write(&access, &rules).unwrap();
    let address = free_addresses(1).remove(0);
    let cluster = Cluster::start_with(1, |config| {
        config.set_quoted("http.listen", &address);
        config.set_quoted("access.file", &access);
        config.set_quoted("exec.user", "games");
    })
    .await;
    let job = "[job.backup]\nstep.copy = { command = ['false'], retries = 5, retry_backoff = '1h' }";
    super::runs::apply(&cluster, job).await;
    let ada = Caller { address: &address, token: &ada.0 };
    until("the job exists", SOON, async || ada.get("/v1/jobs").await["jobs"].get(0).map(drop)).await;
    let run = ada.start("backup", json!({})).await;
    let retrying = async || ada.get("/v1/tasks?state=retrying").await["tasks"][0].clone();
    let step =
        until("the step fails", SOON, async || retrying().await["id"].as_str().map(str::to_owned)).await;
    for [flag, value] in [["--state", "retrying"], ["--search", "backup"]] {
        let listed = cluster.cli(&["task", "list", flag, value]).await;
        assert!(listed.stderr.contains("add --steps"), "{listed:?}");
    }
    ada.post(&format!("/v1/tasks/{step}/run-now"), json!({}), 200).await;
    until("it fails again", SOON, async || (retrying().await["attempt_count"] == 2).then_some(())).await;

    std::fs::write(&access, rules.replace("backup", "wipe")).unwrap();
    cluster.nodes[0].signal(nix::sys::signal::Signal::SIGHUP);
    until("the grant changes", SOON, async || (ada.get("/v1/me").await["run"][0] == "wipe").then_some(()))
        .await;
    for id in [&run, &step] {
        ada.post(&format!("/v1/tasks/{id}/run-now"), json!({}), 403).await;
    }
    let group = ada.get("/v1/failures").await["groups"][0]["id"].clone();
    let done =
        ada.post("/v1/failures/bulk", json!({ "action": "retry", "group": group, "expect": 1 }), 200).await;
    assert_eq!((&done["matched"], &done["done"]), (&json!(1), &json!(0)), "{done}");
}
