//! Rollbacks of the coordination service: detection by any node, and the recovery.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use coord::Op;
use harness::Keeper;
use proto::Epoch;
use proto::rollback::AcceptRollback;
use quorum::{Marks, Options, Readiness, Role, View};
use tempfile::TempDir;

use crate::life::{persistent, vandalize};
use crate::node::{Node, leader, options};

const TERM: &str = "/taskd/vips/web/term";

/// Starts a node whose mark is in `marks`, where it survives a restart.
async fn start(keeper: &Keeper, marks: &Path, name: &str, fence: Duration) -> Node {
    let dir = tempfile::tempdir().unwrap();
    let marks = Arc::new(Marks::new(marks.join(name), fence, Duration::ZERO));
    let node = Node::start_in(Options { marks, ..options(&keeper.hosts(), name, dir.path()) }, dir).await;
    node.handle.set_ready(Readiness::Ready);
    node
}

/// Lets the node `name` lead for one term, and returns its epoch.
async fn lead_once(keeper: &Keeper, marks: &Path, name: &str, fence: Duration) -> Epoch {
    let nodes = [start(keeper, marks, name, fence).await];
    let (_, epoch) = leader(&nodes).await;
    let [node] = nodes;
    node.stop().await;
    epoch
}

/// Returns a keeper on which n1 has led once, a backup of it, and the directory of the marks.
async fn backed_up() -> (Keeper, TempDir, TempDir) {
    let (keeper, marks) = (Keeper::start().await, tempfile::tempdir().unwrap());
    lead_once(&keeper, marks.path(), "n1", Duration::ZERO).await;
    let free = br#"{"state":"free"}"#;
    vandalize(&keeper.hosts(), vec![persistent("/taskd/vips/web", b""), persistent(TERM, free)]).await;
    let backup = keeper.backup();
    (keeper, backup, marks)
}

fn is_stopped(view: &View) -> bool {
    view.rollback.is_some() && view.leader.is_none() && matches!(view.role, Role::Follower)
}

#[tokio::test]
async fn a_returning_node_stops_a_cluster_that_has_overtaken_its_mark() {
    let (mut keeper, backup, marks) = backed_up().await;
    let (marks, fence) = (marks.path(), Duration::ZERO);
    let lost = lead_once(&keeper, marks, "n2", fence).await;
    let absent = lead_once(&keeper, marks, "n3", fence).await;
    keeper.restore(backup.path()).await;
    // n1 has seen nothing that was lost.
    lead_once(&keeper, marks, "n1", fence).await;
    let mut nodes = vec![start(&keeper, marks, "n1", fence).await];
    assert!(leader(&nodes).await.1 > lost);
    assert_eq!(nodes[0].handle.accept_rollback(AcceptRollback::default()).await.unwrap().evidence, None);

    // The evidence outlives the node that reported it.
    start(&keeper, marks, "n2", fence).await.stop().await;
    let view = nodes[0].see("the rollback", is_stopped).await;
    let evidence = view.rollback.clone().unwrap().evidence;
    assert!(evidence.starts_with("n2 has seen a leader in epoch 2"), "{evidence}");
    let link = view.control.clone().unwrap();
    assert_eq!(link.get(TERM).await.unwrap().unwrap().data, b"", "a restored term is not trusted");

    // Earlier releases advise deleting a persistent `leader`.
    vandalize(&keeper.hosts(), vec![Op::Delete { path: "/taskd/leader".into(), version: None }]).await;
    for _ in 0..2 {
        assert_eq!(
            nodes[0].handle.accept_rollback(AcceptRollback::default()).await.unwrap().evidence,
            Some(evidence.clone())
        );
    }
    // The acceptance outlives the node that recorded it.
    nodes.remove(0).stop().await;
    nodes.push(start(&keeper, marks, "n2", fence).await);
    let (_, resumed) = leader(&nodes).await;
    assert!(resumed.0 > absent.0 + 1_000, "{resumed}");

    nodes.push(start(&keeper, marks, "n3", fence).await);
    assert_eq!(leader(&nodes).await.1, resumed, "a mark from before the rollback raises no second alarm");
    for node in nodes {
        assert_eq!(node.handle.accept_rollback(AcceptRollback::default()).await.unwrap().evidence, None);
        node.stop().await;
    }
}

#[tokio::test]
async fn the_longest_known_fence_counts_and_the_newest_data_resolves_a_rollback() {
    let (mut keeper, backup, marks) = backed_up().await;
    let (marks, fence) = (marks.path(), Duration::ZERO);
    let lost = lead_once(&keeper, marks, "n2", Duration::from_secs(3_600)).await;
    let newest = keeper.backup();
    keeper.restore(backup.path()).await;
    // Only the mark of n2 still knows the long fence.
    let nodes = [start(&keeper, marks, "n2", fence).await, start(&keeper, marks, "n1", fence).await];
    let accepted = nodes[1].handle.accept_rollback(AcceptRollback::default()).await.unwrap();
    assert!(accepted.resumes_in_ms > 3_000_000, "{accepted:?}");

    keeper.restore(newest.path()).await;
    assert_eq!(leader(&nodes).await.1, Epoch(lost.0 + 1));
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test]
async fn a_rollback_after_which_an_earlier_release_has_led_is_judged_by_the_marks() {
    let (mut keeper, backup, marks) = backed_up().await;
    let (marks, fence) = (marks.path(), Duration::ZERO);
    lead_once(&keeper, marks, "n2", fence).await;
    keeper.restore(backup.path()).await;
    start(&keeper, marks, "n2", fence).await.stop().await;
    // An operator deletes the placeholder, and a node of an earlier release leads for one term.
    let unblock = Op::Delete { path: "/taskd/leader".into(), version: None };
    let claim = Op::Set { path: "/taskd/epoch".into(), data: Vec::new(), version: None };
    vandalize(&keeper.hosts(), vec![unblock, claim]).await;

    assert_eq!(lead_once(&keeper, marks, "n1", fence).await, Epoch(4), "n1 has no evidence");
    let witness = start(&keeper, marks, "n2", fence).await;
    let view = witness.see("the rollback", is_stopped).await;
    assert!(view.rollback.clone().unwrap().evidence.starts_with("n2 has seen a leader in epoch 2"));
    witness.stop().await;
}
