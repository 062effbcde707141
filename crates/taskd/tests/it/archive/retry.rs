//! Bulk retries report archived tasks, and restore each of them once.

use harness::until;
use serde_json::{Value, json};

use super::fallback::archive_and_purge;
use crate::http::ask_with;
use crate::support::{Cluster, SOON, free_addresses};

const KIND: &str = "shop.charge";

/// Runs `count` attempts as a worker, and returns their payloads and attempt numbers. An error's message begins with the payload.
async fn work(address: &str, count: usize, outcome: &str) -> Vec<(String, u64)> {
    let sync = format!("POST /v1/workers/{:032x}/sync", rand::random::<u128>());
    let (mut ran, mut ends) = (Vec::new(), Vec::new());
    for seq in 1..100 {
        let leaving = ran.len() >= count;
        let body = json!({ "name": "w", "kinds": [KIND], "slots": 9, "seq": seq, "ends": ends, "leaving": leaving, "wait_ms": 300 });
        let response = ask_with(address, &sync, &[], &body.to_string()).await;
        assert_eq!(response.status, 200, "{response:?}");
        if leaving {
            break;
        }
        ends.clear();
        for start in response.json()["starts"].as_array().into_iter().flatten() {
            let payload = start["payload"].as_str().unwrap();
            ran.push((payload.to_owned(), start["attempt"]["number"].as_u64().unwrap()));
            ends.push(json!({ "attempt": start["attempt"], "outcome": outcome, "error": { "message": payload[..4] } }));
        }
    }
    ran.sort();
    ran
}

async fn archived(cluster: &Cluster) {
    until("all tasks are purged", SOON, async || {
        (cluster.cli(&["task", "list", "-o", "json"]).await.json()["tasks"] == json!([])).then_some(())
    })
    .await;
}

#[tokio::test]
async fn archived_failures_are_reported_and_retried_once() {
    let (dir, http) = (tempfile::tempdir().unwrap(), free_addresses(1).remove(0));
    let cluster = Cluster::start_with(1, |config| {
        archive_and_purge(config, &dir.path().join("archive"));
        config.set_quoted("tasks.retention_age", "1s");
        config.set("tasks.state_retention_count", "0");
        config.set_quoted("http.listen", &http);
    })
    .await;
    let cli = async |line: &str| cluster.cli(&line.split(' ').collect::<Vec<_>>()).await;
    // A task that waits for a retry stays in the log, where its failure group is listed.
    let waiting = cluster
        .submit(&["--worker", "--kind", KIND, "--payload", "down", "--retries", "1", "--retry-backoff", "5m"])
        .await;
    work(&http, 1, "failed").await;
    let groups = cli("failure list -o json").await.json();
    let group = groups["groups"][0]["id"].as_str().unwrap();
    cli(&format!("task cancel {waiting}")).await;

    let payloads = ["down".to_owned(), "slow".to_owned(), "slow".repeat(2_000), "slowest".to_owned()];
    let mut ids = Vec::new();
    for payload in &payloads {
        ids.push(cluster.submit(&["--worker", "--kind", KIND, "--payload", payload]).await);
    }
    cluster.submit(&["--", "false"]).await;
    work(&http, 4, "failed").await;
    archived(&cluster).await;

    let report = cli("task retry --state failed --yes").await.stdout;
    for text in
        ["4 tasks in the archive", "1 task in the archive without", "retry --state failed --yes --history"]
    {
        assert!(report.contains(text), "{report}");
    }

    let group = cli(&format!("failure retry {group} --history --yes")).await;
    assert_eq!(group.stdout, "requeued 1 task\n", "{group:?}");

    let retry = async || -> Value {
        cli("task retry --kind shop.charge --state failed --history --yes -o json").await.json()
    };
    assert_eq!(cli("quota set shop.charge --queued 2").await.code, 0);
    let limited = retry().await;
    assert_eq!((&limited["done"], &limited["omitted"]), (&json!(1), &json!({ "limit": 2 })));
    assert_eq!(cli("quota set shop.charge --queued 100").await.code, 0);
    let concurrent = futures::future::join_all([retry(), retry(), retry()]).await;
    assert_eq!(concurrent.iter().filter_map(|result| result["done"].as_u64()).sum::<u64>(), 2);

    let mut expected = payloads.map(|payload| (payload, 2));
    expected.sort();
    assert_eq!(work(&http, 4, "succeeded").await, expected);
    archived(&cluster).await;
    assert_eq!(retry().await["matched"], 0);
    assert_eq!(cluster.task(&ids[0]).await["state"], "succeeded");
}

#[tokio::test]
async fn the_retry_of_an_archived_run_reports_that_it_uses_the_stored_definition() {
    let (dir, http) = (tempfile::tempdir().unwrap(), free_addresses(1).remove(0));
    let cluster = Cluster::start_with(1, |config| {
        archive_and_purge(config, &dir.path().join("archive"));
        config.set_quoted("tasks.retention_age", "1s");
        config.set_quoted("http.listen", &http);
    })
    .await;
    let cli = async |line: &str| cluster.cli(&line.split(' ').collect::<Vec<_>>()).await;
    let define = async |flags: &str| {
        let added = cli(&format!("schedule add s --cron @yearly --worker --kind {KIND} {flags}")).await;
        assert_eq!(added.code, 0, "{added:?}");
    };
    define("--payload stored").await;
    cli("schedule backfill s --from 2025-01-01 --to 2025-01-01").await;
    work(&http, 1, "failed").await;
    archived(&cluster).await;
    define("--payload current --replace").await;

    let listed = cli("task list --history --schedule s -o json").await.json();
    let run = listed["tasks"][0]["id"].as_str().unwrap();
    let command = format!("schedule trigger s --again {run}");
    cli(&format!("task retry {run}")).await.refused(1, &["uses the stored definition", &command]);
    for flag in ["--dry-run", "--yes"] {
        let report = cli(&format!("task retry --schedule s --history {flag}")).await.stdout;
        assert_eq!(report.matches("retried with their stored definition").count(), 1, "{report}");
        assert!(report.contains("taskd schedule trigger s --again RUN"), "{report}");
    }
    assert_eq!(work(&http, 1, "succeeded").await, [("stored".to_owned(), 2)]);
    assert_eq!(cli(&command).await.code, 0);
    assert_eq!(work(&http, 1, "succeeded").await, [("current".to_owned(), 1)]);
}
