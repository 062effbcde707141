//! `taskd reload-node`, through which `systemctl reload` reports the result of a reload.

use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, Output};

use certificates::Authority;
use nix::sys::signal::Signal;

use crate::encryption::{bundle, now_ms};
use crate::support::Cluster;
use crate::support::node::taskd;

fn reload(pid: impl ToString) -> Output {
    taskd(&["reload-node", &pid.to_string()]).output().unwrap()
}

#[tokio::test]
async fn the_command_fails_unless_the_node_has_applied_its_files() {
    let dir = tempfile::tempdir().unwrap();
    let rules = dir.path().join("access.toml");
    fs::write(&rules, "operator = 'user:*'").unwrap();
    let mut cluster = Cluster::embedded(|config| config.set_quoted("access.file", &rules));
    cluster.node_mut("n1").spawn();
    cluster.healthy(1).await;
    let node = cluster.node("n1");
    let fingerprint = async || node.status().await.unwrap()["access"]["rules"].clone();
    let before = fingerprint().await;

    let config = fs::read_to_string(node.config_path()).unwrap();
    fs::write(node.config_path(), format!("{config}\na typo")).unwrap();
    assert_eq!(reload(node.pid()).status.code(), Some(1));
    fs::write(node.config_path(), config).unwrap();
    fs::write(&rules, "operater = 'user:*'").unwrap();
    let rejected = reload(node.pid());
    assert_eq!(rejected.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&rejected.stderr).contains("has rejected"), "{rejected:?}");
    assert_eq!(fingerprint().await, before);

    fs::write(&rules, "operator = 'user:*'\nreader = 'user:root'").unwrap();
    let applied = reload(node.pid());
    assert!(applied.status.success() && applied.stderr.is_empty(), "{applied:?}");
    assert_ne!(fingerprint().await, before);
}

#[tokio::test]
async fn the_command_fails_for_an_unusable_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let ca = Authority::new(now_ms()).unwrap();
    let certificate = bundle(dir.path(), &ca, "n1");
    let mut cluster = Cluster::embedded(|config| {
        config.set_quoted("tls.cert", &certificate);
        config.set_quoted("tls.peers", "accept");
    });
    cluster.node_mut("n1").spawn();
    cluster.healthy(1).await;
    let pid = cluster.node("n1").pid();

    fs::write(&certificate, "truncated").unwrap();
    assert_eq!(reload(pid).status.code(), Some(1));
    fs::rename(bundle(dir.path(), &ca, "n2"), &certificate).unwrap();
    assert_eq!(reload(pid).status.code(), Some(1));
    bundle(dir.path(), &ca, "n1");
    assert_eq!(reload(pid).status.code(), Some(0));
}

/// The node of an earlier release runs until it is restarted.
#[test]
fn a_process_that_reports_no_result_receives_the_signal() {
    let mut earlier = Command::new("sleep").arg("60").spawn().unwrap();
    let output = reload(earlier.id());
    assert_eq!(earlier.wait().unwrap().signal(), Some(Signal::SIGHUP as i32));
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("does not report the result"), "{output:?}");
    assert_eq!(reload("").status.code(), Some(2));
}
