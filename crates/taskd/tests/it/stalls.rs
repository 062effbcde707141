//! A leader whose dispatcher makes no progress, while its lease holds and no thread is blocked. Network faults are in `tests/faults`.

use harness::until;
use serde_json::Value;

use crate::http::ask_with;
use crate::support::{Cluster, Node, SOON, free_addresses, run_at};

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
    let ran = run_at(&cluster.addresses_from("n2"), &args).await;
    assert_eq!(ran.code, 0, "{ran:?}");
    assert!(cluster.nodes[0].log().contains("resigning leadership: its task log commits stalled"));
    assert_eq!(cluster.healthy(2).await["leader"]["node"], "n2");
}

#[tokio::test]
#[ignore = "long: checks the tests with a planted bug"]
async fn finds_planted_hide_stall() {
    // Started first, so that its stall is the longer one.
    let buggy = led_by_n1(1, &format!("{HANGS};plant:hide-stall")).await;
    let correct = led_by_n1(1, HANGS).await;
    let status = until("the stall is reported", SOON, async || {
        correct.nodes[0].status().await.filter(|status| status["stalls"]["commit_ms"].is_u64())
    })
    .await;
    assert!(status["summary"].as_str().unwrap().contains("the task log has not committed for"), "{status}");
    assert!(status["stalls"]["commit_ms"].as_u64().unwrap() >= 2_500);
    assert_eq!(buggy.nodes[0].status().await.unwrap()["stalls"], Value::Null);
}

/// Starts a leader with the failpoints, and a follower that cannot replace it.
async fn with_follower(failpoints: &str) -> Cluster {
    let http = free_addresses(2);
    let mut cluster = Cluster::prepare(2, |config| {
        config.set_quoted("tasks.fence_after", "15s");
        // A new term would clear the injected fault.
        config.set_quoted("coordination.session_timeout", "8s");
        config.set_quoted("http.listen", &http[usize::from(config.id == "n2")]);
        config.set("node.eligible", if config.id == "n1" { "true" } else { "false" });
    })
    .await;
    cluster.nodes[0].spawn_with_failpoints(failpoints);
    cluster.nodes[1].spawn();
    cluster.nodes[0].logged("task log replayed", 1, SOON).await;
    cluster
}

/// Waits until every node reports the problem, and checks that load balancers still use them all.
pub(crate) async fn all_report(cluster: &Cluster, problem: &str) {
    for node in &cluster.nodes {
        let status = until(problem, SOON, async || {
            node.status().await.filter(|status| status["summary"].as_str().unwrap().contains(problem))
        })
        .await;
        assert_eq!(status["health"], "degraded");
        assert_eq!(ask_with(node.http(), "GET /readyz", &[], "").await.status, 200);
    }
}

pub(crate) async fn metric(node: &Node, series: &str) -> f64 {
    let text = ask_with(node.http(), "GET /metrics", &[], "").await.body;
    text.lines().find_map(|line| line.strip_prefix(series)).unwrap().trim().parse().unwrap()
}

async fn is_not_serving(cluster: &Cluster, problem: &str) {
    all_report(cluster, problem).await;
    assert_eq!(metric(&cluster.nodes[0], "taskd_dispatcher_serving").await, 0.0);
}

#[tokio::test]
async fn a_dispatcher_that_has_never_responded_is_never_healthy() {
    let cluster = with_follower(HANGS).await;
    until("the stall is reported", SOON, async || {
        let status = cluster.nodes[1].status().await?;
        assert_ne!(status["health"], "healthy");
        status["stalls"]["requests_ms"].as_u64()
    })
    .await;
}

#[tokio::test]
async fn requests_that_are_not_read_are_reported() {
    let cluster = with_follower("hold:dispatcher.requests@15").await;
    is_not_serving(&cluster, "the dispatcher has not responded to requests for").await;
    let config = cluster.nodes[1].config_path().to_str().unwrap();
    let report = run_at(&cluster.nodes[1].address, &["doctor", "--config", config]).await;
    assert!(report.stdout.contains("the leader is not serving requests"), "{report:?}");
}

#[tokio::test]
async fn a_leader_that_does_not_read_requests_is_replaced() {
    let cluster = led_by_n1(2, "hold:dispatcher.requests").await;
    cluster.nodes[0].logged("resigning leadership", 1, SOON).await;
    cluster.healthy(2).await;
}

#[tokio::test]
async fn changes_that_never_reach_the_log_or_never_commit_are_reported() {
    let check = async |failpoints| {
        let cluster = with_follower(failpoints).await;
        let submit = async {
            loop {
                cluster.cli(&["task", "submit", "--kind", "noop", "--submit-timeout", "2s"]).await;
            }
        };
        tokio::select! {
            () = is_not_serving(&cluster, "the task log has not committed for") => {}
            () = submit => {}
        }
    };
    // The second hold stops a change if the first one stops an empty commit.
    tokio::join!(
        check("hold:dispatcher.append@3"),
        check("hold:dispatcher.commit@3;hold:dispatcher.commit@4")
    );
}

#[tokio::test]
async fn an_idle_leader_that_cannot_commit_is_reported() {
    let cluster = with_follower("hold:dispatcher.commit@4").await;
    is_not_serving(&cluster, "the task log has not committed for").await;
}

/// Each commit takes longer than a follower waits for the dispatcher.
#[tokio::test]
async fn a_slow_leader_stays_healthy() {
    let slow: Vec<_> = (2..100).map(|nth| format!("hold:dispatcher.commit@{nth}=600ms")).collect();
    let cluster = with_follower(&slow.join(";")).await;
    cluster.healthy(2).await;
    for _ in 0..3 {
        let (_, status) = tokio::join!(cluster.submit(&["--kind", "noop"]), cluster.nodes[1].status());
        let status = status.unwrap();
        // On an overloaded machine, the leader's response can be too late altogether.
        assert!(status["health"] == "no_leader" || status["log"].is_object(), "{status}");
        assert!(!status["summary"].as_str().unwrap().contains("dispatcher"), "{status}");
    }
    assert_eq!(metric(&cluster.nodes[0], "taskd_dispatcher_serving").await, 1.0);
}
