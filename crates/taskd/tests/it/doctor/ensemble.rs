//! A naively configured ensemble: Java's and ZooKeeper's defaults, two servers, data in memory.

use std::time::Duration;

use harness::{Ensemble, Zoo};

use super::{Machine, finds, on_disk};
use crate::support::Cluster;

#[tokio::test]
#[ignore = "long: starts ZooKeeper"]
async fn what_is_wrong_with_an_ensemble_is_found_all_at_once() {
    if let Some(reason) = harness::missing() {
        return harness::skip(&reason);
    }
    let Some(machine) = Machine::new() else { return };
    let zoo = Zoo {
        tick: Duration::from_secs(3),
        properties: &["jute.maxbuffer=100000"],
        below: Some("/dev/shm"),
        ..Zoo::default()
    };
    let ensemble = Ensemble::start_with(zoo, 2).await;
    let disk = on_disk();
    let rules = disk.path().join("access.toml");
    std::fs::write(&rules, "operator = [\"user:root\"]\n").unwrap();
    let cluster = Cluster::on(&ensemble.hosts(), 1, |config| {
        for key in ["session_timeout", "tick", "margin"] {
            config.unset(&format!("coordination.{key}"));
        }
        config.set("access.file", &format!("{rules:?}"));
        config.data_dir = disk.path().join(&config.id);
        config.set("node.data_dir", &format!("{:?}", config.data_dir.clone()));
    });
    let cluster = cluster.started().await;
    let config = cluster.nodes[0].config_path().to_str().unwrap();
    let found = finds(
        &[
            ("zookeeper-in-memory", "set dataDir in"),
            ("zookeeper-even", "add or remove a server"),
            ("zookeeper-tick", "set tickTime=2000"),
            ("zookeeper-heap", "-Xmx1024m"),
            ("zookeeper-autopurge", "autopurge.purgeInterval=1"),
            ("zookeeper-request-size", "-Djute.maxbuffer"),
            ("zookeeper-exposed", "coordination.auth_file"),
        ],
        || machine.doctor(&["--config", config]),
    );
    assert_eq!(found.ids()[0], "zookeeper-in-memory", "the gravest comes first");
}
