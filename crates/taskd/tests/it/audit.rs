//! The audit log: the caller and the node of each change and each denied request.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;

use harness::until;
use nix::unistd::{User, geteuid};
use serde_json::Value;

use crate::support::{Cluster, NodeConfig, SOON, node, run_at};

/// The ID of the user `nobody`.
const NOBODY: u32 = 65_534;

/// This test's user, as the audit log names it.
fn me() -> String {
    format!("user:{}", User::from_uid(geteuid()).unwrap().unwrap().name)
}

/// Selects the longest session that the coordination service grants. The harness's default is meant for quick
/// failovers: a pause of one second ends the lease, and a client's retry then has an audit entry of its own.
fn stable_leader(config: &mut NodeConfig) {
    config.set_quoted("coordination.session_timeout", "10s");
}

/// Returns the output of `taskd audit` at `address` once it has `count` entries. A node writes an entry after its response.
async fn audit(address: &str, args: &[&str], count: usize) -> Value {
    let mut last = Value::Null;
    let found = tokio::time::timeout(SOON, async {
        loop {
            let ran = run_at(address, &[&["audit", "-o", "json"], args].concat()).await;
            assert_eq!(ran.code, 0, "{ran:?}");
            last = ran.json();
            if last["entries"].as_array().unwrap().len() == count {
                return;
            }
        }
    });
    assert!(found.await.is_ok(), "taskd audit {args:?} should find {count}: {last:#}");
    last
}

/// Returns the caller, node, call and result of each entry.
fn told(page: &Value) -> Vec<[&str; 4]> {
    let entries = page["entries"].as_array().unwrap().iter();
    entries
        .map(|entry| ["who", "node", "call", "answer"].map(|field| entry[field].as_str().unwrap()))
        .collect()
}

#[tokio::test]
async fn every_node_tells_who_gave_an_order_through_any_of_them() {
    let mut cluster = Cluster::start_with(2, stable_leader).await;
    let [first, second] = [0, 1].map(|index| cluster.nodes[index].address.clone());
    let ran = run_at(&first, &["task", "submit", "--name", "scrub", "--", "sleep", "1000"]).await;
    let id = ran.stdout.trim().to_owned();
    cluster.reaches(&id, &["running"]).await;
    let ran = run_at(&second, &["task", "cancel", &id[..8]]).await;
    assert_eq!(ran.code, 0, "{ran:?}");
    cluster.reaches(&id, &["cancelled"]).await;

    let me = me();
    let expected = [[&*me, "n2", "cancel", "done"], [&*me, "n1", "submit", "done"]];
    for asked in [&first, &second] {
        let page = audit(asked, &["--on", &id[..6]], 2).await;
        assert_eq!(told(&page), expected);
        assert_eq!(page["entries"][0]["on"], serde_json::json!([id, "scrub"]), "the whole id, and the name");
        assert_eq!((&page["more"], &page["missing"]), (&false.into(), &serde_json::json!([])));
    }
    assert_eq!(told(&audit(&first, &["--on", "scrub", "--limit", "1"], 1).await), expected[..1]);
    audit(&first, &["--on", "scrub", "--until", "1h"], 0).await;
    audit(&first, &["--on", "scrub", "--who", "somebody-else"], 0).await;

    let timeline = cluster.cli(&["task", "show", &id, "--timeline"]).await.stdout;
    for event in [format!("by {me} via n1"), format!("cancellation requested  by {me} via n2")] {
        assert!(timeline.contains(&event), "should say {event:?}: {timeline}");
    }

    // The entries of a node that is down are missing, and the other nodes report that.
    let files = cluster.node("n2").data_dir.join("audit");
    assert_eq!(fs::metadata(&files).unwrap().permissions().mode() & 0o777, 0o700);
    cluster.node_mut("n2").kill();
    let page = audit(&first, &["--on", &id], 1).await;
    assert_eq!(told(&page), expected[1..]);
    assert_eq!(page["missing"][0]["node"], "n2", "{page:#}");
    cluster.healthy_without("n2", 1).await;
    let ran = run_at(&first, &["audit", "--on", &id]).await;
    assert!(ran.stderr.contains("entries may be missing: node n2 is not running"), "{ran:?}");
}

#[tokio::test]
async fn who_was_refused_is_recorded_without_what_they_asked_for() {
    if !geteuid().is_root() {
        harness::skip("only root can run a command as another user");
        return;
    }
    let mut cluster = Cluster::embedded(|config| config.set("access.open", "false"));
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    let address = cluster.nodes[0].address.clone();
    // Copy the binary to a directory that the user `nobody` can access.
    let program = cluster.dir.path().join("taskd");
    fs::copy(node::TASKD, &program).unwrap();
    fs::set_permissions(cluster.dir.path(), fs::Permissions::from_mode(0o711)).unwrap();
    let mut command =
        node::release(&program, &["task", "submit", "--addr", &address, "--", "mysql", "--password=hunter2"]);
    let output = command.uid(NOBODY).gid(NOBODY).output().unwrap();
    assert_eq!(output.status.code(), Some(77), "{output:?}");

    let page = audit(&address, &["--refused", "--who", "nobody"], 1).await;
    assert_eq!(told(&page), [["user:nobody", "n1", "submit", "refused"]]);
    assert!(
        page["entries"][0]["message"].as_str().unwrap().contains("nobody has read-only access"),
        "{page:#}"
    );
    assert!(!page.to_string().contains("hunter2"), "{page:#}");
}

#[tokio::test]
async fn a_node_that_cannot_write_its_audit_log_is_named_until_it_can() {
    let cluster = Cluster::prepare(2, stable_leader).await;
    let directory = cluster.node("n2").data_dir.join("audit");
    fs::create_dir_all(directory.parent().unwrap()).unwrap();
    fs::write(&directory, "").unwrap();
    let cluster = cluster.started().await;
    let [first, second] = [0, 1].map(|index| cluster.nodes[index].address.clone());
    let ran = run_at(&second, &["task", "submit", "--name", "copy", "--kind", "noop"]).await;
    assert_eq!(ran.code, 0, "the task is accepted all the same: {ran:?}");
    let status = until("n1 names n2", SOON, async || {
        let status = run_at(&first, &["cluster", "status"]).await.stdout;
        status.starts_with("DEGRADED").then_some(status)
    })
    .await;
    assert!(status.contains("n2 cannot write its audit log: failed to create "), "{status}");
    assert!(status.contains("on n2: free up space"), "{status}");

    fs::remove_file(&directory).unwrap();
    cluster.healthy(2).await;
    assert_eq!(told(&audit(&first, &["--on", "copy"], 1).await), [[&*me(), "n2", "submit", "done"]]);
}
