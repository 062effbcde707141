//! A node whose disk is full starts again, also with the embedded keeper.

use std::fs;

use harness::{Disk, until};

use crate::support::{Cluster, SOON};

#[tokio::test]
async fn a_node_starts_on_a_full_disk() {
    let mut cluster = Cluster::embedded(|_| ());
    let data_dir = cluster.nodes[0].data_dir.clone();
    let Some(disk) = Disk::mount_or_skip(&data_dir, 16 * 1024) else { return };
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;

    // The task fills the disk and ends while no daemon runs.
    let gate = cluster.dir.path().join("gate");
    let script = format!("echo up; until [ -e {gate:?} ]; do sleep 0.05; done; cat /dev/zero >scratch; true");
    let id = cluster.submit(&["--", "sh", "-c", &script]).await;
    let runs = async || cluster.cli(&["task", "logs", &id]).await.stdout.contains("up").then_some(());
    until("the task runs", SOON, runs).await;
    cluster.nodes[0].kill();
    fs::write(&gate, "").unwrap();
    let attempt = data_dir.join(format!("runner/attempts/{id}.1"));
    until("the task has ended", SOON, async || attempt.join("exit.json").exists().then_some(())).await;
    assert!(fs::write(data_dir.join("more"), "data").is_err());

    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    assert_eq!(cluster.reaches(&id, &["succeeded"]).await["attempt_count"], 1);
    assert!(!attempt.join("work").exists());

    // A file that does not belong to taskd fills the disk.
    cluster.nodes[0].stop().await;
    disk.fill().unwrap();
    cluster.nodes[0].spawn();
    cluster.nodes[0].logged("releasing the space reserved for startup", 1, SOON).await;
    let serves = async || (cluster.cli(&["task", "show", &id]).await.code == 0).then_some(());
    until("the node serves requests", SOON, serves).await;
}
