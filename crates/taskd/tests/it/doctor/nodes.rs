//! Differences between nodes.

use std::fs;

use super::{Machine, finds, on_disk};
use crate::released::release::Release;
use crate::support::{Cluster, SOON};

/// Starts a node with another boot ID, as a clone of this machine would have.
const OTHER_BOOT: &str = r#"mount --bind "$BOOT" /proc/sys/kernel/random/boot_id && exec "$@""#;

#[tokio::test]
async fn differences_between_nodes_are_found() {
    let Some(machine) = Machine::new() else { return };
    let Some(faketime) = harness::faketime_or_skip() else { return };
    let Some(released) = Release::oldest().program_or_skip() else { return };
    let disk = on_disk();
    let boot = disk.path().join("boot_id");
    fs::write(&boot, "00000000-0000-0000-0000-000000000001\n").unwrap();
    let mut cluster = Cluster::configured(harness::keeper().await.into(), 3, |config| {
        config.set("node.labels", &format!("{{ node = {:?} }}", config.id.clone()));
        config.data_dir = disk.path().join(&config.id);
        config.set("node.data_dir", &format!("{:?}", config.data_dir.clone()));
    });
    // The oldest release creates the cluster.
    let old = cluster.node_mut("n1");
    old.program = released;
    old.spawn();
    cluster.healthy(1).await;
    let abroad = cluster.node_mut("n2");
    abroad.environment.insert("TZ".to_owned(), "JST-9".to_owned());
    abroad.give_clock(&faketime);
    abroad.set_clock(3_600);
    abroad.spawn();
    let copy = cluster.node_mut("n3");
    let taskd = copy.program.display().to_string();
    let config = copy.config_path().display().to_string();
    copy.program = "unshare".into();
    copy.typed(&["--mount", "sh", "-c", OTHER_BOOT, "sh", &taskd, "serve", "--config", &config]);
    copy.environment.insert("BOOT".to_owned(), boot.display().to_string());
    copy.spawn();
    let copy = cluster.node("n3");
    harness::until("n2's clock is noticed", SOON, async || {
        let status = copy.status().await?;
        let members = status["members"].as_array()?;
        let off = members.iter().any(|member| !member["clock_off_ms"].is_null());
        (members.len() == 3 && off && status["leader"]["serving"] == true).then_some(())
    })
    .await;
    let mut expected = vec![
        ("cluster-degraded", "chronyc makestep"),
        ("upgrade-unfinished", "upgrade n1"),
        ("zones-differ", "timedatectl set-timezone"),
        ("access-open", "access.toml"),
    ];
    if fs::read_to_string("/etc/machine-id").is_ok_and(|id| !id.trim().is_empty()) {
        expected.push(("machine-id-copied", "systemd-machine-id-setup"));
    }
    let found = finds(&expected, || machine.doctor(&["--config", &config]));
    let problem = |id: &str| {
        let mut findings = found.report["findings"].as_array().unwrap().iter();
        findings.find(|finding| finding["id"] == id).unwrap()["problem"].as_str().unwrap().to_owned()
    };
    assert!(problem("cluster-degraded").contains("1 h ahead"), "{found:?}");
    assert!(problem("zones-differ").contains("n2 in JST-9"), "{found:?}");
}
