//! Hangs of the archive, the notifier and failsafe mode.

use futures::future::join_all;
use harness::until;
use tokio::net::TcpListener;

use super::{WEDGED, last_words};
use crate::stalls::{all_report, metric};
use crate::support::{Cluster, SOON, free_addresses};

/// Starts a single node, which has an archive by default.
fn single(failpoints: &str) -> Cluster {
    let mut cluster = Cluster::embedded(|_| ());
    cluster.nodes[0].spawn_with_failpoints(failpoints);
    cluster
}

#[tokio::test]
async fn a_loop_that_blocks_a_runtime_thread_terminates_the_process() {
    join_all(["failsafe", "notifier"].map(async |component| {
        let mut cluster = single(&format!("wedge:{component}.run@2"));
        let (status, _) = cluster.nodes[0].ended(SOON).await;
        assert_eq!(status.code(), Some(WEDGED), "{component}");
        last_words(&cluster.nodes[0].log(), component, "main loop", "Running");
    }))
    .await;
}

#[tokio::test]
async fn stalled_loops_are_reported_on_every_node_while_tasks_run() {
    let (http, archive) = (free_addresses(2), tempfile::tempdir().unwrap());
    let mut cluster = Cluster::prepare(2, |config| {
        config.set_quoted("coordination.session_timeout", "8s");
        config.set_quoted("archive.url", archive.path());
        config.set_quoted("http.listen", &http[usize::from(config.id == "n2")]);
        config.set("node.eligible", if config.id == "n1" { "true" } else { "false" });
    })
    .await;
    cluster.nodes[0].spawn_with_failpoints("hold:notifier.run;hold:failsafe.run@10");
    cluster.nodes[1].spawn_with_failpoints("wedge:archive.run");
    for (component, node) in [("archive", "n2"), ("notifier", "n1"), ("failsafe", "n1")] {
        cluster.node(node).logged("component is not making progress", 1, SOON).await;
        all_report(&cluster, &format!("the {component} component on {node} has made no progress")).await;
        let series = format!("taskd_component_stalled_seconds{{component=\"{component}\"}}");
        assert!(metric(cluster.node(node), &series).await >= 10.0);
    }
    let task = cluster.submit(&["--kind", "noop"]).await;
    cluster.reaches(&task, &["succeeded"]).await;
    for node in &mut cluster.nodes {
        assert!(node.stop().await.0.success());
    }
}

#[tokio::test]
async fn a_stop_that_hangs_is_abandoned() {
    let mut cluster = single("wedge:archive.stop;hold:failsafe.stop;hold:notifier.stop");
    cluster.healthy(1).await;
    // The watchdog would turn a missed deadline into a failure.
    assert!(cluster.nodes[0].stop().await.0.success());
    let log = cluster.nodes[0].log();
    for component in ["the archive", "failsafe mode", "the notifier loop"] {
        assert!(log.contains(&format!("{component} did not stop in time")), "{component}: {log}");
    }
}

#[tokio::test]
async fn a_stop_that_blocks_a_runtime_thread_does_not_keep_the_process_alive() {
    join_all(["wedge:failsafe.stop", "wedge:notifier.stop"].map(async |failpoints| {
        let mut cluster = single(failpoints);
        cluster.healthy(1).await;
        let (status, took) = cluster.nodes[0].stop().await;
        assert!(matches!(status.code(), Some(0 | WEDGED)), "{failpoints}: {status}");
        assert!(took < super::LAST + super::NOISE, "{failpoints}: {took:?}");
    }))
    .await;
}

#[tokio::test]
async fn storage_and_webhooks_that_never_respond_are_not_stalls() {
    let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = |listener: &TcpListener| format!("http://{}", listener.local_addr().unwrap());
    let (storage, webhook, dir) = (bind().await, bind().await, tempfile::tempdir().unwrap());
    let credentials = dir.path().join("credentials");
    std::fs::write(&credentials, "[default]\naws_access_key_id = a\naws_secret_access_key = b\n").unwrap();
    let mut cluster = Cluster::embedded(|config| {
        config.set_quoted("archive.url", "s3://bucket");
        config.set_quoted("archive.endpoint", url(&storage));
        config.set_quoted("archive.credentials_file", &credentials);
    });
    // This stall begins after both requests, so they have been pending for long enough when it is reported.
    cluster.nodes[0].spawn_with_failpoints("hold:failsafe.run@10");
    cluster.healthy(1).await;
    let file = dir.path().join("cluster.toml");
    std::fs::write(
        &file,
        format!(
            "[job.check]\nstep.only.command = [\"false\"]\n[notify.hook]\nwebhook = \"{}\"\n",
            url(&webhook)
        ),
    )
    .unwrap();
    let applied = cluster.cli(&["config", "apply", file.to_str().unwrap()]).await;
    assert_eq!(applied.code, 0, "{applied:?}");
    assert_eq!(cluster.cli(&["job", "run", "check"]).await.code, 0);
    let accepted = async { tokio::try_join!(storage.accept(), webhook.accept()) };
    let _connections = tokio::time::timeout(SOON, accepted).await.unwrap().unwrap();
    let node = &cluster.nodes[0];
    node.logged("component is not making progress", 1, SOON).await;
    let stalled = until("the stall is reported", SOON, async || {
        node.status().await?["stalls"]["components"]["n1"].as_object().cloned()
    })
    .await;
    assert_eq!(stalled.keys().collect::<Vec<_>>(), ["failsafe"]);
    assert!(cluster.nodes[0].stop().await.0.success());
}
