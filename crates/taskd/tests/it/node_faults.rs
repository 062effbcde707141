//! Node faults and planned stops are not charged to tasks: the node reports its fault, and gets no tasks until it recovers.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use crate::support::{Cluster, SOON};
use harness::{Disk, until};
use nix::unistd::geteuid;
use serde_json::Value;

/// Tasks that are submitted while a node has a fault: enough for each node to get some.
const TASKS: usize = 20;
/// Tasks that are submitted while two nodes have a fault.
const MANY_TASKS: usize = 1_000;
/// Each task is a process with a shim, on a machine that may be busy.
const MANY_TASKS_WITHIN: Duration = Duration::from_secs(150);

/// Submits `tasks` copies of a batch line in one batch, and returns their IDs.
async fn submit(cluster: &Cluster, line: &str, tasks: usize) -> Vec<String> {
    let path = cluster.dir.path().join("batch");
    fs::write(&path, format!("{line}\n").repeat(tasks)).unwrap();
    let ran = cluster.cli(&["task", "submit", "--batch", path.to_str().unwrap()]).await;
    assert_eq!(ran.code, 0, "{ran:?}");
    let ids: Vec<_> = ran.stdout.lines().map(str::to_owned).collect();
    assert_eq!(ids.len(), tasks, "{ran:?}");
    ids
}

/// Submits a batch of short tasks that may be retried twice, and waits until each has succeeded.
async fn succeed(cluster: &Cluster, tasks: usize) -> Vec<Value> {
    let line = r#"{"command": ["sleep", "0.1"], "retries": 2, "retry_backoff": "100ms"}"#;
    let mut ended = Vec::new();
    for id in &submit(cluster, line, tasks).await {
        let task = cluster.reaches(id, &["succeeded", "failed", "dead", "lost"]).await;
        assert_eq!(task["state"], "succeeded", "{task:#}");
        ended.push(task);
    }
    ended
}

/// Waits until the summary of every node reports that `node` accepts no tasks, and why.
async fn unfit(cluster: &Cluster, node: &str, why: &str) {
    for asked in &cluster.nodes {
        let mut status = Value::Null;
        let said = tokio::time::timeout(SOON, async {
            loop {
                status = asked.status().await.unwrap_or_default();
                let summary = status["summary"].as_str().unwrap_or_default();
                if summary.starts_with("DEGRADED")
                    && summary.contains(&format!("{node} is not accepting tasks"))
                    && summary.contains(why)
                {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });
        assert!(said.await.is_ok(), "{} does not say that {node} is unfit ({why}): {status:#}", asked.id);
    }
}

fn nodes(task: &Value) -> Vec<&str> {
    task["attempts"].as_array().unwrap().iter().map(|attempt| attempt["node"].as_str().unwrap()).collect()
}

#[tokio::test]
#[ignore = "long: slow scenario"]
async fn a_full_disk_costs_no_task_anything() {
    let cluster = Cluster::prepare(2, |_| ()).await;
    let Some(disk) = Disk::mount_or_skip(&cluster.node("n2").data_dir, 2048) else { return };
    let cluster = cluster.started().await;
    disk.fill().unwrap();
    for task in succeed(&cluster, TASKS).await {
        assert_eq!(nodes(&task).last(), Some(&"n1"), "{task:#}");
    }
    unfit(&cluster, "n2", "No space left on device").await;

    // A task that only this node can run waits with an explanation, and runs once the disk has space again.
    let id = cluster.submit(&["--require", "node=n2", "--", "true"]).await;
    let why = cluster.cli(&["task", "why", &id]).await;
    assert!(
        why.stdout.contains("n2 cannot write to") && why.stdout.contains("df -h"),
        "it should name the disk: {why:?}"
    );
    disk.free().unwrap();
    cluster.reaches(&id, &["succeeded"]).await;
    cluster.healthy(2).await;

    // An idle node detects the fault before a task does.
    disk.fill().unwrap();
    unfit(&cluster, "n2", "No space left on device").await;
}

#[tokio::test]
#[ignore = "long: CPU-intensive"]
async fn a_thousand_tasks_succeed_beside_a_full_disk_and_a_clock_that_is_an_hour_ahead() {
    let Some(library) = harness::faketime_or_skip() else { return };
    let mut cluster = Cluster::prepare(3, |_| ()).await;
    let Some(disk) = Disk::mount_or_skip(&cluster.node("n2").data_dir, 4096) else { return };
    cluster.node_mut("n3").give_clock(&library);
    let cluster = cluster.started().await;
    disk.fill().unwrap();
    cluster.node("n3").set_clock(3_600);

    // The tasks have no retries and fail if lost, so any fault that is charged to a task is final.
    submit(&cluster, r#"{"command": ["true"], "on_lost": "fail"}"#, MANY_TASKS).await;
    let mut states = BTreeMap::new();
    until("every task is over", MANY_TASKS_WITHIN, async || {
        let page = cluster.cli(&["task", "list", "--limit", "2000", "-o", "json"]).await;
        states.clear();
        for task in page.json()["tasks"].as_array()? {
            *states.entry(task["state"].as_str()?.to_owned()).or_insert(0) += 1;
        }
        let open = ["queued", "running", "retrying", "cancelling"];
        (!states.keys().any(|state| open.contains(&state.as_str()))).then_some(())
    })
    .await;
    assert_eq!(states, BTreeMap::from([("succeeded".to_owned(), MANY_TASKS)]));

    // The first two lines give the problem and the hint.
    let says = ["n2 is not accepting tasks", "No space left on device", "n3's clock is 1 h ahead of"];
    for asked in &cluster.nodes {
        let mut told = String::new();
        let said = tokio::time::timeout(SOON, async {
            loop {
                let status = crate::support::run_at(&asked.address, &["cluster", "status"]).await;
                told = status.stdout.lines().take(2).collect::<Vec<_>>().join("\n");
                if told.starts_with("DEGRADED") && says.iter().all(|words| told.contains(words)) {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });
        assert!(said.await.is_ok(), "{} should name both nodes first: {told}", asked.id);
    }
}

#[tokio::test]
#[ignore = "long: CPU-intensive"]
async fn a_missing_directory_and_a_missing_program_of_taskd_are_the_nodes_fault() {
    let mut cluster = Cluster::prepare(2, |_| ()).await;
    let program = cluster.dir.path().join("taskd");
    fs::copy(crate::support::node::TASKD, &program).unwrap();
    cluster.node_mut("n2").program.clone_from(&program);
    let cluster = cluster.started().await;

    let runner = cluster.node("n2").data_dir.join("runner");
    let away = cluster.dir.path().join("away");
    fs::rename(&runner, &away).unwrap();
    succeed(&cluster, TASKS).await;
    unfit(&cluster, "n2", "No such file or directory").await;
    fs::rename(&away, &runner).unwrap();
    cluster.healthy(2).await;

    // While the binary is being replaced, it is first missing and then incomplete. Processes that have loaded it keep working.
    let there = async || {
        let id = cluster.submit(&["--require", "node=n2", "--", "true"]).await;
        let task = cluster.reaches(&id, &["succeeded", "dead", "failed"]).await;
        assert_eq!((&task["state"], nodes(&task).len()), (&"succeeded".into(), 1), "{task:#}");
    };
    there().await;
    fs::remove_file(&program).unwrap();
    there().await;
    cluster.node("n2").kill_fork_server();
    succeed(&cluster, TASKS).await;
    unfit(&cluster, "n2", "cannot start").await;
    let whole = fs::read(crate::support::node::TASKD).unwrap();
    let next = cluster.dir.path().join("next");
    fs::copy(crate::support::node::TASKD, &next).unwrap();
    fs::write(&next, &whole[..4096]).unwrap();
    fs::rename(&next, &program).unwrap();
    succeed(&cluster, TASKS).await;
    unfit(&cluster, "n2", "cannot start").await;
    fs::copy(crate::support::node::TASKD, &next).unwrap();
    fs::rename(&next, &program).unwrap();
    cluster.healthy(2).await;
    there().await;
}

/// A missing command or directory is the task's fault, and the nodes stay healthy.
#[tokio::test]
#[ignore = "long: slow scenario"]
async fn a_missing_program_of_the_task_is_the_tasks_fault() {
    let cluster = Cluster::start(2).await;
    for what in [&["--", "/no/such/program"][..], &["--cwd", "/no/such/directory", "--", "true"]] {
        let id = cluster.submit(&[&["--retries", "1", "--retry-backoff", "100ms"], what].concat()).await;
        let task = cluster.reaches(&id, &["succeeded", "dead", "failed"]).await;
        assert_eq!((&task["state"], nodes(&task).len()), (&"dead".into(), 2), "{task:#}");
        assert!(task.to_string().contains("/no/such/"), "it should name what is missing: {task:#}");
    }
    cluster.healthy(2).await;
}

#[tokio::test]
#[ignore = "long: slow scenario"]
async fn a_user_is_a_capability_of_a_node() {
    if !geteuid().is_root() {
        harness::skip("only root can run tasks as another user");
        return;
    }
    let cluster = Cluster::start_with(3, |config| {
        let users = match config.id.as_str() {
            "n1" => r#"["nobody"]"#,
            // This user is allowed but does not exist.
            "n2" => r#"["no-such-user"]"#,
            _ => "[]",
        };
        config.set("exec.users", users);
    });
    let cluster = cluster.await;
    for _ in 0..6 {
        let id = cluster.submit(&["--user", "nobody", "--", "id", "-un"]).await;
        let task = cluster.reaches(&id, &["succeeded", "dead", "failed"]).await;
        assert_eq!((&task["state"], nodes(&task)), (&"succeeded".into(), vec!["n1"]), "{task:#}");
    }
    for user in ["daemon", "no-such-user"] {
        let id = cluster.submit(&["--user", user, "--retries", "5", "--", "true"]).await;
        let task = cluster.reaches(&id, &["succeeded", "dead", "failed"]).await;
        assert_eq!((&task["state"], nodes(&task).len()), (&"failed".into(), 0), "{task:#}");
        let why = cluster.cli(&["task", "why", &id]).await;
        assert!(why.stdout.contains(&format!("as user \"{user}\"")), "{why:?}");
    }
    cluster.healthy(3).await;
}

/// There is one more restart than the task has attempts.
#[tokio::test]
#[ignore = "long: slow scenario"]
async fn orderly_restarts_do_not_use_up_the_retries_of_a_long_task() {
    let mut cluster = Cluster::start(2).await;
    let end = cluster.dir.path().join("end");
    let script = format!("until [ -e {} ]; do sleep 0.1; done", end.display());
    let id = cluster.submit(&["--retries", "2", "--", "sh", "-c", &script]).await;
    for stops in 1..=4 {
        let task = until("it runs", SOON, async || {
            let task = cluster.task(&id).await;
            let attempts = task["attempts"].as_array().unwrap();
            assert!(!["dead", "lost", "failed"].contains(&task["state"].as_str().unwrap()), "{task:#}");
            (task["state"] == "running" && attempts.len() == stops).then_some(task)
        });
        let task = task.await;
        let node = (*nodes(&task).last().unwrap()).to_owned();
        let (status, _) = cluster.node_mut(&node).stop().await;
        assert_eq!(status.code(), Some(0));
        cluster.node_mut(&node).spawn();
        cluster.healthy(2).await;
    }
    fs::write(end, "").unwrap();
    let task = cluster.reaches(&id, &["succeeded", "dead", "lost", "failed"]).await;
    assert_eq!(task["state"], "succeeded", "{task:#}");
    let told = task["attempts"].to_string().matches("does not count toward the attempt limit").count();
    assert_eq!(told, 4, "{task:#}");
}
