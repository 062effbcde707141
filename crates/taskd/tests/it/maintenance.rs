//! `taskd maintenance enter` and `exit`. The suite for ordinary days covers them with real addresses.

use harness::{Keeper, until};
use serde_json::json;

use crate::failsafe::{PAST_THE_FENCE, Ticker, ready, reports, short_fence};
use crate::support::node::TASKD;
use crate::support::{Cluster, SOON};

#[tokio::test]
async fn the_leader_is_taken_out_and_its_absence_leaves_failsafe_mode_available() {
    let mut keeper = Keeper::start().await;
    let mut cluster = Cluster::on(&keeper.hosts(), 3, short_fence).started().await;
    ready(&cluster, &["n1", "n2", "n3"]).await;
    let (out, _) = cluster.leader(&cluster.nodes[0]).await;
    let others: Vec<_> = ["n1", "n2", "n3"].into_iter().filter(|node| *node != out).collect();
    let task = Ticker::start(&cluster, &out).await;

    let waiting =
        cluster.cli(&["maintenance", "enter", &out, "--reason", "new disk", "--timeout", "2s"]).await;
    waiting.refused(1, &["waiting for 1 task to finish"]);
    assert!(waiting.stdout.contains("must stay on"), "{waiting:?}");
    reports(&cluster, json!({ "roster": ["n1", "n2", "n3"] })).await;
    task.succeeds_in_its_first_attempt(&cluster).await;
    let entered = cluster.cli(&["maintenance", "enter", &out]).await;
    assert!(
        entered.stdout.contains("can be switched off") && !entered.stderr.contains("warning"),
        "{entered:?}"
    );
    assert_ne!(cluster.leader(cluster.node(others[0])).await.0, out);

    // The node stays out across a restart, and a power loss of its machine is no fault.
    cluster.node_mut(&out).kill();
    cluster.node_mut(&out).spawn();
    cluster.healthy(3).await;
    cluster.node_mut(&out).kill();
    let status = cluster.healthy(2).await;
    assert!(status["notes"].to_string().contains("new disk"), "{status:#}");
    ready(&cluster, &others).await;
    let task = Ticker::start(&cluster, others[0]).await;
    keeper.kill().await;
    task.outlasts(PAST_THE_FENCE).await;
    keeper.start_again().await;
    cluster.healthy(2).await;

    cluster.node_mut(&out).spawn();
    let exited = cluster.cli(&["maintenance", "exit", &out]).await;
    assert_eq!(exited.stdout.trim(), format!("{out} is in service"), "{exited:?}");
    ready(&cluster, &["n1", "n2", "n3"]).await;
    task.succeeds_in_its_first_attempt(&cluster).await;
    Ticker::start(&cluster, &out).await.succeeds_in_its_first_attempt(&cluster).await;
}

#[tokio::test]
async fn one_of_two_nodes_stays_on_the_roster_and_says_so() {
    let cluster = Cluster::start_with(2, short_fence).await;
    ready(&cluster, &["n1", "n2"]).await;
    cluster.cli(&["maintenance", "enter", "n22"]).await.refused(4, &["node n22 not found"]);
    let entered = cluster.cli(&["maintenance", "enter", "n2"]).await;
    entered.refused(0, &["failsafe mode is unavailable while n2 is off"]);
    ready(&cluster, &["n1", "n2"]).await;
    let last = cluster.cli(&["maintenance", "enter", "n1"]).await;
    last.refused(0, &["no other node in service can lead"]);

    // A released command that returns a part of the node to service ends its maintenance.
    for (command, node, remaining) in [("node", "n1", json!(["n2"])), ("vip", "n2", json!([]))] {
        assert_eq!(cluster.cli(&[command, "undrain", node]).await.code, 0);
        until("the mark is removed", SOON, async || {
            let marked =
                cluster.nodes[0].status().await?["maintenance"].as_array().cloned().unwrap_or_default();
            (json!(marked) == remaining).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn a_task_does_not_wait_for_its_own_node() {
    let cluster = Cluster::start(1).await;
    let id =
        cluster.submit(&["--", TASKD, "maintenance", "--addr", &cluster.addresses(), "enter", "n1"]).await;
    cluster.reaches(&id, &["failed"]).await;
    let output = cluster.cli(&["task", "logs", &id]).await;
    assert!(output.stdout.contains("would wait for itself; use --no-wait"), "{output:?}");
}
