//! Edits to the files of a running node are reported until a reload or a restart has applied them.

use std::fs;

use harness::until;
use nix::sys::signal::Signal;

use super::{Machine, on_disk};
use crate::support::{Cluster, SOON};

#[tokio::test]
async fn a_changed_file_needs_a_reload_or_a_restart() {
    let Some(machine) = Machine::new() else { return };
    let disk = on_disk();
    let rules = disk.path().join("access.toml");
    fs::write(&rules, "operator = 'user:root'").unwrap();
    let mut cluster = Cluster::embedded(|config| {
        config.set_quoted("access.file", &rules);
        config.data_dir = disk.path().join("first");
        config.set_quoted("node.data_dir", config.data_dir.clone());
    });
    let node = &mut cluster.nodes[0];
    let file = node.config_path().to_str().unwrap().to_owned();
    // The doctor sees neither of these, and they are not differences.
    node.typed(&["serve", "--config", &file, "--on-stop", "leave"]);
    node.environment.insert("TASKD_NODE__SLOTS".to_owned(), "3".to_owned());
    node.spawn();
    let reports = async |id: Option<&str>| {
        until(&format!("doctor reports {id:?}"), SOON, async || {
            let found = machine.doctor(&["--machine", "--config", &file]);
            let is_so = match id {
                Some(id) => found.ids().contains(&id),
                None => found.report["fine"].to_string().contains("running configuration"),
            };
            is_so.then_some(found)
        })
        .await
    };
    reports(None).await;

    fs::write(&rules, "operator = 'user:root'\nreader = 'user:*'").unwrap();
    reports(Some("config-needs-reload"))
        .await
        .has("config-needs-reload", &format!("kill -HUP {}", node.pid()));
    node.signal(Signal::SIGHUP);
    reports(None).await;

    // The node is found although it does not use the configured data directory any more.
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("/first", "/second")).unwrap();
    fs::write(&rules, "operator = 'user:root'").unwrap();
    node.signal(Signal::SIGHUP);
    until("the reload has applied only the rules", SOON, async || {
        let findings = reports(Some("config-needs-restart")).await.report["findings"].to_string();
        (findings.contains("node.data_dir changed") && !findings.contains("access.file")).then_some(())
    })
    .await;
    node.stop().await;
    node.spawn();
    reports(None).await;
}
