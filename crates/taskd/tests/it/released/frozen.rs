//! In release 0.3.0, retries can fill the task log until the leader stops responding. An upgrade repairs such a cluster.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::release::Release;
use crate::http::ask_with;
use crate::support::node::TASKD;
use crate::support::{Cluster, SOON, free_addresses};

const BUDGET_BYTES: usize = 1 << 20;

/// The tasks initially use a fifth of the budget. Their attempts exceed the budget and the reserve.
const TASKS: usize = 600;

/// The number of tasks that keep failing until after the rollback.
const LATE_TASKS: usize = 20;

/// The time after which the released leader counts as unresponsive.
const FROZEN_AFTER: Duration = Duration::from_secs(3);

/// A worker whose handler fails for the tasks in `failing`.
struct Worker {
    address: String,
    seq: u64,
    /// The outcomes that no leader has acknowledged.
    ends: Vec<Value>,
    failing: BTreeSet<String>,
    /// The tasks whose success was acknowledged.
    succeeded: BTreeSet<String>,
}

impl Worker {
    /// Sends one request, and runs the attempts in the response.
    async fn sync(&mut self) {
        self.seq += 1;
        let body = json!({
            "seq": self.seq, "name": "web", "kinds": ["shop.charge"], "slots": 64, "wait_ms": 100, "ends": self.ends,
        });
        let request = "POST /v1/workers/00112233445566778899aabbccddeeff/sync";
        let response =
            match timeout(FROZEN_AFTER, ask_with(&self.address, request, &[], &body.to_string())).await {
                Ok(response) if response.status == 200 => response.json(),
                _ => return sleep(Duration::from_millis(50)).await,
            };
        let task = |item: &Value| item["attempt"]["task"].as_str().unwrap().to_owned();
        let acknowledged = response["acknowledged"].as_array().unwrap();
        let stored = self.ends.extract_if(.., |end| acknowledged.contains(&end["attempt"]));
        self.succeeded.extend(stored.filter(|end| end["outcome"] == "succeeded").map(|end| task(&end)));
        for start in response["starts"].as_array().unwrap() {
            self.ends.push(if self.failing.contains(&task(start)) {
                let error =
                    json!({ "type": "ConnectionError", "message": "connection refused; ".repeat(10) });
                json!({ "attempt": start["attempt"], "outcome": "failed", "error": error })
            } else {
                json!({ "attempt": start["attempt"], "outcome": "succeeded" })
            });
        }
    }

    /// Runs attempts until every task that is not failing has succeeded.
    async fn drain(&mut self) {
        let deadline = Instant::now() + SOON * 2;
        while self.succeeded.len() + self.failing.len() < TASKS {
            assert!(Instant::now() < deadline, "only {} of {TASKS} tasks succeeded", self.succeeded.len());
            self.sync().await;
        }
    }
}

async fn lists_tasks(cluster: &Cluster, within: Duration) -> bool {
    timeout(within, cluster.cli(&["task", "list", "--limit", "1"])).await.is_ok_and(|ran| ran.code == 0)
}

/// Restarts the nodes with another binary, one at a time.
async fn install(cluster: &mut Cluster, program: &Path) {
    for node in &mut cluster.nodes {
        node.stop().await;
        let joins = node.log().matches("joined the cluster as").count();
        node.program = program.to_owned();
        node.spawn();
        node.logged("joined the cluster as", joins + 1, SOON).await;
    }
}

#[tokio::test]
#[cfg_attr(not(target_arch = "x86_64"), ignore = "the released program is for x86-64")]
async fn a_frozen_cluster_recovers_when_upgraded_and_can_be_rolled_back() {
    let Some(old) = Release::of_level(3).program_or_skip() else { return };
    let mut cluster = Cluster::prepare(2, |config| {
        config.set("tasks.log_bytes_budget", &BUDGET_BYTES.to_string());
        config.set("tasks.log_bytes_reserve", &(BUDGET_BYTES / 8).to_string());
        config.set_quoted("coordination.session_timeout", "6s");
    })
    .await;
    let address = free_addresses(1).remove(0);
    cluster.nodes[0].configure(|config| config.set_quoted("http.listen", &address)).unwrap();
    for node in &mut cluster.nodes {
        node.program = old.clone();
    }
    let mut cluster = cluster.started().await;
    let task = json!({
        "kind": "shop.charge", "worker": true, "payload": "x".repeat(100),
        "retries": 1_000, "retry_backoff": "200ms", "retry_backoff_max": "200ms",
    });
    let batch = json!({ "tasks": vec![task; TASKS] }).to_string();
    let accepted = ask_with(&address, "POST /v1/tasks", &[], &batch).await.json();
    let ids: Vec<_> =
        accepted["tasks"].as_array().unwrap().iter().map(|it| it["id"].as_str().unwrap()).collect();
    let failing = ids.iter().map(|&id| id.to_owned()).collect();
    let mut worker = Worker { address, seq: 0, ends: Vec::new(), failing, succeeded: BTreeSet::new() };

    let is_full = || cluster.nodes.iter().any(|node| node.log().contains("delayed until compaction"));
    let deadline = Instant::now() + SOON * 2;
    while !is_full() || lists_tasks(&cluster, FROZEN_AFTER).await {
        assert!(Instant::now() < deadline, "release 0.3.0 did not freeze");
        worker.sync().await;
    }

    install(&mut cluster, Path::new(TASKD)).await;
    assert!(lists_tasks(&cluster, SOON).await, "the upgraded cluster does not list its tasks");
    let late = &ids[..LATE_TASKS];
    worker.failing.retain(|id| late.contains(&id.as_str()));
    worker.drain().await;
    cluster.submit(&["--wait", "--kind", "noop"]).await;

    // The release finishes the tasks whose records the current binary has rewritten.
    install(&mut cluster, &old).await;
    worker.failing.clear();
    worker.drain().await;
    let waited = cluster.cli(&[&["task", "wait"], late].concat()).await;
    assert_eq!(waited.code, 0, "{waited:?}");
    let states = &cluster.nodes[0].status().await.unwrap()["tasks"];
    assert!(states.as_object().unwrap().keys().all(|state| state == "succeeded"), "{states}");
}
