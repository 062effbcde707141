//! Handling of user input and files, through the real command line and a real node.

use std::fs;

use crate::support::{Cluster, NodeConfig, Ran, free_addresses, run};
use harness::Disk;
use serde_json::Value;

/// A healthy cluster of one node.
async fn alone() -> Cluster {
    let mut cluster = Cluster::embedded(|_| ());
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    cluster
}

/// Submits a shell script and waits until it has finished.
async fn script(cluster: &Cluster, options: &[&str], script: &str) -> Ran {
    cluster.cli(&[&["task", "submit", "--wait"], options, &["--", "sh", "-c", script]].concat()).await
}

const RETRIED: [&str; 4] = ["--retries", "1", "--retry-backoff", "10ms"];

#[tokio::test]
async fn what_is_typed_means_what_it_says() {
    let cluster = alone().await;

    // An unset shell variable yields an empty key. If that were accepted, a second task would be dropped as a duplicate.
    let keyed = script(&cluster, &["--idempotency-key", ""], "true").await;
    keyed.refused(2, &["the idempotency key is empty"]);

    // Like a shell, taskd reports 137 for a killed command, so `--no-retry-on` takes that code.
    let killed = script(&cluster, &["--no-retry-on", "137", "--retries", "2"], "echo ran; kill -9 $$").await;
    assert_eq!((killed.code, killed.stdout.as_str()), (137, "ran\n"), "{killed:?}");

    let started = cluster.cli(&["task", "submit", "--at", "2020-02-29 05:00:00+02:00", "--", "true"]).await;
    assert_eq!(started.code, 0, "{started:?}");
    assert!(started.stderr.contains("--at is in the past") && started.stderr.contains("ago"), "{started:?}");
    let task = cluster.reaches(started.stdout.trim(), &["succeeded"]).await;
    assert_eq!(task["spec"]["rules"]["start_at_ms"], 1_582_945_200_000_u64);

    // This is only a warning, because a script may set quotas before the nodes with that kind have joined.
    let quota = cluster.cli(&["quota", "set", "exce", "--running", "3"]).await;
    assert_eq!(quota.code, 0, "{quota:?}");
    assert!(quota.stderr.contains("no node supports task kind \"exce\"; available kinds: exec"), "{quota:?}");
}

#[tokio::test]
async fn what_a_task_says_last_is_heard_as_it_was_written() {
    let cluster = alone().await;
    let says = |checkpoint: &str| {
        format!(
            r#"echo "[$TASKD_CHECKPOINT]"; [ $TASKD_ATTEMPT = 2 ] || {{ printf '{{"checkpoint":{checkpoint}}}' >&$TASKD_PROGRESS_FD; exit 1; }}"#
        )
    };
    for (checkpoint, found) in
        [("\"part 7\"", "part 7"), ("12345678901234567890123", "12345678901234567890123")]
    {
        let ran = script(&cluster, &RETRIED, &says(checkpoint)).await;
        assert_eq!((ran.code, ran.stdout), (0, format!("[]\n[{found}]\n")), "{}", ran.stderr);
    }
}

#[tokio::test]
async fn output_that_a_full_disk_cut_says_so() {
    let cluster = Cluster::prepare(1, |_| ()).await;
    let Some(_disk) = Disk::mount_or_skip(&cluster.nodes[0].data_dir, 1024) else { return };
    let cluster = cluster.started().await;
    let ran = script(&cluster, &[], "head -c 3000000 /dev/zero | tr '\\0' x; echo END").await;
    assert!(!ran.stdout.ends_with("END\n"), "the disk was to be too small");
    assert!(ran.stderr.contains("output truncated: the node could not write the last"), "{}", ran.stderr);
}

#[tokio::test]
async fn a_batch_file_as_powershell_saves_it() {
    let cluster = alone().await;
    let path = cluster.dir.path().join("tasks.json");
    let text = "\u{feff}[\r\n  {\r\n    \"ref\": \"copy\",\r\n    \"command\": [\"echo\", \"größer\"],\r\n    \"retries\": 2.0,\r\n    \
                \"name\": null\r\n  },\r\n  {\r\n    \"command\": [\"true\"],\r\n    \"after\": [\"copy\"]\r\n  }\r\n]\r\n";
    let wide: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(&path, wide).unwrap();
    let submitted = cluster.cli(&["task", "submit", "-o", "json", "--batch", path.to_str().unwrap()]).await;
    let tasks = submitted.json()["tasks"].clone();
    let [copy, last] = [0, 1].map(|n| tasks[n]["id"].as_str().unwrap().to_owned());
    assert_eq!(tasks[1]["line"], 8, "{tasks}");
    let last: Value = cluster.reaches(&last, &["succeeded"]).await;
    assert_eq!(last["spec"]["rules"]["after"][0]["task"].as_str(), Some(copy.as_str()));
    assert_eq!(cluster.cli(&["task", "logs", &copy]).await.stdout, "größer\n");

    fs::write(&path, text.replace("2.0", "two")).unwrap();
    let refused = cluster.cli(&["task", "submit", "--batch", path.to_str().unwrap()]).await;
    refused.refused(2, &["tasks.json: line 5", "expected"]);
}

#[tokio::test]
async fn the_file_of_a_node_is_known_where_the_cluster_s_is_expected() {
    let dir = tempfile::tempdir().unwrap();
    let config = NodeConfig::new("n1", &free_addresses(1)[0], "127.0.0.1:1", dir.path());
    let node = crate::support::Node::new(config, dir.path());
    let path = node.config_path().to_str().unwrap();
    let checked = run(&["config", "check", path]).await;
    assert_eq!(checked.code, 0, "{checked:?}");
    assert!(checked.stdout.contains("valid node configuration file"), "{checked:?}");
    run(&["config", "apply", path])
        .await
        .refused(2, &["is a node configuration file", "taskd serve --config"]);

    let wrong = dir.path().join("wrong.toml");
    fs::write(&wrong, "[node]\nslots = \"4\"\n[taks]\nheartbeat = \"1s\"\n").unwrap();
    let checked = run(&["config", "check", wrong.to_str().unwrap()]).await;
    checked
        .refused(2, &["line 2): \"4\" must not be a string: remove the quotes", "line 3): unknown section"]);
}
