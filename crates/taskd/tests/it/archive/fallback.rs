//! Queries fall back to the archive when a node is gone, and keep working when the storage is.

use std::path::Path;

use harness::until;
use serde_json::Value;

use crate::support::{Cluster, NodeConfig, SOON, run_at};

/// Configures a node to archive in `directory`, and to purge each task as soon as it is archived.
pub(super) fn archive_and_purge(config: &mut NodeConfig, directory: &Path) {
    config.set_quoted("archive.url", directory);
    config.set_quoted("archive.flush_interval", "100ms");
    config.set_quoted("tasks.heartbeat", "200ms");
    config.set("tasks.retention_count", "0");
    config.set("tasks.failed_retention_count", "0");
}

async fn archived(cluster: &Cluster, id: &str) -> Value {
    until("the task is archived", SOON, async || {
        let shown = cluster.cli(&["task", "show", id, "-o", "json"]).await;
        (shown.code == 0).then(|| shown.json()).filter(|task| task["archived"] == true)
    })
    .await
}

#[tokio::test]
async fn tasks_output_and_audit_entries_outlive_their_node() {
    let storage = tempfile::tempdir().unwrap();
    let directory = storage.path().join("archive");
    let mut cluster = Cluster::start_with(2, |config| {
        archive_and_purge(config, &directory);
        config.set_quoted("tasks.on_stop", "kill");
    })
    .await;
    let (leader, _) = cluster.leader(&cluster.nodes[0]).await;
    let other = if leader == "n1" { "n2" } else { "n1" };
    let address = cluster.node(other).address.clone();
    let pin = format!("node={other}");
    let submit = async |script: &str| {
        let ran = run_at(&address, &["task", "submit", "--require", &pin, "--", "sh", "-c", script]).await;
        assert_eq!(ran.code, 0, "{ran:?}");
        ran.stdout.trim().to_owned()
    };
    let (failed, running) = (submit("echo broken; exit 3").await, submit("echo begun; exec sleep 60").await);
    assert_eq!(archived(&cluster, &failed[..8]).await["state"], "failed");

    let why = run_at(&address, &["task", "why", &failed]).await;
    assert!(why.stdout.contains("(exit 3); the task is archived"), "{why:?}");
    let retried = cluster.cli(&["task", "retry", &failed]).await;
    assert!(retried.code != 0 && retried.stderr.contains("can no longer be retried"), "{retried:?}");
    cluster.cli(&["task", "show", &"f".repeat(32)]).await.refused(4, &["not found"]);
    until("the output of the running task is uploaded", SOON, async || {
        let mut gzip = std::process::Command::new("sh");
        gzip.args(["-c", "gzip -dc \"$0\"/*/output/*/*.gz"]).arg(&directory);
        String::from_utf8_lossy(&gzip.output().unwrap().stdout).contains(&running).then_some(())
    })
    .await;

    cluster.node_mut(other).stop().await;
    for (id, output) in [(&failed, "broken\n"), (&running, "begun\n")] {
        until("the output is read from the archive", SOON, async || {
            let logs = cluster.cli(&["task", "logs", id]).await;
            (logs.code == 0 && logs.stdout == output).then_some(())
        })
        .await;
    }
    until("the stopped node's audit entry is listed once", SOON, async || {
        let audit = cluster.cli(&["audit", "-o", "json"]).await.json();
        let is_submission = |entry: &&Value| {
            entry["node"] == other && entry["on"].to_string().contains(&failed) && entry["call"] == "submit"
        };
        (audit["entries"].as_array()?.iter().filter(is_submission).count() == 1).then_some(())
    })
    .await;

    // The storage fails. Tasks still run, and a wait still gets the final state.
    std::fs::rename(&directory, storage.path().join("aside")).unwrap();
    std::fs::write(&directory, "").unwrap();
    let waited = cluster.cli(&["task", "wait", &failed]).await;
    assert!(waited.code == 1 && waited.stdout.contains("failed"), "{waited:?}");
    assert_eq!(cluster.cli(&["task", "submit", "--wait", "--", "true"]).await.code, 0);
    until("the status reports the failure", SOON, async || {
        let status = cluster.node(&leader).status().await?;
        (status["archive"]["error"].is_string() && status["archive"]["backlog_tasks"].as_u64() > Some(0))
            .then_some(())
    })
    .await;
    assert!(cluster.node_mut(&leader).stop().await.0.success());
}
