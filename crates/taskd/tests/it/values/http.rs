//! Large values through the HTTP API.

use std::time::Duration;

use futures::future::join_all;
use harness::until;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::http_node::{BINARY, HttpNode, KIND, MARKER, Response, document};
use crate::support::{SOON, run};

const MIB: usize = 1 << 20;

/// Shorter than the node's limit on a pause, so that a rejection that waits for a timeout fails the test.
const QUICKLY: Duration = Duration::from_secs(8);

#[tokio::test]
async fn a_task_has_a_large_payload_and_result_until_they_expire() {
    let node = HttpNode::start(|config| {
        config.set_quoted("tasks.heartbeat", "200ms");
        config.set_quoted("tasks.retention_age", "1s");
    })
    .await;
    let payload = document(2 * MIB + 7);
    let result = document(300_000);
    let (id, reference) = node.submit_large(&payload).await;
    let path = format!("/v1/tasks/{id}");
    assert!(node.read(&reference).await.body == payload);
    let task = node.get(&path).await.json(200);
    assert_eq!(task["spec"]["payload"], reference);
    assert_eq!(task["large_payload"]["bytes"], payload.len());
    assert!(task["large_payload"]["preview"].as_str().unwrap().starts_with("Annual report page 0"), "{task}");
    assert!(!node.get("/v1/tasks").await.body.contains(MARKER));
    let absent = node.get(&format!("{path}/result")).await.json(404);
    assert!(absent["detail"].as_str().unwrap().ends_with("state is queued"), "{absent}");

    node.complete(&result).await;
    let task = until("the task is archived", SOON, async || {
        Some(node.get(&path).await.json(200)).filter(|task| task["archived"] == true)
    })
    .await;
    assert_eq!(task["large_result"]["bytes"], result.len());
    assert!(node.get(&format!("{path}/payload")).await.body == payload);
    assert!(node.get(&format!("{path}/result")).await.body == result);
    let preview = node.get(&format!("{path}/payload?bytes_max=15")).await;
    assert_eq!(preview.body, r#"{"args":["Annua"#);
    assert!(preview.head.contains("taskd-bytes: 2097159") && preview.head.contains("attachment"));

    std::fs::remove_file(node.part(task["result"].as_str().unwrap(), 0)).unwrap();
    let problem = node.get(&format!("{path}/result")).await.json(404);
    let detail = problem["detail"].as_str().unwrap();
    assert!(problem["code"] == "lost_value" && detail.contains(&format!("{id} has expired")), "{problem}");
}

#[tokio::test]
async fn oversized_and_truncated_uploads_are_rejected_quickly() {
    let node = HttpNode::start(|_| ()).await;
    let excessive = node.send("POST /v1/values", BINARY, &"x".repeat(32 * MIB + 1)).await.json(400);
    assert!(excessive["detail"].as_str().unwrap().contains("maximum 33554432"), "{excessive}");

    let mut stream =
        node.open("POST /v1/values", &format!("{BINARY}Expect: 100-continue\r\n"), 5 * MIB).await;
    let mut interim = [0; 25];
    tokio::time::timeout(SOON, stream.read_exact(&mut interim)).await.unwrap().unwrap();
    assert_eq!(&interim, b"HTTP/1.1 100 Continue\r\n\r\n");
    let count = async || node.get("/v1/status").await.json(200)["archive"]["values"]["count"].as_u64();
    until("the upload is counted", SOON, async || (count().await == Some(1)).then_some(())).await;
    stream.write_all(&vec![b'x'; 3 * MIB]).await.unwrap();
    stream.shutdown().await.unwrap();
    let truncated = tokio::time::timeout(QUICKLY, Response::read(stream)).await.unwrap().json(400);
    assert!(truncated["detail"].as_str().unwrap().contains("incomplete"), "{truncated}");
    until("its space is released", SOON, async || (count().await == Some(0)).then_some(())).await;
}

#[tokio::test]
async fn invented_references_are_rejected_quickly_and_never_quoted() {
    let node = HttpNode::start(|_| ()).await;
    let reference = node.upload("", &document(1_000)).await;
    let changed = |field: usize, text: String| {
        let mut fields: Vec<_> = reference.split(':').collect();
        fields[field] = &text;
        fields.join(":")
    };
    let inventions = [changed(4, "7".repeat(32)), changed(5, "999".to_owned()), changed(6, "7".repeat(64))];
    let checks = async {
        for invented in &inventions {
            let problems = [node.submit(invented).await.json(409), node.read(invented).await.json(404)];
            assert_eq!([&problems[0]["code"], &problems[1]["code"]], ["stale_value", "lost_value"]);
            assert!(!format!("{problems:?}").contains(invented.split(':').nth(4).unwrap()), "{problems:?}");
        }
        let task = json!({ "kind": KIND, "worker": true, "payload": inventions[0] });
        let batch = node.post("/v1/tasks", &json!({ "tasks": [task] })).await.json(200);
        assert_eq!(batch["tasks"][0]["error"]["code"], "stale_value");
        assert!(!node.read(&format!("{reference}x")).await.json(400).to_string().contains(MARKER));
    };
    tokio::time::timeout(QUICKLY, checks).await.unwrap();

    // For any other task, the text of a reference is the payload itself.
    let plain = node.post("/v1/tasks", &json!({ "kind": "noop", "payload": reference })).await.json(201);
    let path = format!("/v1/tasks/{}", plain["id"].as_str().unwrap());
    assert_eq!(node.get(&format!("{path}/payload")).await.body, reference);
    assert!(node.get(&path).await.json(200).get("large_payload").is_none());
}

#[tokio::test]
async fn a_corrupt_value_is_cut_short_and_then_reported_as_lost() {
    let node = HttpNode::start(|_| ()).await;
    let payload = document(2 * MIB + 7);
    let (_, reference) = node.submit_large(&payload).await;
    let last = node.part(&reference, 1);
    let original = std::fs::read(&last).unwrap();
    std::fs::write(&last, "changed").unwrap();
    assert!(node.read(&reference).await.body.len() < payload.len());
    assert_eq!(node.read(&reference).await.json(404)["code"], "lost_value");
    std::fs::write(&last, original).unwrap();
    assert!(node.read(&reference).await.body == payload);
}

#[tokio::test]
async fn fifty_concurrent_transfers_succeed() {
    let node = HttpNode::start(|_| ()).await;
    let payload = document(2 * MIB);
    let transfer = async |_| node.read(&node.upload("", &payload).await).await.body == payload;
    assert_eq!(join_all((0..50).map(transfer)).await, [true; 50]);
}

#[tokio::test]
async fn an_upload_without_storage_names_the_setting() {
    let node = HttpNode::start(|config| config.set_quoted("archive.url", "")).await;
    let problem = node.send("POST /v1/values", BINARY, &document(5 * MIB)).await.json(400);
    assert!(problem["detail"].as_str().unwrap().contains("archive.url"), "{problem}");
}

#[tokio::test]
async fn only_the_owner_reads_a_payload_and_a_reader_cannot_upload() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("access.toml");
    let mut rules = "operator = ['user:*']\nsubmitter = ['token:ada']\nreader = ['token:bob']\n".to_owned();
    let mut headers = Vec::new();
    for name in ["ada", "bob"] {
        let token = run(&["token", "new", name, "-o", "json"]).await.json();
        rules.push_str(&format!("[token.{name}]\nsha256 = {}\n", token["sha256"]));
        headers.push(format!("Authorization: Bearer {}\r\n", token["token"].as_str().unwrap()));
    }
    std::fs::write(&file, rules).unwrap();
    let node = HttpNode::start(|config| {
        config.set("access.open", "false");
        config.set("exec.allow", "false");
        config.set_quoted("access.file", &file);
    })
    .await;
    let [ada, bob] = &headers[..] else { unreachable!() };
    let payload = document(300_000);
    node.send("POST /v1/values", &format!("{BINARY}{bob}"), &payload).await.json(403);
    let uploaded = node.send("POST /v1/values", &format!("{BINARY}{ada}"), &payload).await.json(201);
    let task = json!({ "kind": KIND, "worker": true, "payload": uploaded["reference"] }).to_string();
    let accepted =
        node.send("POST /v1/tasks", &format!("Content-Type: application/json\r\n{ada}"), &task).await;
    let request = format!("GET /v1/tasks/{}", accepted.json(201)["id"].as_str().unwrap());
    assert!(node.send(&format!("{request}/payload"), ada, "").await.body == payload);
    node.send(&format!("{request}/payload"), bob, "").await.json(403);
    let shown = node.send(&request, bob, "").await.json(200).to_string();
    assert!(!shown.contains(MARKER) && !shown.contains("Annual"), "{shown}");
}
