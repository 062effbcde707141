//! A cluster that is set up as documented has no findings until faults are injected.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::time::Duration;

use harness::{Ensemble, Zoo, until};

use super::{Machine, finds, on_disk};
use crate::support::{Cluster, SOON};

/// Servers that are configured as in `docs/guides/install.md`, with their data on a disk.
const ZOO: Zoo = Zoo {
    tick: Duration::from_secs(2),
    address: std::net::Ipv4Addr::LOCALHOST,
    settings: "autopurge.purgeInterval=1\nautopurge.snapRetainCount=3\nsnapSizeLimitInKb=1048576\n",
    properties: &[],
    heap: "1g",
    below: Some(env!("CARGO_TARGET_TMPDIR")),
    container_check_interval: Duration::from_secs(60),
};

const RULES: &str = "operator = [\"user:root\"]\nreader = [\"user:*\"]\n";

#[tokio::test]
#[ignore = "long: starts ZooKeeper"]
async fn a_sound_cluster_has_no_findings_and_each_fault_has_one() {
    if let Some(reason) = harness::missing() {
        return harness::skip(&reason);
    }
    let Some(machine) = Machine::new() else { return };
    let mut ensemble = Ensemble::start_with(ZOO, 3).await;
    let disk = on_disk();
    let (rules, credentials) = (disk.path().join("access.toml"), disk.path().join("coordination.auth"));
    fs::write(&rules, RULES).unwrap();
    fs::write(&credentials, "digest:taskd:secret\n").unwrap();
    let readable = |mode| fs::set_permissions(&credentials, Permissions::from_mode(mode)).unwrap();
    readable(0o600);
    let cluster = Cluster::on(&ensemble.hosts(), 3, |config| {
        for key in ["session_timeout", "tick", "margin"] {
            config.unset(&format!("coordination.{key}"));
        }
        config.set("coordination.auth_file", &format!("{credentials:?}"));
        config.set("access.file", &format!("{rules:?}"));
        config.data_dir = disk.path().join(&config.id);
        config.set("node.data_dir", &format!("{:?}", config.data_dir.clone()));
    });
    let mut cluster = cluster.started().await;
    cluster.node_mut("n3").kill();
    let config = cluster.nodes[2].config_path().to_str().unwrap();
    finds(&[("node-down", "taskd serve --config")], || machine.doctor(&["--config", config]));
    cluster.node_mut("n3").spawn();
    cluster.healthy(3).await;
    let node = &cluster.nodes[0];
    let config = node.config_path().to_str().unwrap();
    let doctor = || machine.doctor(&["--config", config]);

    let sound = finds(&[], doctor);
    assert_eq!(
        (sound.code, &sound.report["summary"]),
        (0, &"SOUND: no problems found for this machine and its cluster".into())
    );
    let fine = sound.report["fine"].as_array().unwrap();
    for check in [
        "cluster",
        "ZooKeeper",
        "ZooKeeper's ACLs",
        "ZooKeeper's timing",
        "limits",
        "releases",
        "machines",
        "permissions",
        "running configuration",
    ] {
        assert!(
            fine.iter().any(|fine| fine["check"] == check),
            "{check} was not looked at: {:#}",
            sound.report
        );
    }
    // Run as a read-only user without a configuration file.
    let nobody = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"];
    finds(&[], || machine.doctor_by(&nobody, &["--addr", &node.address]));

    let pid = node.pid().to_string();
    let limit = |soft: &str| {
        let done = Command::new("prlimit").args(["--pid", &pid, &format!("--nofile={soft}:")]).status();
        assert!(done.unwrap().success());
    };
    limit("300");
    let few = finds(&[("open-files", "prlimit --pid")], doctor);
    assert_eq!(few.code, 3);
    limit("1024");

    let mode = |mode| fs::set_permissions(&node.data_dir, Permissions::from_mode(mode)).unwrap();
    mode(0o777);
    finds(&[("data-writable-by-all", "chmod go-w")], doctor);
    mode(0o711);

    readable(0o644);
    finds(&[("auth-file-readable", "chmod 600")], doctor);
    readable(0o600);

    let id = node.data_dir.join("machine-id");
    let own = fs::read_to_string(&id);
    fs::write(&id, "0123456789abcdef0123456789abcdef").unwrap();
    if fs::read_to_string("/etc/machine-id").is_ok_and(|id| !id.trim().is_empty()) {
        finds(&[("data-copied", "adopt the directory")], doctor);
    }
    own.map_or_else(|_| fs::remove_file(&id), |own| fs::write(&id, own)).unwrap();

    ensemble.servers[2].kill().await;
    until("the nodes have found other servers", SOON, async || {
        (cluster.nodes[0].status().await?["health"] == "healthy").then_some(())
    })
    .await;
    finds(&[("zookeeper-server-down", "systemctl start zookeeper")], doctor);

    ensemble.servers[1].kill().await;
    until("no node leads", SOON, async || {
        (cluster.nodes[0].status().await?["health"] == "no_leader").then_some(())
    })
    .await;
    let down = doctor();
    down.has("cluster-no-leader", "ZooKeeper");
    down.has("zookeeper-no-quorum", "systemctl start zookeeper");
}
