//! The commands that read and manage the archive.

use harness::until;
use serde_json::json;

use crate::support::{Cluster, Ran, SOON, run};

const JOB: &str = r#"
    [job.backup]
    step.copy = { command = ["sh", "-c", "echo copying; exit 7"] }
"#;

/// Starts a node with the default archive, which purges each task as soon as it is archived.
async fn start() -> Cluster {
    let mut cluster = Cluster::embedded(|config| {
        config.set("exec.machine_processes", "true");
        config.set("tasks.retention_count", "0");
        config.set("tasks.failed_retention_count", "0");
        config.set_quoted("tasks.heartbeat", "200ms");
        config.set_quoted("archive.flush_interval", "100ms");
    });
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    cluster
}

async fn succeeds(cluster: &Cluster, line: &str) -> Ran {
    let ran = cluster.cli(&line.split(' ').collect::<Vec<_>>()).await;
    assert_eq!(ran.code, 0, "{line}: {ran:?}");
    ran
}

/// Waits until the task exists only in the archive, and its output is `expected`.
async fn archived(cluster: &Cluster, id: &str, expected: &str) {
    until("the task and its output are archived", SOON, async || {
        let shown = cluster.cli(&["task", "show", id, "-o", "json"]).await;
        let is_archived = shown.code == 0 && shown.json()["archived"] == true;
        let logs = if is_archived { cluster.cli(&["task", "logs", id]).await } else { return None };
        (logs.code == 0 && logs.stdout == expected && logs.stderr.is_empty()).then_some(())
    })
    .await;
}

#[tokio::test]
async fn purged_tasks_and_runs_are_listed_read_and_counted() {
    let cluster = start().await;
    let path = cluster.dir.path().join("cluster.toml");
    std::fs::write(&path, JOB).unwrap();
    assert_eq!(cluster.cli(&["config", "apply", path.to_str().unwrap()]).await.code, 0);
    let run = succeeds(&cluster, "job run backup").await.stdout.trim().to_owned();
    let task = cluster.submit(&["--name", "greet", "--", "echo", "hello"]).await;
    let silent = cluster.submit(&["--", "true"]).await;
    archived(&cluster, &task, "hello\n").await;
    archived(&cluster, &silent, "").await;
    archived(&cluster, &run, "copy: copying\n").await;

    assert_eq!(succeeds(&cluster, "task list -o json").await.json()["tasks"], json!([]));
    let first = succeeds(&cluster, "task list --history --since 1h --limit 2 -o json").await.json();
    let next = format!("task list --history --since 1h --after {} -o json", first["next"].as_str().unwrap());
    let pages = [first, succeeds(&cluster, &next).await.json()];
    let listed = pages.iter().flat_map(|page| page["tasks"].as_array().unwrap());
    let mut listed: Vec<_> = listed.map(|task| task["id"].as_str().unwrap()).collect();
    let mut expected = [&run, &task, &silent];
    listed.sort_unstable();
    expected.sort_unstable();
    assert_eq!(listed, expected);
    let table = succeeds(&cluster, "task list --history --name greet").await.stdout;
    assert!(table.contains("FINISHED") && table.contains(&task) && table.lines().count() == 2, "{table}");
    assert!(!succeeds(&cluster, "task list --history --until 2020-01-01").await.stdout.contains(&task));

    let shown = succeeds(&cluster, &format!("task show {task}")).await.stdout;
    assert!(
        ["\narchived ", "\nCPU time ", "\npeak memory "].iter().all(|row| shown.contains(row)),
        "{shown}"
    );
    assert_eq!(succeeds(&cluster, &format!("task logs -f --attempt 1 {task}")).await.stdout, "hello\n");
    assert!(succeeds(&cluster, &format!("task wait {task}")).await.stdout.contains("succeeded"));

    assert_eq!(succeeds(&cluster, "job runs backup --history -o json").await.json()["runs"][0]["id"], run);
    assert_eq!(succeeds(&cluster, "job runs -o json").await.json()["runs"][0]["id"], run);
    let steps = succeeds(&cluster, &format!("task list --run {run} -o json")).await.json();
    assert_eq!(steps["tasks"].as_array().unwrap().len(), 1, "{steps:#}");
    assert_eq!(succeeds(&cluster, &format!("job logs {run} copy")).await.stdout, "copying\n");
    assert_eq!(succeeds(&cluster, "job logs backup copy").await.stdout, "copying\n");
    let status = cluster.cli(&["job", "status", &run, "--wait"]).await;
    assert!(status.code == 7 && !status.stderr.contains("task retry"), "{status:?}");

    let trends = succeeds(&cluster, "trends --kind exec -o json").await.json();
    let total = &trends["series"][0]["total"];
    assert_eq!((&total["succeeded"], &total["failed"]), (&json!(2), &json!(1)), "{trends:#}");
    assert!(succeeds(&cluster, "trends --job backup").await.stdout.contains(" 0.0% "));
    assert!(succeeds(&cluster, "cluster status").await.stdout.contains("\narchive "));
}

#[tokio::test]
async fn a_new_node_reports_its_queue_wait_by_the_minute() {
    let mut cluster = Cluster::embedded(|_| ());
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    succeeds(&cluster, "cluster pause").await;
    let id = cluster.submit(&["--kind", "noop"]).await;
    succeeds(&cluster, "cluster resume").await;
    let task = cluster.reaches(&id, &["succeeded"]).await;
    let waited_ms =
        task["attempts"][0]["assigned_ms"].as_u64().unwrap() - task["submitted_ms"].as_u64().unwrap();

    let trends = until("the task is counted", SOON, async || {
        Some(succeeds(&cluster, "trends --step 1m -o json").await.json()).filter(|it| it["all"].is_object())
    })
    .await;
    let point = &trends["all"]["points"][0];
    let minute_ms = task["finished_ms"].as_u64().unwrap() / 60_000 * 60_000;
    assert_eq!((&trends["step_ms"], &point["at_ms"]), (&json!(60_000), &json!(minute_ms)), "{trends:#}");
    assert!(
        point["wait_p95_ms"].as_u64().unwrap().abs_diff(waited_ms) <= waited_ms / 50,
        "{waited_ms}: {trends:#}"
    );
}

#[tokio::test]
#[ignore = "long: slow scenario"]
async fn a_restored_node_reads_its_history_and_adopts_it_after_confirmation() {
    let mut cluster = start().await;
    let old = cluster.healthy(1).await["cluster"].as_str().unwrap().to_owned();
    let task = cluster.submit(&["--", "echo", "before"]).await;
    archived(&cluster, &task, "before\n").await;
    cluster.nodes[0].stop().await;

    let (data_dir, aside) = (cluster.nodes[0].data_dir.clone(), cluster.dir.path().join("aside"));
    let (config, file) = (cluster.nodes[0].config_path().to_owned(), cluster.dir.path().join("snapshot"));
    let snapshot = async |verb| {
        let ran =
            run(&["snapshot", verb, file.to_str().unwrap(), "--config", config.to_str().unwrap()]).await;
        assert_eq!(ran.code, 0, "{ran:?}");
        ran
    };
    snapshot("save").await;
    std::fs::rename(&data_dir, &aside).unwrap();
    assert!(snapshot("restore").await.stderr.contains(&format!("taskd archive adopt {old}")));
    std::fs::rename(aside.join("archive"), data_dir.join("archive")).unwrap();
    cluster.nodes[0].spawn();
    archived(&cluster, &task, "before\n").await;

    let lists_predecessor = async |is_adopted: bool| {
        until("the predecessor is listed", SOON, async || {
            let status = cluster.cli(&["archive", "status", "-o", "json"]).await;
            let expected = json!([{ "cluster": old, "is_adopted": is_adopted }]);
            (status.code == 0 && status.json()["predecessors"] == expected).then_some(())
        })
        .await;
    };
    cluster.cli(&["archive", "adopt", &old]).await.refused(2, &["permanently deletes", "--yes"]);
    lists_predecessor(false).await;
    succeeds(&cluster, &format!("archive adopt {old} --yes")).await;
    lists_predecessor(true).await;
}
