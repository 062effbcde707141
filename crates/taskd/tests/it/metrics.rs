//! Each injected fault gives the metrics the values that trigger its alert (`etc/prometheus/taskd.rules.yml`).

mod documented;

use std::path::PathBuf;
use std::time::Duration;

use harness::until;
use taskd::config::{Vip, VipBackend};
use taskd::runner::ShimProgram;
use taskd::{Config, Node, NodeHandle};

use crate::support::{Cluster, SESSION_TIMEOUT, SOON, free_addresses};

/// Joins the cluster as the node `w`, embedded in this process.
async fn join(cluster: &Cluster) -> NodeHandle {
    let hosts = cluster.coordinator().hosts();
    // The tests' coordination service may be a chroot in a shared one.
    let (hosts, chroot) = hosts.split_at(hosts.find('/').unwrap_or(hosts.len()));
    let mut config = Config::new("w".parse().unwrap(), hosts);
    config.coordination.root = format!("{chroot}/taskd");
    config.coordination.session_timeout = SESSION_TIMEOUT;
    config.coordination.tick = Duration::from_millis(500);
    config.node.listen = free_addresses(1)[0].parse().unwrap();
    config.node.data_dir = cluster.dir.path().join("w");
    config.vip = Vip::new(VipBackend::DryRun);
    let shim =
        ShimProgram { program: PathBuf::from(env!("CARGO_BIN_EXE_taskd")), args: vec!["shim".to_owned()] };
    Node::builder(config).shim(shim).start().await.unwrap()
}

/// Returns the value of a series, if the node exports it.
async fn value(node: &NodeHandle, series: &str) -> Option<f64> {
    let text = node.metrics().await;
    let line = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    line.map(|value| value.parse().unwrap())
}

/// Waits until the value of a series satisfies `wanted`.
async fn becomes(node: &NodeHandle, series: &str, wanted: impl Fn(f64) -> bool) {
    until(series, SOON, async || value(node, series).await.filter(|value| wanted(*value))).await;
}

#[tokio::test]
async fn each_fault_shows_in_the_metrics_that_its_alert_reads() {
    let mut cluster = Cluster::start_with(2, |config| {
        // This makes `w` the next leader, and the only node that can hold an address.
        if config.id == "n2" {
            config.set("node.eligible", "false");
        }
        config.set("vip.backend", "\"off\"");
    })
    .await;
    let w = join(&cluster).await;
    becomes(&w, "taskd_coordination_connected", |connected| connected == 1.0).await;
    becomes(&w, "taskd_epoch", |epoch| epoch >= 1.0).await;
    assert_eq!(value(&w, "taskd_leader").await, Some(0.0));
    assert_eq!(value(&w, "taskd_paused").await, None, "only the leader has it");
    cluster.healthy(3).await;

    // TaskdNoLeader and TaskdNodeLost.
    let epoch = value(&w, "taskd_epoch").await.unwrap();
    cluster.node_mut("n1").kill();
    becomes(&w, "taskd_leader", |leader| leader == 1.0).await;
    becomes(&w, "taskd_epoch", |now| now > epoch).await;
    becomes(&w, "taskd_nodes{state=\"silent\"}", |nodes| nodes == 1.0).await;
    becomes(&w, "taskd_nodes{state=\"ready\"}", |nodes| nodes == 2.0).await;

    // TaskdQueueStands.
    assert_eq!(cluster.cli(&["cluster", "pause"]).await.code, 0);
    let id = cluster.submit(&["--", "false"]).await;
    becomes(&w, "taskd_paused", |paused| paused == 1.0).await;
    becomes(&w, "taskd_queue_oldest_seconds", |seconds| seconds > 0.2).await;
    assert_eq!(value(&w, "taskd_tasks{state=\"queued\"}").await, Some(1.0));
    assert_eq!(cluster.cli(&["cluster", "resume"]).await.code, 0);

    // TaskdTasksFail.
    cluster.reaches(&id, &["failed"]).await;
    becomes(&w, "taskd_tasks_ended_total{kind=\"exec\",state=\"failed\"}", |tasks| tasks == 1.0).await;
    becomes(&w, "taskd_start_delay_seconds_count", |tasks| tasks == 1.0).await;
    assert_eq!(value(&w, "taskd_queue_oldest_seconds").await, Some(0.0));

    // TaskdScheduleFails.
    let added = ["schedule", "add", "beat", "--cron", "* * * * * *", "--", "false"];
    assert_eq!(cluster.cli(&added).await.code, 0);
    becomes(&w, "taskd_schedule_ticks_since_success{schedule=\"beat\"}", |ticks| ticks > 1.0).await;
    becomes(&w, "taskd_schedule_ticks_total{schedule=\"beat\",outcome=\"failed\"}", |ticks| ticks > 1.0)
        .await;
    assert_eq!(cluster.cli(&["schedule", "pause", "beat"]).await.code, 0);
    becomes(&w, "taskd_log_live_bytes", |bytes| bytes > 0.0).await;

    // TaskdVipNotOnOne.
    let file = cluster.dir.path().join("vips.toml");
    let service = "[service.iscsi]\nvips = [{ address = \"192.0.2.241/24\", interface = \"lo\" }]\n";
    std::fs::write(&file, service).unwrap();
    assert_eq!(cluster.cli(&["config", "apply", file.to_str().unwrap()]).await.code, 0);
    becomes(&w, "taskd_vip_held{service=\"iscsi\"}", |held| held == 1.0).await;
    assert_eq!(cluster.cli(&["vip", "release", "iscsi"]).await.code, 0);
    becomes(&w, "taskd_vip_held{service=\"iscsi\"}", |held| held == 0.0).await;
    assert!(w.stop().await.is_clean());
}
