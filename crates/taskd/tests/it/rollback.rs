//! A coordination service that has reverted to an older state: detection, and `taskd cluster accept-rollback`.

use std::fs;
use std::io::Write as _;
use std::path::PathBuf;

use harness::{Keeper, until};
use serde_json::Value;

use crate::support::{Cluster, Node, NodeConfig, SOON, lines};

fn short_fences(config: &mut NodeConfig) {
    config.set("tasks.heartbeat", "\"250ms\"");
    config.set("tasks.kill_grace", "\"500ms\"");
    config.set("tasks.fence_after", "\"6s\"");
    config.set("tasks.restart_extension", "\"0s\"");
}

/// Waits until `node` reports the rollback with its hint.
async fn reports_rollback(node: &Node) {
    let status = until("the node reports the rollback", SOON, async || {
        node.status().await.filter(|status| status["summary"].as_str().unwrap().contains("was rolled back"))
    })
    .await;
    assert_eq!(status["health"], "no_leader", "{status:#}");
    assert_eq!(status["command"]["line"], "taskd cluster accept-rollback", "{status:#}");
}

async fn accept(cluster: &Cluster) -> Value {
    let ran = cluster.cli(&["cluster", "accept-rollback", "-o", "json"]).await;
    assert_eq!(ran.code, 0, "{ran:?}");
    ran.json()
}

/// Returns the epoch in a fencing token.
fn epoch_of(token: &str) -> u64 {
    token.split(':').nth(1).unwrap().trim().parse().unwrap()
}

/// Runs a task and returns the epoch of its fencing token.
async fn run_task(cluster: &Cluster) -> u64 {
    let ran = cluster.cli(&["task", "submit", "--wait", "--", "sh", "-c", "echo $TASKD_TOKEN"]).await;
    assert_eq!(ran.code, 0, "{ran:?}");
    epoch_of(&ran.stdout)
}

/// Returns whether `node` has seen a log segment beyond those in `stats`. Marks count segments, which are numbered from 0.
fn has_seen_more(node: &Node, stats: &Value) -> bool {
    marked_segment(node) > stats["tail"].as_u64().unwrap() + 1
}

/// Returns the number of log segments in the mark of `node`.
fn marked_segment(node: &Node) -> u64 {
    let slots = lines(&node.data_dir.join("mark"));
    let slots = slots.iter().filter_map(|line| serde_json::from_str::<Value>(line.split_once(' ')?.1).ok());
    slots.filter_map(|slot| slot["mark"]["seen"]["log"].as_u64()).max().unwrap_or(0)
}

#[tokio::test]
async fn after_a_restore_work_resumes_with_higher_tokens_and_without_overlap() {
    let mut keeper = Keeper::start().await;
    let mut cluster = Cluster::on(&keeper.hosts(), 2, short_fences).started().await;
    let (leader, _) = cluster.leader(&cluster.nodes[0]).await;
    let follower = if leader == "n1" { "n2" } else { "n1" };
    let gate = cluster.submit(&["--lock", "gate", "--", "sleep", "1000"]).await;
    cluster.reaches(&gate, &["running"]).await;
    let rerun =
        cluster.submit(&["--lock", "gate", "--require", &format!("node={follower}"), "--", "true"]).await;
    let backup = keeper.backup();
    let config = cluster.nodes[0].config_path().to_str().unwrap();
    let stats = crate::support::run(&["db", "stats", "-o", "json", "--config", config]).await.json();

    // All of this is lost, within one epoch. The restored log has `rerun` as queued, and its node knows the attempt.
    assert_eq!(cluster.cli(&["task", "cancel", &gate]).await.code, 0);
    cluster.reaches(&rerun, &["succeeded"]).await;
    let journal = cluster.dir.path().join("journal");
    let write = |name: &str| format!("echo {name} $TASKD_TOKEN >>{}", journal.display());
    let holder = format!("trap '' TERM; while :; do {}; sleep 0.05; done", write("old"));
    let on_leader = format!("node={leader}");
    let lost = cluster.submit(&["--lock", "disk", "--require", &on_leader, "--", "sh", "-c", &holder]).await;
    until("the holder runs, and the follower has seen the log grow", SOON, async || {
        let has_seen = has_seen_more(cluster.node(follower), &stats);
        (has_seen && !lines(&journal).is_empty()).then_some(())
    })
    .await;
    // The holder survives its daemon, so only its fence terminates it, and only the follower has evidence.
    cluster.node_mut(&leader).kill();
    keeper.restore(backup.path()).await;
    reports_rollback(cluster.node(follower)).await;

    let accepted = accept(&cluster).await;
    assert!(accepted["evidence"].as_str().unwrap().contains("of the task log"), "{accepted:#}");
    let holder = format!("{0}; sleep 0.3; {0}", write("new"));
    let new = cluster.submit(&["--lock", "disk", "--", "sh", "-c", &holder]).await;
    cluster.reaches(&new, &["succeeded"]).await;
    let journal = lines(&journal);
    let (old, new) = journal.split_at(journal.iter().position(|line| line.starts_with("new")).unwrap());
    assert!(new.iter().all(|line| line.starts_with("new")), "two holders of one lock: {new:?}");
    assert!(epoch_of(&new[0]) > epoch_of(&old[0]) + 1_000, "{} follows {}", new[0], old[0]);
    assert_eq!(cluster.cli(&["task", "show", &lost]).await.code, 4);

    // The former leader returns with a mark from before the rollback.
    cluster.node_mut(&leader).spawn();
    cluster.cli(&["task", "cancel", &gate]).await;
    cluster.reaches(&rerun, &["succeeded"]).await;
    assert_eq!(cluster.healthy(2).await["leader"]["epoch"], accepted["epoch"]);
    assert_eq!(accept(&cluster).await["evidence"], Value::Null);
    let audit = cluster.cli(&["audit", "-o", "json"]).await.stdout;
    assert!(audit.contains("accept_rollback") && audit.contains("of the task log"), "{audit}");
}

#[tokio::test]
#[ignore = "long: slow scenario"]
async fn a_second_restore_during_the_wait_fails_the_command() {
    let mut keeper = Keeper::start().await;
    let cluster = Cluster::on(&keeper.hosts(), 1, |_| ()).started().await;
    let (node, backup) = (&cluster.nodes[0], keeper.backup());
    let config = node.config_path().to_str().unwrap();
    let stats = crate::support::run(&["db", "stats", "-o", "json", "--config", config]).await.json();
    run_task(&cluster).await;
    until("the node has seen the log grow", SOON, async || has_seen_more(node, &stats).then_some(())).await;
    keeper.restore(backup.path()).await;
    reports_rollback(node).await;

    let restore_again = async {
        until("the rollback is accepted", SOON, async || {
            node.status().await?["summary"].as_str()?.contains("the data loss was accepted").then_some(())
        })
        .await;
        keeper.restore(backup.path()).await;
    };
    let (ran, ()) = tokio::join!(cluster.cli(&["cluster", "accept-rollback"]), restore_again);
    assert!(
        ran.code != 0 && ran.stderr.contains("another rollback was detected; run the command again"),
        "{ran:?}"
    );
}

#[tokio::test]
#[ignore = "long: slow scenario"]
async fn the_wait_includes_the_tolerance_of_a_task_that_the_restored_state_lacks() {
    let mut keeper = Keeper::start().await;
    let cluster = Cluster::on(&keeper.hosts(), 1, short_fences).started().await;
    let (node, backup) = (&cluster.nodes[0], keeper.backup());
    let config = node.config_path().to_str().unwrap();
    let stats = crate::support::run(&["db", "stats", "-o", "json", "--config", config]).await.json();
    let script = r#"while [ -e "$0" ]; do sleep 0.1; done"#;
    let id = cluster.submit(&["--disconnect-tolerance", "1h", "--", "sh", "-c", script, config]).await;
    cluster.reaches(&id, &["running"]).await;
    until("the mark includes the task and its tolerance", SOON, async || {
        let has_tolerance = lines(&node.data_dir.join("mark")).concat().contains(r#""tolerance_ms":3600000"#);
        (has_tolerance && has_seen_more(node, &stats)).then_some(())
    })
    .await;
    keeper.restore(backup.path()).await;
    reports_rollback(node).await;

    let accepted = cluster.cli(&["cluster", "accept-rollback", "--no-wait", "-o", "json"]).await.json();
    assert!((3_400_000..3_700_000).contains(&accepted["resumes_in_ms"].as_u64().unwrap()), "{accepted:#}");
    assert!(accepted["tolerance_ms"].as_u64().unwrap() > 3_400_000, "{accepted:#}");
    let repeated = cluster.cli(&["cluster", "accept-rollback", "--no-wait"]).await;
    assert!(repeated.stdout.contains("--ignore-tolerance"), "{repeated:?}");

    let ran = cluster.cli(&["cluster", "accept-rollback", "--ignore-tolerance", "-o", "json"]).await;
    assert!(ran.code == 0 && !ran.stderr.contains("--ignore-tolerance"), "{ran:?}");
    assert!(ran.json()["epoch"].as_u64().unwrap() > 1_000, "{ran:?}");
    let audit = cluster.cli(&["audit", "-o", "json"]).await.stdout;
    assert_eq!(audit.matches("--ignore-tolerance").count(), 1, "{audit}");
}

/// Returns the newest log file of the embedded keeper.
fn keeper_log(node: &Node) -> PathBuf {
    let files = fs::read_dir(node.data_dir.join("keeper")).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.file_name().unwrap().to_str().unwrap().starts_with("log.")).max().unwrap()
}

/// Returns the length of a keeper's log file without its preallocated space.
fn used_bytes(log: &PathBuf) -> u64 {
    fs::read(log).unwrap().iter().rposition(|byte| *byte != 0).unwrap() as u64 + 1
}

#[tokio::test]
#[ignore = "long: slow scenario"]
async fn a_truncated_keeper_log_is_detected_and_a_torn_write_is_not() {
    let mut cluster = Cluster::embedded(|config| {
        short_fences(config);
        config.set("tasks.fence_after", "\"3s\"");
        config.set("coordination.session_timeout", "\"2s\"");
        config.set("coordination.tick", "\"500ms\"");
        config.set("coordination.margin", "\"600ms\"");
    })
    .started()
    .await;
    let kept = cluster.submit(&["--delay", "1h", "--", "true"]).await;

    // A crash in the middle of a write that was never acknowledged.
    cluster.nodes[0].kill();
    let log = keeper_log(&cluster.nodes[0]);
    let mut file = fs::File::options().write(true).open(&log).unwrap();
    std::io::Seek::seek(&mut file, std::io::SeekFrom::Start(used_bytes(&log) + 32)).unwrap();
    file.write_all(&[0x5a; 7]).unwrap();
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;

    let before = run_task(&cluster).await;
    let log = keeper_log(&cluster.nodes[0]);
    let cut = used_bytes(&log);
    let lost = cluster.submit(&["--delay", "1h", "--", "true"]).await;
    assert!(cluster.nodes[0].stop().await.0.success());
    fs::File::options().write(true).open(&log).unwrap().set_len(cut).unwrap();
    // The report survives a restart.
    for _ in 0..2 {
        cluster.nodes[0].kill();
        cluster.nodes[0].spawn();
        reports_rollback(&cluster.nodes[0]).await;
    }
    cluster.cli(&["task", "list"]).await.refused(5, &["was rolled back"]);

    accept(&cluster).await;
    assert!(run_task(&cluster).await > before + 1_000);
    assert_eq!(cluster.task(&kept).await["state"], "scheduled");
    assert_eq!(cluster.cli(&["task", "show", &lost]).await.code, 4);
}

#[tokio::test]
#[ignore = "long: slow scenario"]
async fn a_node_starts_without_a_usable_mark_and_acts_once_it_can_write_one() {
    let mut cluster = Cluster::embedded(|_| ()).started().await;
    let mark = cluster.nodes[0].data_dir.join("mark");
    cluster.nodes[0].stop().await;
    fs::remove_file(&mark).unwrap();
    fs::create_dir(&mark).unwrap();
    cluster.nodes[0].spawn();
    until("the node reports that it cannot write", SOON, async || {
        let status = cluster.nodes[0].status().await?;
        let says = status["summary"].as_str()?.contains("cannot record the epoch");
        (says && status["health"] == "no_leader").then_some(())
    })
    .await;
    fs::remove_dir(&mark).unwrap();
    cluster.healthy(1).await;

    cluster.nodes[0].stop().await;
    fs::write(&mark, "garbage").unwrap();
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    run_task(&cluster).await;
    assert!(marked_segment(&cluster.nodes[0]) > 0, "the damaged mark is replaced");
}
