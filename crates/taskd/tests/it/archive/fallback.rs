//! Queries fall back to the archive when a node is gone, and keep working when the storage is.

use std::path::Path;

use harness::until;
use serde_json::Value;

use crate::support::{Cluster, NodeConfig, SOON, run_at};

/// Configures a node to archive in `directory`, and to purge each task as soon as it is archived.
pub(crate) fn archive_and_purge(config: &mut NodeConfig, directory: &Path) {
    config.set_quoted("archive.url", directory);
    config.set_quoted("archive.flush_interval", "100ms");
    config.set_quoted("tasks.heartbeat", "200ms");
    config.set("tasks.retention_count", "0");
    config.set("tasks.failed_retention_count", "0");
}

/// Repeats a command until it exits with `code` and prints `text`. Lookups in the archive can time out on a busy machine.
pub(super) async fn prints(address: &str, args: &[&str], code: i32, text: &str) {
    until(&format!("{args:?} prints {text:?}"), SOON, async || {
        let ran = run_at(address, args).await;
        (ran.code == code && (ran.stdout.contains(text) || ran.stderr.contains(text))).then_some(())
    })
    .await;
}

/// Returns the contents of all files of one stream.
fn uploaded(directory: &Path, stream: &str) -> String {
    let mut gzip = std::process::Command::new("sh");
    gzip.args(["-c", r#"gzip -dc "$0"/*/"$1"/*/*.gz"#]).arg(directory).arg(stream);
    String::from_utf8_lossy(&gzip.output().unwrap().stdout).into_owned()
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
    prints(&address, &["task", "why", &failed[..8]], 0, "failed: exit 3; ").await;
    prints(&address, &["task", "why", &failed[..8]], 0, "; the task is archived").await;
    prints(&address, &["task", "retry", &failed], 1, "can no longer be retried").await;
    prints(&address, &["task", "show", &"f".repeat(32)], 4, "not found").await;
    until("the output and the audit entries are uploaded", SOON, async || {
        let texts = ["output", "audit"].map(|stream| uploaded(&directory, stream));
        texts.iter().all(|text| text.contains(&failed) && text.contains(&running)).then_some(())
    })
    .await;

    // The first task is purged, and the second is retained while it waits for its node.
    cluster.node_mut(other).stop().await;
    let address = cluster.node(&leader).address.clone();
    prints(&address, &["task", "logs", &failed], 0, "broken\n").await;
    prints(&address, &["task", "logs", "--attempt", "1", &running], 0, "begun\n").await;
    until("the stopped node's audit entry is listed once", SOON, async || {
        let audit: Value =
            serde_json::from_str(&run_at(&address, &["audit", "-o", "json"]).await.stdout).ok()?;
        let is_submission = |entry: &&Value| {
            entry["node"] == other && entry["on"].to_string().contains(&failed) && entry["call"] == "submit"
        };
        (audit["entries"].as_array()?.iter().filter(is_submission).count() == 1).then_some(())
    })
    .await;

    // The storage fails. Tasks still run, and a wait still gets the final state.
    until("a file replaces the directory", SOON, async || {
        // An upload can recreate the directory in between.
        let _ = std::fs::rename(&directory, storage.path().join(rand::random::<u64>().to_string()));
        std::fs::write(&directory, "").ok()
    })
    .await;
    prints(&address, &["task", "wait", &failed], 1, &format!("{failed}  failed")).await;
    assert_eq!(cluster.cli(&["task", "submit", "--wait", "--", "true"]).await.code, 0);
    until("the status reports the failure", SOON, async || {
        let status = cluster.node(&leader).status().await?;
        (status["archive"]["error"].is_string() && status["archive"]["backlog_tasks"].as_u64() > Some(0))
            .then_some(())
    })
    .await;
    assert!(cluster.node_mut(&leader).stop().await.0.success());
}
