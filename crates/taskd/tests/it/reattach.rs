//! Running tasks survive their daemon, with real nodes and processes. The daemon is killed and restarted, restarted gracefully,
//! absent during a leader change, and absent for too long.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::support::{Cluster, SOON, lines};
use harness::until;
use nix::sys::signal::Signal;

/// The shortest fence that a kill grace of 2 s permits.
const FENCE_AFTER: Duration = Duration::from_secs(5);

/// Submits a task on `node` that logs its start and exit, to its output and to a record file, and exits once `gate` exists.
async fn gated(cluster: &Cluster, node: &str, gate: &str) -> String {
    let dir = cluster.dir.path().display();
    let script = format!(
        "echo begun; echo \"begin $TASKD_TASK_ID $TASKD_ATTEMPT $TASKD_NODE\" >> {dir}/record\n\
         until [ -e {dir}/{gate} ]; do sleep 0.05; done\n\
         echo ended; echo \"end $TASKD_TASK_ID $TASKD_ATTEMPT $TASKD_NODE\" >> {dir}/record"
    );
    let label = format!("node={node}");
    let id = cluster.submit(&["--label", &label, "--", "sh", "-c", &script]).await;
    until("the task has begun", SOON, async || (record(cluster, &id).len() == 1).then_some(())).await;
    id
}

/// Returns the lines that a task has recorded, without its ID.
fn record(cluster: &Cluster, id: &str) -> Vec<String> {
    let lines = lines(&cluster.dir.path().join("record"));
    lines.iter().filter(|line| line.contains(id)).map(|line| line.replace(&format!("{id} "), "")).collect()
}

fn open_gate(cluster: &Cluster, gate: &str) {
    std::fs::write(cluster.dir.path().join(gate), "").unwrap();
}

/// Checks that a task ran to completion in one attempt, with all of its output.
async fn ran_once(cluster: &Cluster, id: &str, node: &str) {
    let task = cluster.reaches(id, &["succeeded"]).await;
    assert_eq!(task["attempt_count"], 1, "{task:#}");
    assert_eq!(record(cluster, id), [format!("begin 1 {node}"), format!("end 1 {node}")]);
    let output = cluster.cli(&["task", "logs", id]).await;
    assert_eq!(output.stdout, "begun\nended\n", "{output:?}");
}

/// The tasks of both a follower and the leader are unaffected when their daemons are killed, even across a leader change.
#[tokio::test]
async fn a_killed_daemon_is_restarted_and_its_tasks_go_on() {
    let mut cluster = Cluster::start(3).await;
    let (leader, _) = cluster.leader(&cluster.nodes[0]).await;
    let followers: Vec<_> = cluster.nodes.iter().map(|n| n.id.clone()).filter(|id| *id != leader).collect();
    let follower = followers[0].clone();
    let ids = [gated(&cluster, &follower, "gate").await, gated(&cluster, &leader, "gate").await];
    let alone = gated(&cluster, &follower, "alone").await;
    let others = cluster.node(&follower).shims();

    cluster.node_mut(&follower).kill();
    // One task exits while its daemon is down.
    open_gate(&cluster, "alone");
    until("the end of the one", SOON, async || (record(&cluster, &alone).len() == 2).then_some(())).await;
    cluster.node_mut(&leader).kill();
    let (new, _) = cluster.leader(cluster.node(&followers[1])).await;
    assert_ne!(new, leader);
    for id in [&leader, &follower] {
        cluster.node_mut(id).spawn();
    }
    cluster.healthy(3).await;
    ran_once(&cluster, &alone, &follower).await;
    for id in &ids {
        let task = cluster.task(id).await;
        assert_eq!((&task["state"], &task["attempt_count"]), (&"running".into(), &1.into()), "{task:#}");
    }
    // The same processes are still running, and a cancellation reaches them.
    let doomed = gated(&cluster, &follower, "never").await;
    cluster.node_mut(&follower).kill();
    cluster.node_mut(&follower).spawn();
    cluster.healthy(3).await;
    assert!(cluster.node(&follower).shims().iter().any(|shim| others.contains(shim)), "{others:?}");
    assert_eq!(cluster.cli(&["task", "cancel", &doomed]).await.code, 0);
    assert_eq!(cluster.reaches(&doomed, &["cancelled"]).await["attempt_count"], 1);
    open_gate(&cluster, "gate");
    ran_once(&cluster, &ids[0], &follower).await;
    ran_once(&cluster, &ids[1], &leader).await;
    for node in &cluster.nodes {
        until("every shim is gone", SOON, async || node.shims().is_empty().then_some(())).await;
    }
}

/// A downgrade below the cluster's level is rejected in the same way as this mistyped root.
#[tokio::test]
async fn a_daemon_that_cannot_join_leaves_adopted_tasks_running() {
    let mut cluster = Cluster::start_with(1, |config| config.set("tasks.on_stop", "\"leave\"")).await;
    let id = gated(&cluster, "n1", "gate").await;
    let node = cluster.node_mut("n1");
    node.stop().await;
    node.configure(|config| config.set_root("/mistyped")).unwrap();
    node.spawn();
    assert_eq!(node.ended(SOON).await.0.code(), Some(78), "{}", node.log());
    node.configure(|config| config.set_root("/taskd")).unwrap();
    node.spawn();
    cluster.healthy(1).await;
    open_gate(&cluster, "gate");
    ran_once(&cluster, &id, "n1").await;
}

/// An upgrade: the stop is quick, tasks run beyond the normal fence, and the new daemon reattaches to them.
#[tokio::test]
async fn a_planned_restart_leaves_tasks_running() {
    let change = |config: &mut crate::support::NodeConfig| {
        config.set("tasks.fence_after", &format!("\"{}s\"", FENCE_AFTER.as_secs()));
        config.set("tasks.on_stop", "\"leave\"");
    };
    let mut cluster = Cluster::start_with(3, change).await;
    let (leader, _) = cluster.leader(&cluster.nodes[0]).await;
    let follower = cluster.nodes.iter().map(|n| n.id.clone()).find(|id| *id != leader).unwrap();
    let ids = [gated(&cluster, &follower, "gate").await, gated(&cluster, &leader, "gate").await];
    // This includes the leader, whose own dispatcher must grant the extension before it stops.
    for id in [&follower, &leader] {
        let (status, took) = cluster.node_mut(id).stop().await;
        assert!(status.success() && took < Duration::from_secs(5), "{id}: {status} after {took:?}");
        assert!(!cluster.node(id).shims().is_empty(), "{id} has left its task");
        let log = cluster.node(id).log();
        assert!(log.contains("leaving tasks running") && log.contains("extended=true"), "{log}");
    }
    // Stay down for longer than the fence without an extension, including drift.
    let away = Instant::now();
    let witness = cluster.nodes.iter().find(|node| node.runs()).unwrap().address.clone();
    until("the fence would have been over", SOON, async || {
        for id in &ids {
            let ran = crate::support::run_at(&witness, &["task", "show", id, "-o", "json"]).await;
            if ran.code == 0 {
                let task = ran.json();
                let seen = (&task["state"], &task["attempt_count"]);
                assert_eq!(seen, (&"running".into(), &1.into()), "after {:?}: {task:#}", away.elapsed());
            }
        }
        (away.elapsed() > FENCE_AFTER * 2 + Duration::from_secs(3)).then_some(())
    })
    .await;
    for id in [&follower, &leader] {
        cluster.node_mut(id).spawn();
    }
    cluster.healthy(3).await;
    open_gate(&cluster, "gate");
    ran_once(&cluster, &ids[0], &follower).await;
    ran_once(&cluster, &ids[1], &leader).await;
    // Ctrl-C leaves nothing.
    let last = gated(&cluster, &follower, "never").await;
    cluster.node(&follower).signal(Signal::SIGINT);
    let (status, took) = cluster.node_mut(&follower).ended(SOON).await;
    assert!(status.success() && took < Duration::from_secs(6), "{status} after {took:?}");
    assert!(cluster.node(&follower).shims().is_empty(), "{:?}", cluster.node(&follower).shims());
    assert_eq!(cluster.cli(&["task", "cancel", &last]).await.code, 0);
}

/// If a daemon stays down, its shim terminates the task, and only then does another node run it again, once. The daemon's late
/// return changes nothing.
#[tokio::test]
#[ignore = "long: slow scenario"]
async fn who_comes_back_after_the_fence_finds_nothing_left() {
    let fence = format!("\"{}s\"", FENCE_AFTER.as_secs());
    let mut cluster = Cluster::start_with(3, |config| config.set("tasks.fence_after", &fence)).await;
    let (leader, _) = cluster.leader(&cluster.nodes[0]).await;
    let follower = cluster.nodes.iter().map(|n| n.id.clone()).find(|id| *id != leader).unwrap();
    let dir = cluster.dir.path().display().to_string();
    let script = format!(
        "echo \"begin $TASKD_ATTEMPT $TASKD_NODE\" >> {dir}/again\n\
         until [ -e {dir}/gate ]; do sleep 0.05; done; echo \"end $TASKD_ATTEMPT\" >> {dir}/again"
    );
    let path = cluster.dir.path().join("again");
    // The task starts on the follower, because the other nodes are full.
    let mut fillers = Vec::new();
    for node in cluster.nodes.iter().filter(|node| node.id != follower) {
        for _ in 0..8 {
            fillers.push(
                cluster.submit(&["--label", &format!("node={}", node.id), "--", "sleep", "86397"]).await,
            );
        }
    }
    for id in &fillers {
        cluster.reaches(id, &["running"]).await;
    }
    let id = cluster.submit(&["--", "sh", "-c", &script]).await;
    until("it runs", SOON, async || (lines(&path).len() == 1).then_some(())).await;
    assert_eq!(lines(&path), [format!("begin 1 {follower}")]);
    for filler in &fillers {
        assert_eq!(cluster.cli(&["task", "cancel", filler]).await.code, 0);
    }
    cluster.node_mut(&follower).kill();
    let killed = Instant::now();
    until("it runs again", SOON, async || (lines(&path).len() > 1).then_some(())).await;
    let left = cluster.node(&follower).shims();
    assert!(left.is_empty(), "the second attempt began while the first was there: {left:?}");
    let waited = killed.elapsed();
    assert!(waited > FENCE_AFTER - Duration::from_secs(2), "before the fence: {waited:?}");
    cluster.node_mut(&follower).spawn();
    cluster.healthy(3).await;
    open_gate(&cluster, "gate");
    let task = cluster.reaches(&id, &["succeeded"]).await;
    assert_eq!(task["attempt_count"], 2, "{task:#}");
    assert_eq!(task["attempts"][0]["node"], *follower, "{task:#}");
    let record = lines(&path);
    assert!(record.len() == 3 && record[1].starts_with("begin 2") && record[2] == "end 2", "{record:?}");
}

/// At machine shutdown, the unit's `ExecStop=` sends SIGINT and systemd sends SIGTERM, which may arrive first.
#[tokio::test]
#[ignore = "long: slow scenario"]
async fn nothing_is_left_when_the_end_of_all_of_it_is_asked_for_a_moment_later() {
    let mut cluster = Cluster::embedded(|config| config.set("tasks.on_stop", "\"leave\""));
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    gated(&cluster, "n1", "never").await;
    cluster.nodes[0].signal(Signal::SIGTERM);
    tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    cluster.nodes[0].signal(Signal::SIGINT);
    let (status, _) = cluster.nodes[0].ended(SOON).await;
    assert!(status.success(), "{status}");
    assert_eq!(cluster.nodes[0].shims(), []);
    assert!(!cluster.nodes[0].log().contains("leaving tasks running"), "{}", cluster.nodes[0].log());
}

/// A drain waits for running tasks and accepts no new ones; a second signal aborts the wait.
#[tokio::test]
#[ignore = "long: slow scenario"]
async fn a_drain_waits_until_it_is_told_not_to() {
    let mut cluster = Cluster::start_with(2, |config| config.set("tasks.on_stop", "\"drain\"")).await;
    let (leader, _) = cluster.leader(&cluster.nodes[0]).await;
    let follower = cluster.nodes.iter().map(|n| n.id.clone()).find(|id| *id != leader).unwrap();
    let id = gated(&cluster, &follower, "gate").await;
    cluster.node(&follower).signal(Signal::SIGTERM);
    cluster.node(&follower).logged("draining", 1, SOON).await;
    let elsewhere = cluster.submit(&["--", "sh", "-c", "echo $TASKD_NODE"]).await;
    cluster.reaches(&elsewhere, &["succeeded"]).await;
    assert_eq!(cluster.cli(&["task", "logs", &elsewhere]).await.stdout.trim(), leader);
    assert!(cluster.node_mut(&follower).has_ended().is_none(), "it waits");
    open_gate(&cluster, "gate");
    let (status, _) = cluster.node_mut(&follower).ended(SOON).await;
    assert!(status.success(), "{status}");
    // The output is not checked, because it is on the stopped node.
    assert_eq!(cluster.reaches(&id, &["succeeded"]).await["attempt_count"], 1);
    assert_eq!(record(&cluster, &id), [format!("begin 1 {follower}"), format!("end 1 {follower}")]);

    cluster.node_mut(&follower).spawn();
    cluster.healthy(2).await;
    let id = gated(&cluster, &follower, "never").await;
    cluster.node(&follower).signal(Signal::SIGTERM);
    cluster.node(&follower).logged("draining", 2, SOON).await;
    cluster.node(&follower).signal(Signal::SIGTERM);
    let (status, took) = cluster.node_mut(&follower).ended(SOON).await;
    assert!(status.success() && took < Duration::from_secs(6), "{status} after {took:?}");
    assert!(cluster.node(&follower).shims().is_empty(), "{:?}", cluster.node(&follower).shims());
    // The task requires the stopped node, so it waits after losing its first attempt.
    let task = cluster.reaches(&id, &["queued", "retrying"]).await;
    assert!(task["attempts"][0]["end"]["lost"].is_object(), "{task:#}");
}

/// Checks the settings of the systemd unit. `cargo xtask check --all` tests their effect.
#[test]
fn the_unit_lets_what_runs_survive_its_restart() {
    let unit =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../etc/taskd.service")).unwrap();
    let lines: Vec<_> = unit.lines().map(str::trim).collect();
    for line in [
        // The default would kill the whole control group, including the shims.
        "KillMode=process",
        "Delegate=yes",
        "DelegateSubgroup=supervisor",
        // systemd must keep restarting the node, even if its disk is missing for more than five tries.
        "StartLimitIntervalSec=0",
        // D-Bus, which `ExecStop=` queries, and ZooKeeper, which the node needs in order to leave, must stop after the node.
        "After=network-online.target time-sync.target dbus.service zookeeper.service",
        // One task that runs out of memory must not terminate the others.
        "OOMPolicy=continue",
        "Restart=on-failure",
        "RestartPreventExitStatus=78",
        "ExecStart=/usr/bin/taskd serve --config /etc/taskd/taskd.toml --on-stop leave",
    ] {
        assert!(lines.contains(&line), "{line} is missing:\n{unit}");
    }
    let seconds = lines.iter().find_map(|line| line.strip_prefix("TimeoutStopSec=")).unwrap();
    assert!(seconds.parse::<u64>().unwrap() > 5, "the daemon takes up to 5 s by itself");
}

/// The package's unit equals the unit for a manual installation, except for these lines.
#[test]
fn both_units_have_the_same_settings() {
    let settings = |name: &str| {
        let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../etc").join(name);
        let text = std::fs::read_to_string(path).unwrap();
        let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        lines.map(str::to_owned).collect::<BTreeSet<_>>()
    };
    let (by_hand, packaged) = (settings("taskd.service"), settings("taskd-node.service"));
    let only_by_hand: Vec<_> = by_hand.difference(&packaged).collect();
    assert_eq!(
        only_by_hand,
        [
            "After=network-online.target time-sync.target dbus.service zookeeper.service",
            "AmbientCapabilities=CAP_NET_ADMIN CAP_NET_RAW",
            "CapabilityBoundingSet=CAP_NET_ADMIN CAP_NET_RAW",
            "ExecStart=/usr/bin/taskd serve --config /etc/taskd/taskd.toml --on-stop leave",
            "User=taskd",
        ]
    );
    let only_packaged: Vec<_> = packaged.difference(&by_hand).collect();
    assert_eq!(
        only_packaged,
        [
            "After=network-online.target time-sync.target dbus.service zookeeper.service taskd.service",
            "Conflicts=taskd.service",
            "Documentation=man:taskd(1)",
            "ExecStart=/usr/bin/taskd serve --config /etc/taskd/taskd.toml --on-stop leave --exec-user-default taskd-task",
            "ExecStartPre=-/bin/sh /usr/lib/taskd-node/keep-owners",
            "Type=notify",
            "WatchdogSec=20",
        ]
    );
}
