//! Membership, elections and rollback detection across the overflow of ZooKeeper's 32-bit counters.

use std::sync::Arc;
use std::time::Duration;

use coord::Op;
use harness::Coordinator;
use harness::Counter::{Creations, Version};
use quorum::{Marks, Options};

use crate::life::{persistent, vandalize};
use crate::node::{Node, leader, options};

async fn members_join_and_elect(mut server: Coordinator) {
    Node::start(&server.hosts(), "n1").await.stop().await;
    let counters = [
        ("/taskd/members", Creations(i32::MAX - 1)),
        ("/taskd/candidates", Creations(i32::MAX - 1)),
        ("/taskd/terms", Version(i32::MAX)),
        ("/taskd/nodes", Version(-2)),
    ];
    server.set_counters(&counters).await;
    let mut nodes = Vec::new();
    for name in ["n1", "n2", "n3"] {
        nodes.push(Node::start(&server.hosts(), name).await);
    }
    let view = nodes[0].see("all members", |view| view.members.len() == 3).await;
    assert!(view.members.is_sorted_by(|a, b| a.sequence < b.sequence), "{:?}", view.members);
    while !nodes.is_empty() {
        let (index, _) = leader(&nodes).await;
        nodes.remove(index).stop().await;
    }
}

#[tokio::test]
async fn members_join_and_elect_on_the_keeper() {
    members_join_and_elect(harness::keeper().await.into()).await;
}

#[tokio::test]
#[ignore = "long: starts ZooKeeper"]
async fn members_join_and_elect_on_zookeeper() {
    let Some(server) = harness::zookeeper_or_skip().await else { return };
    members_join_and_elect(server.into()).await;
}

#[tokio::test]
async fn a_lost_segment_is_detected_after_the_count_of_segments_has_stopped() {
    let (mut server, dir) = (Coordinator::from(harness::keeper().await), tempfile::tempdir().unwrap());
    let hosts = server.hosts();
    let start = async || {
        let marks = Arc::new(Marks::new(dir.path().join("mark"), Duration::ZERO, Duration::ZERO));
        Node::start_in(Options { marks, ..options(&hosts, "n1", dir.path()) }, tempfile::tempdir().unwrap())
            .await
    };
    let segment = |n: u64| format!("/taskd/tasks/log-{}", 9_999_999_998 + n);
    start().await.stop().await;
    server.set_counters(&[("/taskd/tasks", Creations(i32::MAX - 2))]).await;
    for n in 0..4 {
        vandalize(&hosts, vec![persistent(&segment(n), b"")]).await;
        start().await.stop().await;
    }
    vandalize(&hosts, vec![Op::Delete { path: segment(3), version: None }]).await;
    let node = start().await;
    let view = node.see("the rollback", |view| view.rollback.is_some()).await;
    let evidence = view.rollback.clone().unwrap().evidence;
    assert!(evidence.starts_with("n1 has seen segment 10000000001 "), "{evidence}");
    node.stop().await;
}

#[tokio::test]
async fn elections_stop_before_the_epoch_overflows() {
    let mut server = Coordinator::from(harness::keeper().await);
    Node::start(&server.hosts(), "n1").await.stop().await;
    server.set_counters(&[("/taskd/epoch", Version(2_146_999_999))]).await;
    let last = Node::start(&server.hosts(), "n1").await;
    assert_eq!(leader(std::slice::from_ref(&last)).await.1.0, 2_147_000_000);
    last.stop().await;
    let node = Node::start(&server.hosts(), "n1").await;
    node.see("the reason", |view| view.obstacle.as_ref().is_some_and(|it| it.contains("last epoch"))).await;
    assert!(node.stop().await.1.is_empty());
}
