//! A data directory that was moved or cloned from another machine.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::support::{Cluster, SOON};

/// Returns this machine's ID, or skips the test.
fn machine_id() -> Option<String> {
    let id = fs::read_to_string("/etc/machine-id").unwrap_or_default().trim().to_owned();
    if id.is_empty() {
        harness::skip("this machine has no /etc/machine-id");
        return None;
    }
    Some(id)
}

/// Replaces the machine ID `own` in a data directory with that of another machine.
fn assign_to_other_machine(data_dir: &Path, own: &str) {
    for name in ["machine-id", "runner/incarnations.json"] {
        let text = fs::read_to_string(data_dir.join(name)).unwrap();
        assert!(text.contains(own), "{name}: {text}");
        fs::write(data_dir.join(name), text.replace(own, "0123456789abcdef0123456789abcdef")).unwrap();
    }
}

#[tokio::test]
async fn printed_command_adopts_a_moved_disk_with_its_tasks_and_output() {
    let Some(own) = machine_id() else { return };
    let mut cluster = Cluster::embedded(|config| {
        config.set("archive.url", "\"\"");
    });
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    let waiting = cluster.submit(&["--delay", "1h", "--", "true"]).await;
    let finished = cluster.submit(&["--", "echo", "only copy"]).await;
    cluster.reaches(&finished, &["succeeded"]).await;
    let node = &mut cluster.nodes[0];
    node.stop().await;
    assign_to_other_machine(&node.data_dir, &own);

    node.spawn();
    assert_eq!(node.ended(SOON).await.0.code(), Some(69), "systemd repeats the start");
    let log = node.log();
    let (_, command) = log.lines().find_map(|line| line.split_once("start with: ")).expect(&log);
    assert!(Command::new("sh").args(["-c", command.trim_start_matches("sudo ")]).status().unwrap().success());
    node.spawn();
    cluster.healthy(1).await;
    assert_eq!(cluster.task(&waiting).await["state"], "scheduled");
    assert_eq!(cluster.cli(&["task", "logs", &finished]).await.stdout, "only copy\n");
    assert_eq!(fs::read_to_string(cluster.nodes[0].data_dir.join("machine-id")).unwrap(), own);
}

#[tokio::test]
async fn clone_of_a_running_node_cannot_be_adopted() {
    let Some(own) = machine_id() else { return };
    let mut cluster = Cluster::prepare(2, |_| ()).await;
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    let original = cluster.nodes[0].data_dir.clone();
    let clone = &mut cluster.nodes[1];
    fs::create_dir_all(clone.data_dir.join("runner")).unwrap();
    for name in ["machine-id", "owner.json", "runner/incarnations.json"] {
        fs::copy(original.join(name), clone.data_dir.join(name)).unwrap();
    }
    assign_to_other_machine(&clone.data_dir, &own);
    // The second start follows the command that adopts a moved disk.
    for start in 1..=2 {
        clone.spawn();
        assert_eq!(clone.ended(SOON).await.0.code(), Some(69));
        clone.logged("is a copy of the data directory of a running node", start, SOON).await;
        fs::remove_file(clone.data_dir.join("machine-id")).unwrap();
    }
}
