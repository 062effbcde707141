//! Large values through the command line.

use std::fs;

use serde_json::json;

use super::http_node::{HttpNode, KIND, MARKER, document};
use crate::support::{Ran, free_addresses, run};

const SUBMIT: [&str; 6] = ["task", "submit", "--worker", "--kind", KIND, "--payload"];

/// Writes a file, and returns its path.
fn file(node: &HttpNode, name: &str, content: impl AsRef<[u8]>) -> String {
    let path = node.cluster.dir.path().join(name);
    fs::write(&path, content).unwrap();
    path.to_str().unwrap().to_owned()
}

async fn submit(node: &HttpNode, path: &str) -> Ran {
    node.cluster.cli(&[&SUBMIT[..], &[&format!("@{path}")]].concat()).await
}

/// Runs a command that must succeed without printing a reference, and returns its output.
async fn output(node: &HttpNode, args: &[&str]) -> String {
    let ran = node.cluster.cli(args).await;
    assert!(ran.code == 0 && !ran.stdout.contains(MARKER), "{args:?}: {:.500}{}", ran.stdout, ran.stderr);
    ran.stdout
}

/// Runs a command that reads the node's keeper, and returns its output.
async fn offline(node: &HttpNode, args: &[&str]) -> String {
    let config = node.cluster.nodes[0].config_path().to_str().unwrap();
    let ran = run(&[args, &["--config", config]].concat()).await;
    assert!(ran.code == 0 && !ran.stdout.contains(MARKER), "{ran:?}");
    ran.stdout
}

#[tokio::test]
async fn a_file_is_submitted_previewed_and_downloaded() {
    let node = HttpNode::start(|_| ()).await;
    let payload = document(3 << 20);
    let result = format!("\"Summary \u{1b}[2J{}\"", "y".repeat(400_000));
    let submitted = submit(&node, &file(&node, "report.json", &payload)).await;
    assert_eq!(submitted.code, 0, "{submitted:?}");
    let id = submitted.stdout.trim();
    node.cluster.cli(&["task", "result", id]).await.refused(4, &["has no result", "queued"]);
    node.complete(&result).await;

    let shown = output(&node, &["task", "show", id]).await;
    for expected in ["Annual report page 0", "(3.0 MiB; see taskd task payload ", "\"Summary yyy", "KiB; see"]
    {
        assert!(shown.contains(expected) && shown.len() < 2_000, "{expected}: {shown}");
    }
    assert_eq!(node.cluster.task(id).await["large_result"]["bytes"], result.len());
    assert!(output(&node, &["task", "payload", id]).await == payload);
    assert!(output(&node, &["task", "logs", id]).await == format!("{result}\n"));
    let copy = file(&node, "copy", "old");
    assert_eq!(output(&node, &["task", "result", id, "--file", &copy]).await, "");
    assert!(fs::read_to_string(&copy).unwrap() == result);
    for args in [&["task", "wait", id][..], &["task", "list"], &["task", "show", id, "--timeline"]] {
        output(&node, args).await;
    }
    assert!(output(&node, &["archive", "status"]).await.contains("of 10.0 GiB"));
}

#[tokio::test]
async fn a_reused_idempotency_key_is_compared_by_content() {
    let node = HttpNode::start(|_| ()).await;
    let payload = document(300_000);
    let rows = [
        (payload.clone(), None),
        (format!("\u{feff}{payload}"), Some(false)),
        (payload.replace("Annual", "Weekly"), Some(true)),
    ];
    for (content, differs) in rows {
        let path = format!("@{}", file(&node, "payload", content));
        let args = [&SUBMIT[..], &[&path, "--idempotency-key", "report", "-o", "json"]].concat();
        let ran = node.cluster.cli(&args).await;
        assert_eq!(ran.json()["differs"].as_bool(), differs, "{ran:?}");
        assert_eq!(ran.stderr.contains("differs from task"), differs == Some(true), "{ran:?}");
    }
}

#[tokio::test]
async fn a_batch_file_has_large_payloads_for_workers_only() {
    let node = HttpNode::start(|_| ()).await;
    let payload = document(1_200_000);
    let first = format!(r#"{{"ref": "a", "kind": "{KIND}", "worker": true, "payload": {payload}}}"#);
    let second = json!({ "kind": KIND, "worker": true, "payload": payload, "after": ["a"] });
    let batch = file(&node, "batch", format!("{first}\n{second}\n"));
    let ids = output(&node, &["task", "submit", "--batch", &batch]).await;
    assert_eq!(ids.lines().count(), 2);
    for id in ids.lines() {
        assert!(output(&node, &["task", "payload", id]).await == payload);
    }
    let other = file(&node, "other", json!({ "kind": "noop", "payload": payload }).to_string());
    node.cluster.cli(&["task", "submit", "--batch", &other]).await.refused(2, &["line 1", "maximum 262144"]);
}

#[tokio::test]
async fn an_unsuitable_file_is_rejected_with_its_cause() {
    let node = HttpNode::start(|config| config.set_quoted("archive.url", "")).await;
    let huge = file(&node, "huge", "");
    fs::File::options().write(true).open(&huge).unwrap().set_len(5 << 30).unwrap();
    submit(&node, &huge).await.refused(2, &["huge", "5368709120 bytes, maximum 33554432"]);
    let payload = document(300_000);
    let large = format!("@{}", file(&node, "large", &payload));
    let size = "300000 bytes, maximum 262144";
    let task = ["--kind", KIND, "--payload", &large];
    node.cluster.cli(&[&["task", "submit"][..], &task].concat()).await.refused(2, &[size, "add --worker"]);
    let schedule = ["schedule", "add", "nightly", "--cron", "@every 1h", "--worker"];
    node.cluster.cli(&[&schedule[..], &task].concat()).await.refused(2, &[size, "pass its location"]);
    let wide = file(&node, "wide", Vec::from_iter(payload.encode_utf16().flat_map(u16::to_le_bytes)));
    submit(&node, &wide).await.refused(2, &["encoded as UTF-16"]);
    submit(&node, &file(&node, "valid", payload)).await.refused(2, &["archive.url"]);
}

#[tokio::test]
async fn a_restore_and_an_adoption_report_missing_values() {
    let keeper = free_addresses(1).remove(0);
    let mut node = HttpNode::start(|config| config.set_quoted("coordination.embedded_listen", &keeper)).await;
    let old = node.cluster.healthy(1).await["cluster"].as_str().unwrap().to_owned();
    let payload = document(300_000);
    let (intact, _) = node.submit_large(&payload).await;
    let (damaged, reference) = node.submit_large(&payload).await;
    assert_eq!(output(&node, &["archive", "check"]).await, "checked 2 large values; none is missing\n");

    node.cluster.nodes[0].stop().await;
    let snapshot = node.cluster.dir.path().join("snapshot").to_str().unwrap().to_owned();
    assert!(offline(&node, &["snapshot", "save", &snapshot]).await.contains("not included"));
    fs::remove_file(node.part(&reference, 0)).unwrap();
    let data = node.cluster.nodes[0].data_dir.clone();
    let aside = node.cluster.dir.path().join("aside");
    fs::rename(&data, &aside).unwrap();
    let restored = offline(&node, &["snapshot", "restore", &snapshot]).await;
    assert!(restored.contains("were not checked") && restored.contains("taskd archive check"), "{restored}");
    fs::rename(aside.join("archive"), data.join("archive")).unwrap();
    node.cluster.nodes[0].spawn();
    node.cluster.leader(&node.cluster.nodes[0]).await;

    let checked = node.cluster.cli(&["archive", "check", "-o", "json"]).await;
    assert_eq!(checked.code, 3, "{checked:?}");
    assert_eq!(checked.json()["tasks"], json!([{ "task": damaged, "kind": KIND, "state": "queued" }]));
    let adopted = output(&node, &["archive", "adopt", &old, "--yes"]).await;
    assert!(adopted.contains(&damaged) && !adopted.contains(&intact), "{adopted}");
    assert!(output(&node, &["task", "payload", &intact]).await == payload);
    assert!(output(&node, &["task", "show", &damaged]).await.contains("missing or corrupt"));
    node.cluster.cli(&["task", "payload", &damaged]).await.refused(4, &[&damaged, "taskd archive check"]);
}
