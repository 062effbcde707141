//! Large request bodies cost a node neither its memory nor its leadership.

use futures::future::join_all;

use super::*;

/// The size limit of a submission, in bytes.
const LIMIT: usize = 8 << 20;

const SUBMITTER: &str = "Authorization: Bearer taskd_load";

/// Access rules with the SHA-256 of that token.
const RULES: &str = r#"
operator = ["user:*"]
submitter = ["token:load"]
token.load.sha256 = "f5ce4eac8ca14f5c6d87f806ad7e758541698678a8fbc7fb65536f7357b5a198"
"#;

/// Returns a body of exactly [`LIMIT`] bytes: `item` as often as it fits between `head` and `tail`.
fn filled(head: &str, item: &str, separator: &str, tail: &str) -> String {
    let count = (LIMIT - head.len() - tail.len()) / (item.len() + separator.len());
    let body = format!("{head}{}{item}{tail}", format!("{item}{separator}").repeat(count - 1));
    format!("{body}{}", " ".repeat(LIMIT - body.len()))
}

/// Returns the bodies that take the most memory in each way, with the status and a part of the response to each.
fn worst_cases() -> [(String, u16, &'static str); 5] {
    let labels: Vec<_> = (0..90_000).map(|n| format!(r#""{n:x}":"v""#)).collect();
    let labelled = format!(r#"{{"kind":"noop","labels":{{{}}}}}"#, labels.join(","));
    // The largest payload that the leader keeps in memory, in a task that stays queued.
    let valid = json!({ "kind": "noop", "payload": "x".repeat(4_096), "labels": { "node": "n9" } });
    [
        // As a tree of values, this takes 90 times its size.
        (filled(r#"{"kind":"noop","payload":{"a":["#, r#"{"a":0}"#, ",", "]}}"), 400, "payload is too large"),
        (filled(r#"{"tasks":["#, &labelled, ",", "]}"), 200, "too many labels (90000, maximum 32)"),
        (filled(r#"{"argv":["#, r#""""#, ",", "]}"), 400, "the limit of 100000 items"),
        (filled(r#"{"kind":"noop","priority":""#, "\u{7f}", "", r#""}"#), 400, "priority: the value is"),
        (
            filled(&format!(r#"{{"tasks":[{}]}}"#, vec![valid.to_string(); 1_000].join(",")), " ", "", ""),
            200,
            r#""id":""#,
        ),
    ]
}

#[tokio::test]
#[ignore = "long: CPU-intensive"]
async fn twenty_worst_case_bodies_leave_the_epoch_unchanged_and_the_node_under_400_mib() {
    let (at, directory) = (&free_addresses(1)[0], tempfile::tempdir().unwrap());
    let rules = directory.path().join("access.toml");
    std::fs::write(&rules, RULES).unwrap();
    let cluster = Cluster::start_with(1, |config| {
        config.set("http.listen", &format!("{at:?}"));
        config.set("access.file", &format!("{rules:?}"));
        config.set("exec.allow", "false");
        config.set("coordination.session_timeout", "\"4s\"");
    })
    .await;
    let node = &cluster.nodes[0];
    assert_eq!(ask_with(at, "GET /v1/me", &[SUBMITTER], "").await.json()["role"], "submitter");
    let before = cluster.leader(node).await;

    let cases = worst_cases();
    // Send fewer of the bodies that take seconds to parse in a debug build.
    let twenty = cases.iter().zip([6, 2, 2, 6, 4]).flat_map(|(case, count)| std::iter::repeat_n(case, count));
    let requests = twenty.map(async |(body, status, says)| {
        // A slow machine runs out of time for some; each is repeated until the node has parsed it.
        let answer = until("the node has capacity", 4 * SOON, async || {
            Some(ask_with(at, "POST /v1/tasks", &[SUBMITTER], body).await)
                .filter(|answer| answer.status != 429)
        })
        .await;
        assert!(
            answer.status == *status && answer.body.contains(says),
            "{says}: {} {:.500}",
            answer.status,
            answer.body
        );
    });
    join_all(requests).await;
    let peak_mib = node.memory_peak_kib() / 1_024;
    eprintln!("peak memory of the node: {peak_mib} MiB");
    assert!(peak_mib < 400, "{peak_mib} MiB");
    assert_eq!(cluster.leader(node).await, before);

    // A call that the role does not permit is rejected unread, and recorded.
    assert_eq!(ask_with(at, "POST /v1/nodes/n1/drain", &[SUBMITTER], &cases[0].0).await.status, 403);
    until("the rejection is in the audit log", SOON, async || {
        let log = cluster.cli(&["audit", "-o", "json"]).await.json();
        let is_drain =
            |entry: &Value| entry["detail"] == "POST /v1/nodes/n1/drain" && entry["answer"] == "refused";
        log["entries"].as_array()?.iter().any(is_drain).then_some(())
    })
    .await;
}
