//! A cluster on Debian's ZooKeeper whose quota is exhausted.

use std::sync::Arc;
use std::time::Duration;

use crate::support::{Cluster, SOON};
use coord::{ClientRuntime, Mode, Op, Options, ReadBack, Session, Undo, Write};
use harness::{Zoo, ZooKeeper, until};
use tokio::time::Instant;

const ROOT: &str = "/apps/taskd";

/// Writes the same znodes as zkCli's `setquota -B`.
async fn set_quota(session: &Session, bytes: i64) {
    let link = session.link();
    let limits = format!("/zookeeper/quota{ROOT}/zookeeper_limits");
    let stats = format!("/zookeeper/quota{ROOT}/zookeeper_stats");
    let data = format!("count=-1,bytes=-1=;byteHardLimit={bytes}").into_bytes();
    link.ensure(&format!("/zookeeper/quota{ROOT}")).await.unwrap();
    let mut ops = vec![Op::Set { path: limits.clone(), data: data.clone(), version: None }];
    if link.exists(&limits).await.unwrap().is_none() {
        ops = vec![
            Op::Create { path: limits.clone(), data: data.clone(), mode: Mode::Persistent },
            Op::Create { path: stats, data: b"count=0,bytes=0".to_vec(), mode: Mode::Persistent },
        ];
    }
    let write = Write { ops, read_back: ReadBack::Data { path: limits, data }, undo: Undo::Keep };
    link.write(write, SOON).await.unwrap();
}

/// The leader reports why its writes are rejected, serves the requests that it can, and continues its term once writes succeed.
#[tokio::test]
#[ignore = "long: starts ZooKeeper"]
async fn a_quota_that_is_used_up_is_named_and_the_term_goes_on() {
    if let Some(reason) = harness::missing() {
        return harness::skip(&reason);
    }
    let zoo = Zoo { properties: &["zookeeper.enforceQuota=true"], ..Zoo::default() };
    let server = ZooKeeper::start_with(zoo).await;
    let hosts = server.hosts();
    let cluster = Cluster::configured(server.into(), 2, |config| {
        config.set_root(ROOT);
        config.set("tasks.heartbeat", "\"500ms\"");
        config.set("tasks.fence_after", "\"5s\"");
    });
    let mut cluster = cluster.started().await;
    let (leader, epoch) = cluster.leader(&cluster.nodes[0]).await;
    let runtime = ClientRuntime::start().unwrap();
    let options = Options::new(hosts, ROOT);
    let operator =
        Session::connect(&options, Arc::clone(&runtime), clock::BootClock::shared()).await.unwrap();

    let running = cluster.submit(&["--prefer", "node=n1", "--", "sh", "-c", "sleep 3; echo done"]).await;
    let beside = cluster.submit(&["--prefer", "node=n1", "--", "sleep", "86391"]).await;
    let fenced = Instant::now() + Duration::from_secs(9);
    for task in [&running, &beside] {
        cluster.reaches(task, &["running"]).await;
    }
    set_quota(&operator, 1_000).await;
    let status = until("the quota is named", SOON, async || {
        let status = cluster.nodes[0].status().await?;
        status["summary"].as_str()?.contains("because a quota is exceeded").then_some(status)
    })
    .await;
    assert_eq!(status["health"], "degraded", "{status:#}");
    assert!(
        status["remedy"].as_str().unwrap().contains("setquota -B BYTES -N NODES /apps/taskd"),
        "{status:#}"
    );
    assert_eq!(status["log"]["limit"], "quota_exceeded");

    // A client that retries until its timeout cannot pass.
    let refused = cluster.cli(&["task", "submit", "--submit-timeout", "1h", "--", "true"]).await;
    refused.refused(refused.code, &["a quota is exceeded", "nothing was changed"]);
    assert_ne!(refused.code, 0, "{refused:?}");
    let listed = cluster.cli(&["task", "list", "-o", "json"]).await;
    assert!(listed.code == 0 && listed.stdout.contains(&beside), "reads need no write: {listed:?}");

    // Wait past the fence of every node.
    tokio::time::sleep_until(fenced).await;
    set_quota(&operator, 100 << 20).await;
    assert_eq!(cluster.reaches(&running, &["succeeded"]).await["attempts"].as_array().unwrap().len(), 1);
    cluster.healthy(2).await;
    let kept = cluster.task(&beside).await;
    assert_eq!(
        (&kept["state"], kept["attempts"].as_array().unwrap().len()),
        (&"running".into(), 1),
        "{kept:#}"
    );
    assert_eq!(cluster.leader(&cluster.nodes[0]).await, (leader.clone(), epoch), "no term has failed");
    let after = cluster.cli(&["task", "submit", "--wait", "--", "echo", "after"]).await;
    assert_eq!((after.code, after.stdout.as_str()), (0, "after\n"), "{after:?}");

    // The next leader also needs room, and reports that.
    assert_eq!(cluster.cli(&["task", "cancel", &beside]).await.code, 0);
    cluster.reaches(&beside, &["cancelled"]).await;
    set_quota(&operator, 1_000).await;
    cluster.node_mut(&leader).kill();
    let other = if leader == "n1" { "n2" } else { "n1" };
    until("the other one says why it does not lead", SOON, async || {
        let status = cluster.node(other).status().await?;
        let summary = status["summary"].as_str()?;
        (summary.starts_with("NO LEADER") && summary.contains("the ZooKeeper quota is exceeded"))
            .then_some(())
    })
    .await;
    set_quota(&operator, 100 << 20).await;
    cluster.healthy_without(&leader, 1).await;
    operator.close(SOON).await.unwrap();
}
