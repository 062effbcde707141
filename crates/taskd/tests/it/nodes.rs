//! Cluster membership: node names, missing nodes, and copies of a node.

use std::process::Command;

use crate::support::{Cluster, SOON, run_at};
use harness::until;

/// Returns the health, and the whole status as text.
async fn status(cluster: &Cluster, node: &str) -> (String, String) {
    let status = cluster.node(node).status().await.unwrap_or_default();
    (status["health"].as_str().unwrap_or_default().to_owned(), status.to_string())
}

#[tokio::test]
#[ignore = "long: slow scenario"]
async fn a_node_that_died_is_missed_until_it_is_back_or_forgotten() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader(&cluster.nodes[0]).await.0;
    let others: Vec<_> =
        cluster.nodes.iter().map(|node| node.id.clone()).filter(|id| *id != leader).collect();
    let (lost, stopped) = (others[0].clone(), others[1].clone());

    cluster.node_mut(&lost).kill();
    let missing = format!("{lost} has been missing for");
    let missed = async |cluster: &Cluster, node: &str| {
        until("it is missed", SOON, async || {
            let (health, text) = status(cluster, node).await;
            (health == "degraded" && text.contains(&missing)).then_some(text)
        })
        .await
    };
    let text = missed(&cluster, &leader).await;
    assert!(text.contains(&format!("taskd node forget {lost}")), "{text}");
    missed(&cluster, &stopped).await;
    cluster.node_mut(&lost).spawn();
    cluster.healthy(3).await;

    // A gracefully stopped node does not degrade the cluster.
    assert!(cluster.node_mut(&stopped).stop().await.0.success());
    cluster.healthy(2).await;
    let (_, text) = status(&cluster, &leader).await;
    assert!(text.contains(&format!("{stopped} was stopped gracefully")), "{text}");

    cluster.node_mut(&lost).kill();
    missed(&cluster, &leader).await;
    let forget = async |node: &str| run_at(&cluster.node(&leader).address, &["node", "forget", node]).await;
    forget(&leader).await.refused(1, &["is a member of the cluster: stop it first"]);
    forget("n9").await.refused(4, &["node n9 is not listed as missing", &lost]);
    assert_eq!(forget(&lost).await.code, 0);
    // The node stays on the failsafe roster until an operator confirms that it is off.
    until("only the roster lists the node", SOON, async || {
        let (health, text) = status(&cluster, &leader).await;
        (health == "degraded" && text.contains("absent but on the failsafe roster")).then_some(())
    })
    .await;
    // The leader rejects the release while the node's last heartbeat is recent.
    until("the release is accepted", SOON, async || {
        (run_at(&cluster.node(&leader).address, &["node", "release", &lost]).await.code == 0).then_some(())
    })
    .await;
    cluster.healthy(1).await;
}

#[tokio::test]
#[ignore = "long: slow scenario"]
async fn the_task_of_a_dead_node_is_released_long_before_its_fence() {
    let mut cluster = Cluster::start_with(2, |config| {
        config.set("tasks.heartbeat", "\"250ms\"");
        config.set("tasks.fence_after", "\"1h\"");
    })
    .await;
    let leader = cluster.leader(&cluster.nodes[0]).await.0;
    let lost = cluster.nodes.iter().map(|node| node.id.clone()).find(|id| *id != leader).unwrap();
    let on = format!("node={lost}");
    let id = cluster.submit(&["--kind", "sleep", "--payload", r#"{"ms": 600000}"#, "--require", &on]).await;
    cluster.reaches(&id, &["running"]).await;
    let address = cluster.node(&leader).address.clone();
    let release = async |node: &str| run_at(&address, &["node", "release", node, "-o", "json"]).await;
    assert_eq!(release(&lost).await.code, 1, "the node is a member");

    cluster.node_mut(&lost).kill();
    let command = format!("taskd node release {lost}");
    until("status names the command", SOON, async || {
        let (_, text) = status(&cluster, &leader).await;
        (text.contains("has been missing") && text.contains(&command)).then_some(())
    })
    .await;
    let released = until("the release is accepted", SOON, async || {
        Some(release(&lost).await).filter(|ran| ran.code == 0)
    });
    assert_eq!(released.await.json()["attempts"], 1);
    cluster.reaches(&id, &["queued"]).await;
    assert_eq!(release("n9").await.code, 4);
    until("the audit log has the release", SOON, async || {
        run_at(&address, &["audit", "-o", "json"]).await.stdout.contains("attempts released: 1").then_some(())
    })
    .await;
}

/// A copied data directory or a cloned disk must not take over the tasks and the leadership of its original.
#[tokio::test]
#[ignore = "long: slow scenario"]
async fn a_copy_of_a_live_data_directory_ends_nothing_and_starts_once_the_original_has_gone() {
    let mut cluster = Cluster::prepare(2, |_| ()).await;
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    let running = cluster.submit(&["--retries", "3", "--", "sleep", "1000"]).await;
    cluster.reaches(&running, &["running"]).await;
    let epoch = cluster.leader(&cluster.nodes[0]).await.1;
    let (original, copy) = (cluster.nodes[0].data_dir.clone(), cluster.nodes[1].data_dir.clone());
    assert!(Command::new("cp").arg("-a").arg(&original).arg(&copy).status().unwrap().success());

    cluster.nodes[1].spawn();
    let (ended, _) = cluster.nodes[1].ended(SOON).await;
    assert_eq!(ended.code(), Some(69), "its unit tries again");
    let log = cluster.nodes[1].log();
    assert!(log.contains("is a copy of the data directory of a running node (n1 at"), "{log}");
    let task = cluster.task(&running).await;
    assert_eq!((&task["state"], &task["attempt_count"]), (&"running".into(), &1.into()), "{task:#}");
    assert_eq!(cluster.leader(&cluster.nodes[0]).await.1, epoch, "n1 leads on");

    // A backup may replace a node that is gone.
    cluster.nodes[0].kill();
    cluster.nodes[1].spawn();
    until("the copy leads", SOON, async || {
        let status = cluster.nodes[1].status().await?;
        (status["leader"]["node"] == "n2" && status["leader"]["serving"] == true).then_some(())
    })
    .await;
}
