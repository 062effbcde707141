//! The values of purged tasks: their release, their results, and retries from the history.

use std::fs;
use std::path::Path;

use harness::until;
use serde_json::{Value, json};

use super::http_node::{HttpNode, KIND, MARKER, document};
use crate::support::SOON;

async fn start() -> HttpNode {
    HttpNode::start(|config| {
        config.set_quoted("tasks.heartbeat", "200ms");
        config.set_quoted("tasks.retention_age", "1s");
        config.set("tasks.retention_count", "0");
        config.set("tasks.failed_retention_count", "0");
    })
    .await
}

async fn is_archived(node: &HttpNode, id: &str) {
    until("the task is archived", SOON, async || {
        node.get(&format!("/v1/tasks/{id}")).await.body.contains(r#""archived":true"#).then_some(())
    })
    .await;
}

async fn wait(node: &HttpNode, id: &str, references: bool) -> Value {
    until("the result arrives", SOON, async || {
        let response = node.post("/v1/tasks/wait", &json!({ "ids": [id], "references": references })).await;
        (response.status == 200).then(|| response.json(200)["tasks"].get(0).cloned())?
    })
    .await
}

/// Returns true if the value whose first part is `part` has a release marker.
fn is_released(part: &Path) -> bool {
    let prefix = part.with_extension("released-");
    let mut files = fs::read_dir(part.parent().unwrap()).unwrap();
    files.any(|file| file.unwrap().path().to_str().unwrap().starts_with(prefix.to_str().unwrap()))
}

#[tokio::test]
async fn only_a_client_that_downloads_receives_a_reference() {
    for (node, is_purged) in [(HttpNode::start(|_| ()).await, false), (start().await, true)] {
        let (id, _) = node.submit_large("[1]").await;
        node.complete("[2]").await;
        if is_purged {
            is_archived(&node, &id).await;
        }
        let withheld = wait(&node, &id, false).await;
        assert_eq!(withheld["unavailable"], "too_large", "{withheld}");
        assert!(!withheld.to_string().contains(MARKER), "{withheld}");
        let result = wait(&node, &id, true).await;
        assert_eq!(node.read(result["result"].as_str().unwrap()).await.body, "[2]");
    }
}

#[tokio::test]
async fn a_retry_from_the_history_copies_the_payload_or_reports_the_task() {
    let node = start().await;
    let payload = document(2_200_000);
    let (kept, original) = node.submit_large(&payload).await;
    let (expired, deleted) = node.submit_large("[1]").await;
    for id in [&kept, &expired] {
        assert_eq!(node.cluster.cli(&["task", "cancel", id]).await.code, 0);
        is_archived(&node, id).await;
    }
    let part = node.part(&original, 0);
    until("the value is released", SOON, async || is_released(&part).then_some(())).await;
    fs::remove_file(node.part(&deleted, 0)).unwrap();

    let list = node.get("/v1/tasks?history=true").await.json(200).to_string();
    assert!(list.contains("Annual report") && !list.contains(MARKER), "{list}");
    let search = node.cluster.cli(&["task", "list", "--history", "--search", "page 900"]).await;
    assert!(search.stderr.contains("incomplete"), "{search:?}");

    let retry = ["task", "retry", "--kind", KIND, "--state", "cancelled", "--history", "--yes", "-o", "json"];
    let done = node.cluster.cli(&retry).await.json();
    assert_eq!((&done["done"], &done["refused"][0]["id"]), (&json!(1), &json!(expired)), "{done}");
    assert!(done["refused"][0]["message"].as_str().unwrap().contains("has expired"), "{done}");
    fs::remove_file(part).unwrap();
    assert!(node.get(&format!("/v1/tasks/{kept}/payload")).await.body == payload);
}
