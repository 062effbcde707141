//! Admission to the roster of failsafe mode when machines stop, return, are renamed or are replaced.

use std::fs;
use std::time::Duration;

use harness::{Disk, Keeper, until};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::failsafe::{PAST_THE_FENCE, Ticker, ready, reports, short_fence};
use crate::released::release::Release;
use crate::released::stored::coordination;
use crate::support::{Cluster, Node, SOON, run, run_at};

/// Gives a stopped node another name. It keeps its address, its configuration file and its data directory.
fn rename(node: &mut Node, name: &str) {
    node.configure(|config| config.set_quoted("node.id", name)).unwrap();
}

/// Waits until the status of `node` is degraded and prints `expected`, and then runs that command.
async fn follow_status(node: &Node, expected: &str) {
    until(&format!("the status prints {expected}"), SOON, async || {
        let status = node.status().await?;
        (status["command"]["line"] == expected && status["health"] == "degraded").then_some(())
    })
    .await;
    let args: Vec<_> = expected.split(' ').skip(1).collect();
    until(expected, SOON, async || (run_at(&node.address, &args).await.code == 0).then_some(())).await;
}

/// Returns the content of the node's `roster.json`.
fn stored(node: &Node) -> Value {
    serde_json::from_slice(&fs::read(node.data_dir.join("roster.json")).unwrap()).unwrap()
}

#[tokio::test]
async fn a_node_that_is_renamed_after_a_crash_retains_its_place_and_adopts_nothing() {
    let mut cluster = Cluster::start_with(1, |config| config.set_quoted("tasks.fence_after", "5m")).await;
    ready(&cluster, &["n1"]).await;
    let task = Ticker::start(&cluster, "n1").await;
    cluster.nodes[0].kill();
    rename(&mut cluster.nodes[0], "n7");
    cluster.nodes[0].spawn();
    ready(&cluster, &["n7"]).await;
    task.is_terminated().await;
    assert!(!cluster.nodes[0].log().contains("adopting attempts"));
}

#[tokio::test]
async fn new_nodes_wait_for_the_one_command_that_releases_crashed_nodes() {
    let mut cluster = Cluster::prepare(3, short_fence).await;
    cluster.nodes[..2].iter_mut().for_each(Node::spawn);
    ready(&cluster, &["n1", "n2"]).await;
    cluster.nodes[..2].iter_mut().for_each(Node::kill);
    cluster.nodes[2].spawn();
    let line = until("n3 awaits both", SOON, async || {
        let line = cluster.nodes[2].status().await?["command"]["line"].as_str()?.to_owned();
        ["taskd node release n1 n2", "taskd node release n2 n1"].contains(&line.as_str()).then_some(line)
    })
    .await;
    reports(&cluster, json!({ "pending": ["n3"], "problem": "n1 and n2 are absent" })).await;
    follow_status(&cluster.nodes[2], &line).await;
    ready(&cluster, &["n3"]).await;
}

#[tokio::test]
async fn the_replacement_of_the_last_node_waits_for_its_release_even_under_the_same_name() {
    let mut cluster = Cluster::prepare(2, short_fence).await;
    cluster.nodes[0].spawn();
    ready(&cluster, &["n1"]).await;
    cluster.nodes[0].kill();
    rename(&mut cluster.nodes[1], "n1");
    cluster.nodes[1].spawn();
    reports(&cluster, json!({ "pending": ["n1"], "awaited": ["n1"] })).await;
    // Wait longer than any delay after which a node replaces another with the same name.
    tokio::time::sleep(Duration::from_secs(6)).await;
    follow_status(&cluster.nodes[1], "taskd node release n1").await;
    ready(&cluster, &["n1"]).await;
}

#[tokio::test]
async fn a_clone_with_the_same_name_and_address_waits_for_a_release_unlike_a_rebooted_node() {
    const ON_MACHINE: &str = r#"mount --bind "$0/boot" /proc/sys/kernel/random/boot_id &&
        mount --bind "$0/net" /sys/class/net && exec "$@""#;
    let mut cluster = Cluster::prepare(1, short_fence).await;
    let machine = cluster.dir.path().join("machine");
    let Some(_mounted) = Disk::mount_or_skip(&machine, 64) else { return };
    fs::create_dir_all(machine.join("net/eth0/device")).unwrap();
    let node = &mut cluster.nodes[0];
    let taskd = std::mem::replace(&mut node.program, "unshare".into()).display().to_string();
    let config = node.config_path().display().to_string();
    node.typed(&[
        "--mount",
        "sh",
        "-c",
        ON_MACHINE,
        machine.to_str().unwrap(),
        &taskd,
        "serve",
        "--config",
        &config,
    ]);
    let boot = |node: &mut Node, number: u8, mac: &str| {
        fs::write(machine.join("boot"), format!("00000000-0000-0000-0000-00000000000{number}")).unwrap();
        fs::write(machine.join("net/eth0/address"), mac).unwrap();
        node.spawn();
    };
    boot(node, 1, "0a:01");
    ready(&cluster, &["n1"]).await;
    cluster.nodes[0].kill();
    boot(&mut cluster.nodes[0], 2, "0a:01");
    ready(&cluster, &["n1"]).await;
    let task = Ticker::start(&cluster, "n1").await;
    let removals = |node: &Node| node.log().matches("removed a stale znode").count();
    let before = removals(&cluster.nodes[0]);
    cluster.nodes[0].kill();

    boot(&mut cluster.nodes[0], 3, "0a:02");
    reports(&cluster, json!({ "pending": ["n1"], "awaited": ["n1"] })).await;
    tokio::time::sleep(PAST_THE_FENCE).await;
    let attempts = async || {
        let shown = cluster.cli(&["task", "show", &task.id, "-o", "json"]).await.stdout;
        serde_json::from_str::<Value>(&shown).unwrap()["attempts"].take()
    };
    assert_eq!(attempts().await[0]["end"], Value::Null, "the original may still run the attempt");
    assert!(removals(&cluster.nodes[0]) <= before, "the original may still use its session");
    follow_status(&cluster.nodes[0], "taskd node release n1").await;
    ready(&cluster, &["n1"]).await;
    until("the task runs again", SOON, async || attempts().await.get(1).map(drop)).await;
}

#[tokio::test]
async fn a_successor_is_admitted_after_a_graceful_stop_while_promises_are_in_force() {
    let mut cluster = Cluster::prepare(2, |config| config.set_quoted("tasks.fence_after", "5m")).await;
    cluster.nodes[0].spawn();
    ready(&cluster, &["n1"]).await;
    // After a crash, n1 assumes that it has made promises for five minutes.
    cluster.nodes[0].kill();
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    cluster.nodes[0].stop().await;
    cluster.nodes[1].spawn();
    reports(&cluster, json!({ "roster": ["n1", "n2"], "pending": [], "problem": "n1 is absent" })).await;
    until("the doctor names the release", SOON, async || {
        let doctor = run_at(&cluster.nodes[1].address, &["doctor", "-o", "json"]).await.stdout;
        (doctor.contains("failsafe-unavailable") && doctor.contains("taskd node release n1")).then_some(())
    })
    .await;
    for command in ["forget", "release"] {
        until(command, SOON, async || (cluster.cli(&["node", command, "n1"]).await.code == 0).then_some(()))
            .await;
    }
    ready(&cluster, &["n2"]).await;
}

#[tokio::test]
async fn a_second_node_with_the_same_name_leaves_the_roster_unchanged() {
    let mut cluster = Cluster::prepare(3, short_fence).await;
    cluster.nodes[..2].iter_mut().for_each(Node::spawn);
    ready(&cluster, &["n1", "n2"]).await;
    let before = stored(&cluster.nodes[0])["roster"].take();
    rename(&mut cluster.nodes[2], "n2");
    cluster.nodes[2].spawn();
    until("the second n2 is rejected", SOON, async || {
        let problem = cluster.nodes[2].status().await?["failsafe"]["problem"].take();
        (problem == "the roster lists a different node named n2").then_some(())
    })
    .await;
    assert_eq!(stored(&cluster.nodes[0])["roster"], before);
    assert_eq!(stored(&cluster.nodes[2])["roster"], Value::Null);

    cluster.nodes[1].stop().await;
    ready(&cluster, &["n1", "n2"]).await;
    assert_eq!(stored(&cluster.nodes[0])["roster"][1]["n2"]["address"], cluster.nodes[2].address);
}

#[tokio::test]
async fn a_node_that_stopped_gracefully_promises_when_it_returns_during_an_outage() {
    let mut keeper = Keeper::start().await;
    let mut cluster = Cluster::on(&keeper.hosts(), 2, |config| {
        short_fence(config);
        config.set_quoted("tasks.fence_after", "10s");
    })
    .started()
    .await;
    ready(&cluster, &["n1", "n2"]).await;
    let task = Ticker::start(&cluster, "n1").await;
    cluster.nodes[1].stop().await;
    keeper.kill().await;
    cluster.nodes[1].spawn();
    task.outlasts(Duration::from_secs(12)).await;
}

#[tokio::test]
async fn a_rebooted_node_trusts_neither_the_roster_nor_the_promises_on_its_disk() {
    let mut keeper = Keeper::start().await;
    let cluster = Cluster::on(&keeper.hosts(), 1, |config| config.set_quoted("tasks.fence_after", "5m"));
    let mut cluster = cluster.started().await;
    ready(&cluster, &["n1"]).await;
    let node = &mut cluster.nodes[0];
    node.kill();
    keeper.kill().await;
    let mut image = stored(node);
    (image["owner"]["lock"], image["promise_ms"]) = (json!("an earlier boot"), json!(0));
    fs::write(node.data_dir.join("roster.json"), image.to_string()).unwrap();
    node.configure(|config| config.set_quoted("tasks.fence_after", "1m")).unwrap();
    node.spawn();
    until("the copy is discarded", SOON, async || stored(node)["roster"].is_null().then_some(())).await;
    assert_eq!(stored(node)["promise_ms"], 60_000);

    keeper.start_again().await;
    ready(&cluster, &["n1"]).await;
    let current = stored(&cluster.nodes[0]);
    assert_eq!((&current["identity"], &current["promise_ms"]), (&image["identity"], &json!(300_000)));
}

#[tokio::test]
async fn a_roster_that_was_restored_in_place_is_distrusted_until_zookeeper_confirms_it() {
    let mut keeper = Keeper::start().await;
    let cluster = Cluster::on(&keeper.hosts(), 1, |config| config.set_quoted("tasks.fence_after", "5m"));
    let mut cluster = cluster.started().await;
    ready(&cluster, &["n1"]).await;
    let node = &mut cluster.nodes[0];
    node.kill();
    keeper.kill().await;
    let mut backup = stored(node);
    (backup["written_s"], backup["promise_ms"]) =
        (json!(backup["written_s"].as_u64().unwrap() - 60), json!(0));
    fs::write(node.data_dir.join("roster.json"), backup.to_string()).unwrap();
    node.configure(|config| config.set_quoted("tasks.fence_after", "1m")).unwrap();
    node.spawn();
    until("the copy is discarded", SOON, async || stored(node)["roster"].is_null().then_some(())).await;

    // The next daemon finds a file that a daemon wrote, and must still compare it with the roster.
    node.kill();
    node.spawn();
    keeper.start_again().await;
    ready(&cluster, &["n1"]).await;
    let current = stored(&cluster.nodes[0]);
    assert_eq!((&current["identity"], &current["promise_ms"]), (&backup["identity"], &json!(300_000)));
}

#[tokio::test]
async fn a_slow_first_read_does_not_change_the_identity() {
    let mut cluster = Cluster::start_with(1, short_fence).await;
    ready(&cluster, &["n1"]).await;
    cluster.nodes[0].kill();
    let (path, before) = (cluster.nodes[0].data_dir.join("roster.json"), stored(&cluster.nodes[0]));
    let pipe = path.with_extension("pipe");
    nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
    fs::remove_file(&path).unwrap();
    fs::hard_link(&pipe, &path).unwrap();
    cluster.nodes[0].spawn();
    cluster.nodes[0].logged("cannot read roster.json", 1, SOON).await;
    fs::remove_file(&path).unwrap();
    fs::write(&path, before.to_string()).unwrap();
    fs::write(&pipe, before.to_string()).unwrap();
    ready(&cluster, &["n1"]).await;
    assert_eq!(stored(&cluster.nodes[0])["identity"], before["identity"]);
}

#[tokio::test]
async fn a_node_on_a_full_disk_rejoins_and_admits_another_node() {
    let mut keeper = Keeper::start().await;
    let mut cluster = Cluster::on(&keeper.hosts(), 2, short_fence);
    let Some(disk) = Disk::mount_or_skip(&cluster.nodes[0].data_dir, 16 * 1024) else { return };
    cluster.nodes[0].spawn();
    ready(&cluster, &["n1"]).await;
    disk.fill().unwrap();
    keeper.kill().await;
    until("the session has expired", SOON, async || {
        (cluster.nodes[0].status().await?["condition"]["kind"] == "rejoining").then_some(())
    })
    .await;
    keeper.start_again().await;
    cluster.nodes[1].spawn();
    ready(&cluster, &["n1", "n2"]).await;
}

#[tokio::test]
async fn failsafe_mode_is_not_ready_while_a_node_could_not_promise() {
    let cluster =
        Cluster::start_with(2, |config| config.set_quoted("coordination.session_timeout", "30s")).await;
    ready(&cluster, &["n1", "n2"]).await;
    cluster.nodes[1].signal(Signal::SIGSTOP);
    until("n1 reports n2", SOON, async || {
        cluster.nodes[0].status().await?["failsafe"]["problem"].as_str()?.contains("n2").then_some(())
    })
    .await;
    cluster.nodes[1].signal(Signal::SIGCONT);
    ready(&cluster, &["n1", "n2"]).await;
}

#[tokio::test]
async fn nodes_that_find_a_restored_cluster_stop_promising() {
    let mut keeper = Keeper::start().await;
    let (empty, target) = (keeper.backup(), format!("{}/taskd", keeper.hosts()));
    let cluster = Cluster::on(&keeper.hosts(), 2, short_fence).started().await;
    ready(&cluster, &["n1", "n2"]).await;
    let task = Ticker::start(&cluster, "n1").await;
    let file = cluster.dir.path().join("snapshot");
    let snapshot = async |command| {
        let ran = run(&["snapshot", command, file.to_str().unwrap(), "--coordination", &target]).await;
        assert_eq!(ran.code, 0, "{ran:?}");
    };
    snapshot("save").await;
    keeper.restore(empty.path()).await;
    task.outlasts(PAST_THE_FENCE).await;

    snapshot("restore").await;
    task.is_terminated().await;
    reports(&cluster, json!({ "problem": "ZooKeeper now contains a different cluster" })).await;
    for node in &cluster.nodes {
        assert_eq!(stored(node)["roster"], Value::Null);
        assert!(!node.status().await.unwrap()["remedy"].to_string().contains("do not stop"));
    }
}

#[tokio::test]
async fn all_nodes_of_a_restored_cluster_are_admitted_without_waiting_for_the_fence() {
    let release = Release::all().into_iter().find(|release| release.name() == "3").unwrap();
    let cluster = Cluster::prepare(2, |config| config.set_quoted("tasks.fence_after", "5m")).await;
    let (snapshot, target) = (release.path("snapshot"), coordination(&cluster));
    let ran = run(&["snapshot", "restore", snapshot.to_str().unwrap(), "--coordination", &target]).await;
    assert_eq!(ran.code, 0, "{ran:?}");
    ready(&cluster.started().await, &["n1", "n2"]).await;
}
