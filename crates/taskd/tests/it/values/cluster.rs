//! Several nodes, whose storage is shared or only appears to be.

use std::fs;
use std::path::Path;

use harness::until;

use super::http_node::{BINARY, HttpNode, document};
use crate::support::{Cluster, SOON, free_addresses};

async fn start(count: usize, archive: &Path) -> HttpNode {
    let cluster = Cluster::start_with(count, |config| {
        config.set_quoted("archive.url", archive);
        config.set_quoted("http.listen", free_addresses(1).remove(0));
    })
    .await;
    HttpNode { address: cluster.nodes[0].http().to_owned(), cluster }
}

/// Directs the next requests to the node `id`.
fn select<'c>(client: &'c mut HttpNode, id: &str) -> &'c HttpNode {
    client.address = client.cluster.node(id).http().to_owned();
    client
}

/// Returns the names of the leader and of the two followers.
async fn roles(cluster: &Cluster) -> [String; 3] {
    let (leader, _) = cluster.leader(&cluster.nodes[0]).await;
    let mut names: Vec<_> = cluster.nodes.iter().map(|node| node.id.clone()).collect();
    names.sort_by_key(|name| *name != leader);
    names.try_into().unwrap()
}

async fn restart_with(cluster: &mut Cluster, id: &str, archive: &Path) {
    let node = cluster.node_mut(id);
    node.stop().await;
    node.configure(|config| config.set_quoted("archive.url", archive)).unwrap();
    node.spawn();
}

async fn is_degraded(cluster: &Cluster, problem: &str) {
    until(&format!("the status reports {problem:?}"), SOON, async || {
        let status = cluster.nodes[0].status().await?;
        (status["health"] == "degraded" && status["findings"].to_string().contains(problem)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn any_node_transfers_values_across_a_leader_change() {
    let storage = tempfile::tempdir().unwrap();
    let mut client = start(3, storage.path()).await;
    let [leader, first, second] = roles(&client.cluster).await;
    let payload = document(2_200_000);
    let (id, reference) = select(&mut client, &first).submit_large(&payload).await;
    let unsubmitted = select(&mut client, &leader).upload("", "[1]").await;

    client.cluster.node_mut(&leader).kill();
    assert!(select(&mut client, &second).read(&reference).await.body == payload, "a read needs no leader");
    // This upload waits for the next leader.
    client.upload("", "[3]").await;
    client.complete("[2]").await;
    assert_eq!(client.submit(&unsubmitted).await.json(409)["code"], "stale_value");
    assert_eq!(select(&mut client, &first).get(&format!("/v1/tasks/{id}/result")).await.body, "[2]");

    let random = reference.split(':').nth(4).unwrap();
    assert!(client.cluster.nodes.iter().all(|node| !node.log().contains(random)));
}

#[tokio::test]
async fn a_copy_of_the_archive_is_detected_before_a_value_is_lost() {
    let storage = tempfile::tempdir().unwrap();
    let shared = storage.path().join("shared");
    let copy = storage.path().join("copy");
    let mut client = start(3, &shared).await;
    let [leader, sharing, isolated] = roles(&client.cluster).await;
    let (_, reference) = client.submit_large("[1]").await;
    let cluster = reference.split(':').nth(2).unwrap();
    fs::create_dir_all(copy.join(cluster)).unwrap();
    fs::copy(shared.join(cluster).join("cluster.json"), copy.join(cluster).join("cluster.json")).unwrap();
    let is_rejected = async |client: &HttpNode, message: &str| {
        let upload = client.send("POST /v1/values", BINARY, "[2]").await;
        for response in [upload, client.read(&reference).await] {
            assert!(response.status >= 500 && response.body.contains(message), "{}", response.body);
        }
    };

    restart_with(&mut client.cluster, &isolated, &copy).await;
    is_degraded(&client.cluster, &format!("storage on {isolated} is not that of the leader {leader}")).await;
    is_rejected(select(&mut client, &isolated), "the leader cannot read the files").await;
    select(&mut client, &sharing).submit_large("[3]").await;

    let handover = client.cluster.cli(&["cluster", "handover", "--to", &isolated]).await;
    assert_eq!(handover.code, 0, "{handover:?}");
    is_degraded(&client.cluster, "so large values are rejected").await;
    is_rejected(select(&mut client, &isolated), "no other node can read the files").await;

    restart_with(&mut client.cluster, &isolated, &shared).await;
    client.cluster.healthy(3).await;
    assert_eq!(client.read(&reference).await.body, "[1]");
}

#[tokio::test]
async fn another_url_reports_the_missing_values_until_they_return() {
    let storage = tempfile::tempdir().unwrap();
    let old = storage.path().join("old");
    let mut client = start(1, &old).await;
    let (id, _) = client.submit_large("[1]").await;

    restart_with(&mut client.cluster, "n1", &storage.path().join("new")).await;
    is_degraded(&client.cluster, "lacks 1 large value").await;
    let check = client.cluster.cli(&["archive", "check"]).await;
    assert!(check.code == 3 && check.stdout.contains(&id), "{check:?}");
    assert!(client.get("/metrics").await.body.contains("\ntaskd_values_missing_needed 1"));
    assert_eq!(client.cluster.cli(&["cluster", "status", "--nodes"]).await.code, 0);

    assert_eq!(client.cluster.cli(&["task", "cancel", &id]).await.code, 0);
    client.cluster.healthy(1).await;
    let check = client.cluster.cli(&["archive", "check"]).await;
    assert!(check.code == 3 && check.stdout.contains(&id), "{check:?}");

    restart_with(&mut client.cluster, "n1", &old).await;
    client.cluster.healthy(1).await;
    assert_eq!(client.cluster.cli(&["archive", "check"]).await.code, 0);
}
