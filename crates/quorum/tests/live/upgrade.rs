//! Upgrades of a cluster: its level is raised once every member supports it, and nodes that do not support it are excluded.

use clock::BootClock;
use quorum::{FEATURE_LEVEL, JoinError, JoinFailure, Quorum, UpgradeError};
use tokio_util::sync::CancellationToken;

use crate::life::{persistent, vandalize};
use crate::node::{Node, PATIENCE, leader, options};

/// Returns the cluster's record as written by a release that predates levels.
fn founded_before() -> String {
    format!(r#"{{"uuid":"{}","format":1,"feature_level":1}}"#, "7".repeat(32))
}

fn at_level(level: u32) -> Vec<coord::Op> {
    let data = format!(r#"{{"uuid":"{}","format":2,"feature_level":{level}}}"#, "7".repeat(32)).into_bytes();
    vec![coord::Op::Set { path: "/taskd/cluster".into(), data, version: None }]
}

#[tokio::test]
async fn the_level_rises_under_a_leader_once_nobody_is_behind() {
    let coordinator = harness::coordinator().await;
    let hosts = coordinator.hosts();
    // A member whose release announces no level.
    let old = format!("/taskd/members/_c_{}-z-0000000007", "9".repeat(32));
    let record = format!(
        r#"{{"node":"n9","incarnation":"{}","address":"n9:1","labels":{{}},"version":"0.1.0"}}"#,
        "5".repeat(32)
    );
    let before = founded_before();
    let ops = [("/taskd", ""), ("/taskd/cluster", &before), ("/taskd/members", ""), (&old, &record)];
    vandalize(&hosts, ops.iter().map(|(path, data)| persistent(path, data.as_bytes())).collect()).await;
    let nodes = [Node::start(&hosts, "n1").await, Node::start(&hosts, "n2").await];
    let led = leader(&nodes).await;
    for node in &nodes {
        let view = node.see("the old member", |view| view.members.len() == 3).await;
        assert_eq!((view.level, view.levels().highest()), (1, FEATURE_LEVEL));
    }

    let behind = async |node: &Node| match node.handle.finish_upgrade(vec![]).await {
        Err(UpgradeError::Behind(why)) => why,
        other => panic!("{other:?}"),
    };
    assert!(behind(&nodes[0]).await.starts_with("n9 runs 0.1.0: upgrade n9"));
    vandalize(&hosts, vec![coord::Op::Delete { path: old, version: None }]).await;
    assert!(behind(&nodes[1]).await.starts_with("n9 is offline and last ran 0.1.0"));
    let without = vec!["n9".parse().unwrap()];
    let finished = nodes[1].handle.finish_upgrade(without).await.unwrap();
    assert_eq!((finished.was, finished.level), (1, FEATURE_LEVEL));
    for node in &nodes {
        node.see("the new level", |view| view.level == FEATURE_LEVEL).await;
    }
    // The request is idempotent on any node, and does not end the leader's term.
    let again = nodes[0].handle.finish_upgrade(vec![]).await.unwrap();
    assert_eq!((again.was, again.level), (FEATURE_LEVEL, FEATURE_LEVEL));
    assert_eq!(leader(&nodes).await, led);
    let (leads, follows) = if led.0 == 0 { (0, 1) } else { (1, 0) };
    nodes[leads].handle.handover(None).await.unwrap();
    harness::until("the other leads at the new level", PATIENCE, async || nodes[follows].leads()).await;
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test]
async fn the_level_is_published_as_soon_as_the_cluster_is_known() {
    let (coordinator, dir) = (harness::coordinator().await, tempfile::tempdir().unwrap());
    let quorum = Quorum::new(options(&coordinator.hosts(), "n1", dir.path()));
    let (handle, cancel) = (quorum.handle(), CancellationToken::new());
    let _joined = quorum.connect(cancel.clone()).await.unwrap().join(cancel).await.unwrap();
    let view = handle.view().borrow().clone();
    assert_eq!((view.cluster.is_some(), view.level), (true, FEATURE_LEVEL));
}

#[tokio::test]
async fn a_level_that_this_release_does_not_know_keeps_it_out() {
    let coordinator = harness::coordinator().await;
    let hosts = coordinator.hosts();
    let ops = [("/taskd", ""), ("/taskd/cluster", &founded_before())];
    vandalize(&hosts, ops.map(|(path, data)| persistent(path, data.as_bytes())).into()).await;
    let node = Node::start(&hosts, "n1").await;
    leader(std::slice::from_ref(&node)).await;
    node.handle.set_ready(quorum::Readiness::NotReady { why: "it is to lose its term".into() });
    node.see("no leader", |view| view.leader.is_none()).await;
    vandalize(&hosts, at_level(99)).await;
    node.handle.set_ready(quorum::Readiness::Ready);
    let barred = |view: &quorum::View| {
        view.obstacle
            .as_ref()
            .is_some_and(|why| why.contains("is at feature level 99") && why.contains("upgrade this node"))
    };
    node.see("what keeps it out", barred).await;
    let dir = tempfile::tempdir().unwrap();
    let late = options(&hosts, "n2", dir.path());
    let looker =
        coord::Session::connect(&late.coord, late.runtime.clone(), BootClock::shared()).await.unwrap();
    harness::until("it is no candidate", PATIENCE, async || {
        looker.link().children("/taskd/candidates").await.unwrap().is_empty().then_some(())
    })
    .await;
    looker.close(PATIENCE).await.unwrap();
    let cancel = CancellationToken::new();
    let joined = Quorum::new(late).connect(cancel.clone()).await.unwrap().join(cancel).await;
    let Err(JoinFailure::Failed { source, .. }) = joined else { panic!("{joined:?}") };
    assert!(matches!(source, JoinError::Level { found: 99, .. }) && !source.is_transient(), "{source}");

    vandalize(&hosts, at_level(2)).await;
    leader(std::slice::from_ref(&node)).await;
    node.stop().await;
}
