//! `/readyz` on nodes that have no session with the coordination service.

use std::time::{Duration, Instant};

use harness::{Keeper, Proxy, until};

use crate::http::ask_with;
use crate::support::{Cluster, Node, NodeConfig, SOON, free_addresses};

/// The time in which a node completes several probes of the roster.
const PROBES: Duration = Duration::from_secs(2);

/// Starts three nodes with HTTP ports, and waits until each has stored the complete roster.
async fn start(keeper: &Keeper, configure: impl Fn(&mut NodeConfig)) -> Cluster {
    let http = free_addresses(3);
    let cluster = Cluster::on(&keeper.hosts(), 3, |config| {
        config.set_quoted("http.listen", &http[config.id[1..].parse::<usize>().unwrap() - 1]);
        configure(config);
    });
    let cluster = cluster.started().await;
    for node in &cluster.nodes {
        until("the roster is on disk", SOON, async || {
            let stored = std::fs::read_to_string(node.data_dir.join("roster.json")).ok()?;
            ["\"n1\"", "\"n2\"", "\"n3\""].iter().all(|name| stored.contains(name)).then_some(())
        })
        .await;
    }
    cluster
}

/// Waits until the node runs without a session, and then until `/readyz` has this status.
async fn responds_without_session(node: &Node, expected: u16) {
    until(&format!("{} has no session", node.id), SOON, async || {
        let status = node.status().await?;
        ["rejoining", "starting"].contains(&status["condition"]["kind"].as_str()?).then_some(())
    })
    .await;
    until(&format!("/readyz of {} returns {expected}", node.id), SOON, async || {
        (ask_with(node.http(), "GET /readyz", &[], "").await.status == expected).then_some(())
    })
    .await;
}

#[tokio::test]
async fn nodes_are_ready_during_an_outage_while_most_of_them_respond() {
    let mut keeper = Keeper::start().await;
    let mut cluster = start(&keeper, |_| ()).await;
    keeper.kill().await;
    cluster.node_mut("n3").kill();
    responds_without_session(cluster.node("n1"), 200).await;

    cluster.node_mut("n2").kill();
    responds_without_session(cluster.node("n1"), 503).await;

    cluster.node_mut("n3").spawn();
    responds_without_session(cluster.node("n3"), 200).await;
    responds_without_session(cluster.node("n1"), 200).await;
}

#[tokio::test]
async fn a_node_that_alone_has_lost_its_session_is_not_ready() {
    let keeper = Keeper::start().await;
    let proxy = Proxy::start(keeper.hosts()).await;
    let cluster = start(&keeper, |config| {
        if config.id == "n3" {
            config.set_quoted("coordination.hosts", proxy.hosts());
        }
    })
    .await;
    proxy.blackhole();
    until("n1 or n2 leads", SOON, async || {
        let leader = cluster.node("n1").status().await?["leader"].take();
        (leader["serving"] == true && leader["node"] != "n3").then_some(())
    })
    .await;
    let n3 = cluster.node("n3");
    responds_without_session(n3, 503).await;
    let begun = Instant::now();
    while begun.elapsed() < PROBES {
        assert_eq!(ask_with(n3.http(), "GET /readyz", &[], "").await.status, 503);
        tokio::time::sleep(PROBES / 10).await;
    }
}
