//! A cluster that archives to moto. `cargo xtask faults --parts history` runs the long version against SeaweedFS.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use harness::cluster::Host;
use harness::{Flow, Interrupt, Proxy, s3, until};
use serde_json::{Value, json};

use crate::support::{Cluster, run_at};

/// The deadline of waits that can include a timeout of the archive's requests and a backoff.
const WITHIN: Duration = Duration::from_secs(90);

/// Returns the directory into which `cargo xtask test --all` installs moto and DuckDB, or skips the test.
pub(crate) fn python_packages() -> Option<PathBuf> {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("tools").join("archive");
    if dir.join(".installed").exists() {
        return Some(dir);
    }
    harness::skip("moto and DuckDB are missing: `cargo xtask test --all` installs them");
    None
}

/// Submits tasks, waits until they have succeeded, and returns their IDs.
async fn run_batch(cluster: &Cluster, tasks: Vec<Value>) -> Vec<String> {
    let file = cluster.dir.path().join("batch.json");
    std::fs::write(&file, Value::from(tasks).to_string()).unwrap();
    let submitted =
        cluster.cli(&["task", "submit", "--batch", file.to_str().unwrap(), "-o", "json"]).await.json();
    let ids: Vec<_> = submitted["tasks"].as_array().unwrap().iter().map(id).collect();
    let waited =
        cluster.cli(&[vec!["task", "wait"], ids.iter().map(String::as_str).collect()].concat()).await;
    assert_eq!(waited.code, 0, "{waited:?}");
    ids
}

fn id(task: &Value) -> String {
    task["id"].as_str().unwrap().to_owned()
}

// The keeper and the proxy need their own thread, because the S3 client blocks.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn history_survives_an_outage_and_the_loss_of_the_leader_with_its_disk() {
    let Some(packages) = python_packages() else { return };
    let Some(_) = harness::program_or_skip("curl") else { return };
    let dir = tempfile::tempdir().unwrap();
    let mut store = s3::Server::moto(&packages, dir.path(), &Host::Child).unwrap();
    store.start(&Interrupt::default()).unwrap();
    let rows = |stream| store.records(&store.files(stream).unwrap()).unwrap();
    let proxy = Proxy::start(store.address()).await;
    let cluster = Cluster::start_with(3, |config| {
        store.configure(config, &proxy.hosts());
        config.set_quoted("archive.flush_interval", "500ms");
        config.set("tasks.retention_count", "0");
        config.set("node.labels", &format!("{{ name = {:?} }}", config.id));
    });
    let mut cluster = cluster.await;

    let on_node = |node: &str| json!({ "command": ["echo", "from", node], "labels": { "name": node } });
    let commands = run_batch(&cluster, cluster.nodes.iter().map(|node| on_node(&node.id)).collect()).await;
    until("every node has uploaded its output", WITHIN, async || {
        let ended = rows("output").into_iter().filter(|row| row["is_last"] == true);
        (ended.map(|row| row["node"].to_string()).collect::<BTreeSet<_>>().len() == 3).then_some(())
    })
    .await;

    // Uploads still arrive but are never confirmed, so the next leader has to repeat the open batch.
    proxy.set(|faults| faults.to_client = Flow::Drop);
    let noops = run_batch(&cluster, vec![json!({ "kind": "noop" }); 20]).await;
    let leader = until("the status reports the backlog", WITHIN, async || {
        let status = cluster.nodes[0].status().await?;
        let leader = status["leader"]["node"].as_str()?.to_owned();
        (status["archive"]["backlog_tasks"].as_u64()? >= 20).then_some(leader)
    })
    .await;
    let leader = cluster.nodes.iter().position(|node| node.id == leader).unwrap();
    let destroyed = cluster.nodes.remove(leader);
    let (name, data_dir) = (destroyed.id.clone(), destroyed.data_dir.clone());
    drop(destroyed);
    until("the disk is deleted", WITHIN, async || removal::remove(&data_dir).ok()).await;
    proxy.replace(|_| ());

    let mut expected = [commands.as_slice(), &noops].concat();
    expected.sort();
    let listed = until("every task exists only in the archive", WITHIN, async || {
        let ran = cluster.cli(&["task", "list", "--history", "-o", "json"]).await;
        let tasks = (ran.code == 0).then(|| ran.json()["tasks"].take())?;
        let tasks = tasks.as_array().unwrap();
        tasks.iter().all(|task| task["archived"] == true).then(|| tasks.clone())
    })
    .await;
    for (source, tasks) in [("the history", listed), ("the files", rows("tasks"))] {
        let mut ids: Vec<_> = tasks.iter().map(id).collect();
        ids.sort();
        assert_eq!(ids, expected, "{source} must contain each task once");
    }
    for node in &cluster.nodes {
        let logs = until("the output of the destroyed node is readable", WITHIN, async || {
            Some(run_at(&node.address, &["task", "logs", &commands[leader]]).await)
                .filter(|ran| ran.code == 0)
        });
        assert_eq!(logs.await.stdout, format!("from {name}\n"));
    }
}
