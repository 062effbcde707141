//! Failure reporting: a line in the leader's log, and a hook that runs once per failure, even if the leader is killed.

use std::collections::BTreeSet;
use std::path::Path;

use crate::support::{Cluster, SOON, lines};
use harness::until;

/// A hook that appends a line about the failure to a file.
fn note(in_file: &Path) -> String {
    let said = "$FAILED_TASK_ID $FAILED_TASK_NAME $FAILED_TASK_STATE $FAILED_TASK_NODE $FAILED_TASK_ATTEMPTS";
    format!("echo \"{said} $FAILED_TASK_SCHEDULE\" >> {}", in_file.display())
}

async fn grows_to(file: &Path, count: usize) -> Vec<String> {
    let what = format!("{} has {count} lines", file.display());
    until(&what, SOON, async || (lines(file).len() >= count).then(|| lines(file))).await
}

#[tokio::test]
async fn a_failure_is_named_in_the_log_and_runs_a_command() {
    let mut cluster = Cluster::embedded(|config| {
        let general = note(&config.data_dir.with_file_name("general"));
        config.set("tasks.on_failure", &format!("'''{general}'''"));
    });
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    let [general, own] = ["general", "own"].map(|name| cluster.dir.path().join(name));

    let fails = ["--", "sh", "-c", "exit 3"];
    let submit = async |args: &[&str]| cluster.submit(&[args, &fails].concat()).await;
    let id = submit(&["--name", "nightly", "--retries", "1", "--retry-backoff", "1ms"]).await;
    assert_eq!(grows_to(&general, 1).await, [format!("{id} nightly dead n1 2 ")]);
    cluster.nodes[0].logged("task failed", 1, SOON).await;
    let log = cluster.nodes[0].log();
    let line = log.lines().find(|line| line.contains("task failed")).unwrap();
    for said in [id.as_str(), "nightly", "n1", "dead", "exit 3", "hook="] {
        assert!(line.contains(said), "{said:?} in {line}");
    }
    let hook = cluster.cli(&["task", "list", "--name", "on-failure nightly", "-o", "json"]).await.json();
    let hook = hook["tasks"][0]["id"].as_str().unwrap().to_owned();
    cluster.reaches(&hook, &["succeeded"]).await;

    // A task's own hook replaces the default one, even if it is empty. A failed hook has no hook, but is still logged.
    let quiet = submit(&["--on-failure", ""]).await;
    cluster.reaches(&quiet, &["failed"]).await;
    let id = submit(&["--name", "mine", "--on-failure", &note(&own)]).await;
    assert_eq!(grows_to(&own, 1).await, [format!("{id} mine failed n1 1 ")]);
    let shown = cluster.cli(&["task", "show", &id]).await.stdout;
    assert!(shown.contains("on failure") && shown.contains("FAILED_TASK_ID"), "{shown}");

    // A task that a user has canceled is not reported.
    let cancelled = cluster.submit(&["--delay", "1h", "--", "true"]).await;
    assert_eq!(cluster.cli(&["task", "cancel", &cancelled]).await.code, 0);

    let add = ["schedule", "add", "yearly", "--cron", "@yearly", "--on-failure", &note(&own)];
    let added = cluster.cli(&[&add[..], &fails].concat()).await;
    assert_eq!(added.code, 0, "{added:?}");
    let run = cluster.cli(&["schedule", "trigger", "yearly"]).await.stdout;
    let said = grows_to(&own, 2).await.pop().unwrap();
    assert!(said.starts_with(run.trim()) && said.ends_with(" failed n1 1 yearly"), "{said}");

    let batch = cluster.dir.path().join("batch");
    let line = serde_json::json!({ "command": ["false"], "name": "batched", "on_failure": note(&own) });
    std::fs::write(&batch, line.to_string()).unwrap();
    cluster.submit(&["--batch", batch.to_str().unwrap()]).await;
    assert!(grows_to(&own, 3).await[2].contains(" batched failed "));
    assert_eq!(lines(&general).len(), 1, "{:?}", lines(&general));
    cluster.nodes[0].logged("task failed", 5, SOON).await;
    assert_eq!(cluster.nodes[0].log().matches("task failed").count(), 5);
}

#[tokio::test]
#[ignore = "long: slow scenario"]
async fn each_failure_runs_its_command_once_although_the_leader_is_killed() {
    const TASKS: usize = 40;
    let mut cluster = Cluster::start(3).await;
    let (leader, _) = cluster.leader(&cluster.nodes[0]).await;
    let said = cluster.dir.path().join("said");
    // Tasks on the leader would be lost with it, and would wait for its fence.
    let elsewhere = format!("node!={leader}");
    let hook = note(&said);
    let mut batch = String::new();
    for n in 0..TASKS {
        let command = ["sh", "-c", &format!("sleep 0.{:02}; exit 3", n * 2)];
        let task = serde_json::json!({ "command": command, "require": [elsewhere], "on_failure": hook });
        batch.push_str(&format!("{task}\n"));
    }
    let file = cluster.dir.path().join("batch");
    std::fs::write(&file, batch).unwrap();
    // Drain the leader, because hooks would also run there.
    let drained = cluster.cli(&["node", "drain", &leader]).await;
    assert_eq!(drained.code, 0, "{drained:?}");
    let submitted = cluster.cli(&["task", "submit", "--batch", file.to_str().unwrap()]).await;
    assert_eq!(submitted.code, 0, "{submitted:?}");
    grows_to(&said, 3).await;
    cluster.node_mut(&leader).kill();

    let ids: BTreeSet<String> = submitted.stdout.lines().map(str::to_owned).collect();
    assert_eq!(ids.len(), TASKS);
    for id in &ids {
        cluster.reaches(id, &["failed"]).await;
    }
    grows_to(&said, TASKS).await;
    // Once all hooks have finished, no further lines can appear.
    until("every task has ended", SOON, async || {
        let open = ["task", "list", "--state", "queued,running,retrying", "-o", "json"];
        let open = cluster.cli(&open).await;
        (open.code == 0 && open.json()["tasks"].as_array()?.is_empty()).then_some(())
    })
    .await;
    let said = lines(&said);
    let heard: BTreeSet<String> =
        said.iter().filter_map(|line| line.split(' ').next().map(str::to_owned)).collect();
    assert_eq!(said.len(), TASKS, "{said:#?}");
    assert_eq!(heard, ids);
}

#[tokio::test]
async fn a_hook_runs_while_hung_tasks_occupy_all_slots() {
    let mut cluster = Cluster::embedded(|config| config.set("node.slots", "1"));
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    let hung = cluster.submit(&["--", "sleep", "600"]).await;
    cluster.reaches(&hung, &["running"]).await;
    let file = cluster.dir.path().join("alerts");
    let id = cluster.submit(&["--queue-timeout", "1ms", "--on-failure", &note(&file), "--", "true"]).await;
    assert!(grows_to(&file, 1).await[0].starts_with(&id));
    cluster.reaches(&hung, &["running"]).await;
}
