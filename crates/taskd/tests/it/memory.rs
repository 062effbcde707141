//! An idle node returns the memory that it no longer needs.

use harness::{http, until, usage};
use serde_json::json;

use crate::support::{Cluster, SOON, free_addresses};

#[tokio::test]
async fn a_former_leader_returns_the_memory_of_its_tasks() {
    let listen = |config: &mut harness::cluster::NodeConfig| {
        config.set_quoted("http.listen", free_addresses(1).remove(0));
    };
    let cluster = Cluster::start_with(2, listen).await;
    let (leader, _) = cluster.leader(&cluster.nodes[0]).await;
    let node = cluster.node(&leader);
    let memory_mib = || usage::memory_mib(node.pid().as_raw(), "RssAnon").unwrap();
    let empty = memory_mib();
    let task = json!({"kind": "waiting", "worker": true, "payload": "x".repeat(8_000)});
    let batch = json!({"tasks": vec![task; 100]}).to_string();
    for _ in 0..40 {
        let (address, batch) = (node.http().to_owned(), batch.clone());
        let submit = move || http::post(&address, "/v1/tasks", &batch);
        tokio::task::spawn_blocking(submit).await.unwrap().unwrap();
    }
    let growth = memory_mib() - empty;
    assert!(growth > 25.0, "the tasks take {growth} MiB");

    assert_eq!(cluster.cli(&["cluster", "handover"]).await.code, 0);
    until("the memory is returned", SOON, async || (memory_mib() < empty + growth / 2.0).then_some(())).await;
}
