//! Archived tasks are subject to the same access rules as retained ones.

use harness::until;
use serde_json::{Value, json};

use super::fallback::archive_and_purge;
use crate::http::workers::token;
use crate::http::{Answer, ask_with};
use crate::support::{Cluster, SOON, free_addresses};

const JOBS: &str = r#"
    [job.backup]
    params.volume = { pattern = "[a-z0-9]+" }
    step.copy = { command = ["sh", "-c", "echo copying $1; exit 1", "c0nfig", "{volume}"] }
    [job.wipe]
    step.all = { command = ["true"] }
"#;

/// An HTTP client with a token.
#[derive(Clone, Copy)]
struct Caller<'a> {
    address: &'a str,
    token: &'a str,
}

impl Caller<'_> {
    async fn ask(self, request: &str, body: &str) -> Answer {
        ask_with(self.address, request, &[&format!("Authorization: Bearer {}", self.token)], body).await
    }

    /// Repeats a GET request until it has this status, and returns the body. Lookups can time out on a busy machine.
    async fn get(self, path: &str, status: u16) -> String {
        until(&format!("{path} has status {status}"), SOON, async || {
            let response = self.ask(&format!("GET /v1/{path}"), "").await;
            assert!(response.status == status || response.status >= 500, "{path}: {response:?}");
            (response.status == status).then_some(response.body)
        })
        .await
    }

    /// Repeats a GET request until its response contains `text`.
    async fn finds(self, path: &str, text: &str) -> Answer {
        until(&format!("{path} contains {text}"), SOON, async || {
            let response = self.ask(&format!("GET /v1/{path}"), "").await;
            (response.status == 200 && response.body.contains(text)).then_some(response)
        })
        .await
    }

    async fn start(self, job: &str, params: Value) -> String {
        let started =
            self.ask(&format!("POST /v1/jobs/{job}/runs"), &json!({ "params": params }).to_string()).await;
        assert_eq!(started.status, 201, "{started:?}");
        started.json()["id"].as_str().unwrap().to_owned()
    }

    /// Returns the result of a task. A wait reports an archived task as unknown if the archive does not respond in time.
    async fn result(self, id: &str) -> Value {
        until("the archive has the result", SOON, async || {
            self.ask("POST /v1/tasks/wait", &json!({ "ids": [id] }).to_string()).await.json()["tasks"]
                .get(0)
                .cloned()
        })
        .await
    }
}

#[tokio::test]
async fn archived_tasks_are_hidden_and_redacted_like_retained_ones() {
    let dir = tempfile::tempdir().unwrap();
    let (access, jobs) = (dir.path().join("access.toml"), dir.path().join("jobs.toml"));
    let (ada, ops, reader) =
        tokio::join!(token(&["ada", "--run", "backup"]), token(&["ops"]), token(&["reader"]));
    let rules = format!(
        "operator = ['user:*', 'token:ops']\nreader = 'token:reader'\n{}{}{}",
        ada.1, ops.1, reader.1
    );
    std::fs::write(&access, rules).unwrap();
    std::fs::write(&jobs, JOBS).unwrap();
    let address = free_addresses(1).remove(0);
    let cluster = Cluster::start_with(1, |config| {
        archive_and_purge(config, &dir.path().join("archive"));
        config.set("tasks.state_retention_count", "0");
        config.set_quoted("http.listen", &address);
        config.set_quoted("access.file", &access);
    })
    .await;
    let applied = cluster.cli(&["config", "apply", jobs.to_str().unwrap()]).await;
    assert_eq!(applied.code, 0, "{applied:?}");
    let [ada, ops, reader] = [&ada, &ops, &reader].map(|(token, _)| Caller { address: &address, token });
    ops.finds("jobs", "wipe").await;
    let run = ada.start("backup", json!({ "volume": "s3cret" })).await;
    let foreign = ops.start("backup", json!({ "volume": "other" })).await;
    let wipe = ops.start("wipe", json!({})).await;
    let is_archived = r#""archived":true"#;
    for id in [&run, &foreign, &wipe] {
        ops.finds(&format!("tasks/{id}"), is_archived).await;
    }
    let steps = ada.finds(&format!("runs/{run}"), "s3cret").await.json();
    let step = steps["steps"][0]["tasks"][0]["id"].as_str().unwrap();
    assert!(ops.finds(&format!("tasks/{step}"), is_archived).await.body.contains("c0nfig"));

    // The owner reads its output and error, but not the job's command.
    ada.finds(&format!("tasks/{step}/output"), "copying s3cret\n").await;
    assert!(ada.result(&run).await["error"]["message"].is_string());
    assert!(!ada.get(&format!("tasks/{step}"), 200).await.contains("c0nfig"));

    // A reader sees that the tasks exist, and nothing of their content.
    reader.get(&format!("tasks/{step}/output"), 403).await;
    assert_eq!(reader.result(&run).await["unavailable"], "forbidden");
    for path in
        [format!("tasks/{run}"), format!("tasks/{step}"), format!("tasks/{run}/why"), format!("runs/{run}")]
    {
        assert!(!reader.get(&path, 200).await.contains("s3cret"), "{path}");
    }
    assert!(!reader.finds("tasks?history=true", step).await.body.contains("s3cret"));

    // A caller without a role sees nothing of other owners and jobs.
    for path in [format!("tasks/{foreign}"), format!("tasks/{foreign}/why"), format!("runs/{foreign}")] {
        ada.get(&path, 404).await;
    }
    let waited = until("the wait is answered", SOON, async || {
        let response = ada.ask("POST /v1/tasks/wait", &json!({ "ids": [foreign] }).to_string()).await;
        (response.status == 200).then(|| response.json())
    });
    assert_eq!(waited.await, json!({ "tasks": [], "unknown": [foreign] }));
    ada.get("tasks?history=true", 403).await;
    for path in ["tasks?history=true&job=backup", "jobs/backup"] {
        assert!(!ada.finds(path, &run).await.body.contains(&foreign), "{path}");
    }
    reader.finds("trends", "wipe").await;
    let trends = ada.finds("trends", "backup").await.json();
    assert_eq!(trends["series"].as_array().unwrap().len(), 1, "{trends}");
    ada.get("trends?by=job&name=wipe", 403).await;
    ada.get("trends?by=kind", 403).await;
}
