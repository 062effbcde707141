//! A node with a wrong clock leads only if no other node can, and every node reports it. Delayed work follows a
//! corrected clock.

use crate::support::{Cluster, SOON};
use harness::until;
use serde_json::Value;

const HOUR_MS: i64 = 3_600_000;

/// Nodes whose wall clocks can be set.
struct Clocks(Cluster);

impl Clocks {
    /// Starts the nodes, each with its clock ahead by the given seconds. Returns `None` if clocks cannot be set.
    async fn start(ahead_s: &[i64]) -> Option<Self> {
        let library = harness::faketime_or_skip()?;
        let mut clocks = Self(Cluster::prepare(ahead_s.len(), |_| {}).await);
        for (index, ahead_s) in ahead_s.iter().enumerate() {
            let node = clocks.0.node_mut(&format!("n{}", index + 1));
            node.give_clock(&library);
            node.set_clock(*ahead_s);
            node.spawn();
        }
        Some(clocks)
    }

    fn set(&self, id: &str, ahead_s: i64) {
        self.0.node(id).set_clock(ahead_s);
    }

    /// Waits until the status from the node `asked` satisfies `is_so`.
    async fn says(&self, what: &str, asked: &str, is_so: impl Fn(&Value) -> bool) -> Value {
        let node = self.0.node(asked);
        until(what, SOON, async || node.status().await.filter(&is_so)).await
    }

    async fn schedule(&self, args: &[&str]) -> Value {
        let ran = self.0.cli(&[&["schedule"], args, &["-o", "json"]].concat()).await;
        assert_eq!(ran.code, 0, "{args:?}: {ran:?}");
        ran.json()
    }
}

/// Returns the reported clock offset of a member, if any.
fn off_ms(status: &Value, id: &str) -> Option<i64> {
    let members = status["members"].as_array()?;
    members.iter().find(|member| member["node"] == id)?["clock_off_ms"].as_i64()
}

fn summary(status: &Value) -> &str {
    status["summary"].as_str().unwrap()
}

#[tokio::test]
#[ignore = "long: slow scenario"]
async fn a_node_whose_clock_is_wrong_leads_only_if_no_other_can() {
    let Some(mut clocks) = Clocks::start(&[3_600, 0, 0]).await else { return };
    let status = clocks
        .says("another one leads, and n1 is named", "n2", |status| {
            let leader = &status["leader"];
            leader["serving"] == true && leader["node"] != "n1" && off_ms(status, "n1").is_some()
        })
        .await;
    assert_eq!(status["health"], "degraded", "{status:#}");
    assert!(summary(&status).contains("n1's clock is 1 h ahead of"), "{status:#}");
    assert!(status["remedy"].as_str().unwrap().contains("chronyc"), "{status:#}");
    assert!(off_ms(&status, "n1").unwrap().abs_diff(HOUR_MS) < 10_000, "{status:#}");
    let refused = clocks.0.cli(&["cluster", "handover", "--to", "n1"]).await;
    assert!(refused.code != 0 && refused.stderr.contains("its clock is skewed"), "{refused:?}");

    for id in ["n2", "n3"] {
        clocks.0.node_mut(id).stop().await;
    }
    clocks.says("n1 leads, alone", "n1", |status| status["leader"]["serving"] == true).await;
    clocks.set("n1", 0);
    clocks.says("its clock is right again", "n1", |status| off_ms(status, "n1").is_none()).await;
}

#[tokio::test]
#[ignore = "long: slow scenario"]
async fn a_leader_whose_clock_jumps_is_replaced_and_its_schedules_can_be_resumed() {
    let Some(clocks) = Clocks::start(&[0, 0]).await else { return };
    clocks.0.healthy(2).await;
    let (leader, _) = clocks.0.leader(&clocks.0.nodes[0]).await;
    let other = if leader == "n1" { "n2" } else { "n1" };
    clocks.schedule(&["add", "beat", "--cron", "* * * * * *", "--kind", "noop"]).await;
    clocks.set(&leader, 3_600);
    clocks.says("the other one leads", other, |status| status["leader"]["node"] == other).await;
    clocks.set(&leader, 0);
    let status = clocks
        .says("only the schedule is left to mend", other, |status| {
            status["leader"]["serving"] == true
                && status["schedules_ahead"]["count"] == 1
                && off_ms(status, &leader).is_none()
        })
        .await;
    assert!(summary(&status).contains("schedule beat is suspended until"), "{status:#}");
    assert_eq!(status["remedy"], "taskd schedule resume beat");
    let shown = clocks.schedule(&["show", "beat"]).await;
    assert!(shown["trouble"].as_str().unwrap().contains("a former leader's clock was ahead"), "{shown:#}");

    let resumed = clocks.schedule(&["resume", "beat"]).await;
    assert_eq!((&resumed["changed"], &resumed["schedule"]["trouble"]), (&true.into(), &Value::Null));
    let before = resumed["schedule"]["counts"]["tasks"].as_u64().unwrap();
    until("it beats again", SOON, async || {
        let counts = &clocks.schedule(&["show", "beat"]).await["counts"];
        (counts["tasks"].as_u64()? >= before + 3).then_some(())
    })
    .await;
    clocks.0.healthy(2).await;
}

#[tokio::test]
#[ignore = "long: slow scenario"]
async fn where_all_clocks_are_off_alike_the_services_is_named_and_somebody_leads() {
    let Some(clocks) = Clocks::start(&[-7_200, -7_200]).await else { return };
    let status = clocks
        .says("both are told", "n2", |status| {
            let told = ["n1", "n2"].iter().all(|id| off_ms(status, id).is_some());
            told && status["leader"]["serving"] == true
        })
        .await;
    assert!(summary(&status).contains("clock is 2 h ahead of the clocks of all nodes"), "{status:#}");
    let (leader, _) = clocks.0.leader(&clocks.0.nodes[0]).await;
    let other = if leader == "n1" { "n2" } else { "n1" };
    let moved = clocks.0.cli(&["cluster", "handover", "--to", other]).await;
    assert_eq!(moved.code, 0, "{moved:?}");
}

#[tokio::test]
async fn a_delayed_task_follows_the_corrected_clock_of_a_single_node() {
    let Some(library) = harness::faketime_or_skip() else { return };
    let mut cluster = Cluster::embedded(|_| ());
    cluster.nodes[0].give_clock(&library);
    cluster.nodes[0].set_clock(0);
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    let due = cluster.submit(&["--kind", "noop", "--delay", "8h"]).await;
    let later = cluster.submit(&["--kind", "noop", "--delay", "13h"]).await;
    cluster.nodes[0].set_clock(12 * 3_600);
    cluster.reaches(&due, &["succeeded"]).await;
    assert_eq!(cluster.task(&later).await["state"], "scheduled");
}

#[tokio::test]
async fn a_clock_that_agrees_only_with_the_service_does_not_outvote_two() {
    let Some(mut clocks) = Clocks::start(&[0, -600, -600]).await else { return };
    let names_the_outliers = |status: &Value| {
        let offsets = ["n1", "n2", "n3"].map(|id| off_ms(status, id).map(|ms| (ms + 5_000) / 60_000));
        let leader = &status["leader"];
        offsets == [Some(10), None, None]
            && status["coordination"]["clock_off_ms"].is_i64()
            && leader["serving"] == true
            && leader["node"] != "n1"
    };
    let status = clocks.says("the majority leads", "n1", names_the_outliers).await;
    assert!(summary(&status).contains("ahead of the clocks of most nodes"), "{status:#}");
    assert!(status["remedy"].as_str().unwrap().starts_with("on n1:"), "{status:#}");

    clocks.0.node_mut("n3").stop().await;
    clocks.says("the majority outlasts a restart", "n1", names_the_outliers).await;
}
