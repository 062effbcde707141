//! A leader whose dispatcher makes no progress, while its lease holds and no thread is blocked. Network faults are in `tests/chaos`.

use harness::until;

use crate::support::{Cluster, SOON};

const HANGS: &str = "hold:dispatcher.run";

/// Starts n1 with the failpoints, and the other nodes once it leads. The short fence halves the time that counts as a stall.
async fn led_by_n1(count: usize, failpoints: &str) -> Cluster {
    let mut cluster = Cluster::prepare(count, |config| {
        config.set("tasks.fence_after", "\"15s\"");
    })
    .await;
    cluster.nodes[0].spawn_with_failpoints(failpoints);
    cluster.nodes[0].logged("task log replayed", 1, SOON).await;
    cluster.nodes[1..].iter_mut().for_each(|node| node.spawn());
    cluster
}

#[tokio::test]
async fn a_stalled_leader_steps_down_and_a_forwarded_submission_reaches_its_successor() {
    let cluster = led_by_n1(2, HANGS).await;
    cluster.nodes[1].logged("registered as a candidate", 1, SOON).await;
    let args = ["task", "submit", "--kind", "noop", "--wait"];
    let ran = crate::support::run_at(&cluster.addresses_from("n2"), &args).await;
    assert_eq!(ran.code, 0, "{ran:?}");
    assert!(cluster.nodes[0].log().contains("resigning leadership: its task log commits stalled"));
    assert_eq!(cluster.healthy(2).await["leader"]["node"], "n2");
}

#[tokio::test]
async fn finds_planted_hide_stall() {
    // Started first, so that its stall is the longer one.
    let buggy = led_by_n1(1, &format!("{HANGS};plant:hide-stall")).await;
    let correct = led_by_n1(1, HANGS).await;
    let status = until("the stall is reported", SOON, async || {
        correct.nodes[0].status().await.filter(|status| status["health"] == "degraded")
    })
    .await;
    assert!(status["summary"].as_str().unwrap().contains("the task log has not committed for"), "{status}");
    assert!(status["stalls"]["commit_ms"].as_u64().unwrap() >= 2_500);
    assert_eq!(buggy.nodes[0].status().await.unwrap()["health"], "healthy");
}
