//! Full disks: a node starts again, and a keeper continues while submissions are rejected.

use std::fs;

use harness::{Disk, until};

use crate::embedded::Keeper;
use crate::support::{Cluster, Ran, SOON, free_addresses};

#[tokio::test]
async fn a_node_starts_on_a_full_disk() {
    let mut cluster = Cluster::embedded(|_| ());
    let data_dir = cluster.nodes[0].data_dir.clone();
    let Some(disk) = Disk::mount_or_skip(&data_dir, 16 * 1024) else { return };
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;

    // The task fills the disk and exits while no daemon runs.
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

/// Waits until the status reports that the keeper's disk is full.
async fn reports_full(cluster: &Cluster) {
    let status = until("the status names the disk", SOON, async || {
        let status = cluster.nodes[0].status().await?;
        status.to_string().contains("keeper's disk is nearly full").then_some(status)
    });
    assert_eq!(status.await["health"], "degraded");
}

/// Submits a task that never starts.
async fn submit_waiting(cluster: &Cluster, payload: &str) -> Ran {
    cluster.cli(&["task", "submit", "--kind", "sleep", "--label", "node=n9", "--payload", payload]).await
}

async fn accepts_again(cluster: &Cluster) {
    let accepts = async || (submit_waiting(cluster, "1s").await.code == 0).then_some(());
    until("submissions are accepted", SOON, accepts).await;
}

#[tokio::test]
async fn a_backlog_is_rejected_before_it_fills_the_disk_of_an_embedded_keeper() {
    let mut cluster = Cluster::embedded(|_| ());
    let data_dir = cluster.nodes[0].data_dir.clone();
    let Some(disk) = Disk::mount_or_skip(&data_dir, 8 * 1024) else { return };
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    let leader = cluster.leader(&cluster.nodes[0]).await;

    let (payload, mut accepted) = ("x".repeat(100_000), Vec::new());
    let rejected = loop {
        match submit_waiting(&cluster, &payload).await {
            ran if ran.code == 0 => accepted.push(ran.stdout.trim().to_owned()),
            ran => break ran,
        }
    };
    assert!(accepted.len() >= 15, "only {} tasks fit: {rejected:?}", accepted.len());
    rejected.refused(rejected.code, &["keeper's disk", data_dir.to_str().unwrap(), "Free up disk space"]);
    until("the status names the disk", SOON, async || {
        cluster.nodes[0].status().await?.to_string().contains("on the embedded keeper's disk").then_some(())
    })
    .await;
    let small = cluster.submit(&["--", "true"]).await;
    cluster.reaches(&small, &["succeeded"]).await;

    disk.fill().unwrap();
    reports_full(&cluster).await;
    assert_eq!(cluster.cli(&["task", "cancel", &accepted[0]]).await.code, 0);
    disk.free().unwrap();
    for id in &accepted[1..8] {
        assert_eq!(cluster.cli(&["task", "cancel", id]).await.code, 0);
    }
    accepts_again(&cluster).await;
    assert_eq!(cluster.leader(&cluster.nodes[0]).await, leader);
}

#[tokio::test]
async fn work_and_elections_continue_while_another_writer_fills_the_disk_of_a_keeper() {
    let dir = tempfile::tempdir().unwrap();
    let Some(disk) = Disk::mount_or_skip(dir.path(), 32 * 1024) else { return };
    let (address, data_dir) = (free_addresses(1).remove(0), dir.path().join("keeper"));
    let keeper = Keeper::spawn_by(&data_dir, &address, |taskd| taskd);
    keeper.serves().await;
    let mut cluster = Cluster::on(&address, 1, |_| ()).started().await;
    let gate = cluster.dir.path().join("gate");
    let first =
        cluster.submit(&["--", "sh", "-c", &format!("until [ -e {gate:?} ]; do sleep 0.05; done")]).await;
    let second = cluster.submit(&["--after", &first, "--", "true", &"x".repeat(20_000)]).await;
    cluster.reaches(&first, &["running"]).await;

    disk.fill().unwrap();
    reports_full(&cluster).await;
    let rejected = until("submissions are rejected", SOON, async || {
        Some(submit_waiting(&cluster, "1s").await).filter(|ran| ran.code != 0)
    })
    .await;
    rejected.refused(rejected.code, &["keeper's disk", data_dir.to_str().unwrap(), "Free up disk space"]);
    fs::write(&gate, "").unwrap();
    assert_eq!(cluster.reaches(&second, &["succeeded"]).await["attempt_count"], 1);

    cluster.nodes[0].stop().await;
    cluster.nodes[0].spawn();
    reports_full(&cluster).await;
    assert_eq!(cluster.task(&first).await["state"], "succeeded");

    disk.free().unwrap();
    accepts_again(&cluster).await;
    cluster.healthy(1).await;
}
