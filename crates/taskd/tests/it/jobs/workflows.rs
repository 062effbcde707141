//! Workflows over HTTP, under grants.

use harness::until;
use serde_json::{Value, json};

use super::access::Caller;
use crate::http::workers::token;
use crate::support::{Cluster, SOON, free_addresses};

struct Worker<'a> {
    caller: Caller<'a>,
    seq: u64,
    decision_slots: Option<u32>,
}

impl Worker<'_> {
    async fn sync(&mut self, ends: &[Value]) -> Value {
        self.seq += 1;
        let request = json!({
            "seq": self.seq, "name": "w", "kinds": ["shop.order", "shop.charge"], "slots": 1, "ends": ends,
            "workflows": true, "decision_slots": self.decision_slots,
            "wait_ms": if ends.is_empty() { 1_000 } else { 0 },
        });
        self.caller.post(&format!("/v1/workers/{:032x}/sync", 1), request, 200).await
    }

    /// Returns the next start. The leader repeats it until its outcome is reported.
    async fn next(&mut self) -> Value {
        for _ in 0..60 {
            if let Some(start) = self.sync(&[]).await["starts"].get(0) {
                return start.clone();
            }
        }
        panic!("no attempt was assigned");
    }

    async fn succeed(&mut self, start: &Value, mut end: Value) {
        (end["attempt"], end["outcome"]) = (start["attempt"].clone(), json!("succeeded"));
        assert_eq!(self.sync(&[end]).await["acknowledged"][0], start["attempt"]);
    }
}

#[tokio::test]
async fn the_worker_needs_a_grant_for_each_step_and_only_the_owner_controls_the_workflow() {
    let (app, other, worker, reader, ci) = tokio::join!(
        token(&["app", "--submit", "shop.order"]),
        token(&["other", "--submit", "shop.*"]),
        token(&["worker", "--work", "shop.*", "--submit", "shop.charge"]),
        token(&["reader"]),
        token(&["ci", "--work", "shop.order"]),
    );
    let dir = tempfile::tempdir().unwrap();
    let (access, address) = (dir.path().join("access.toml"), free_addresses(1).remove(0));
    let rules = format!(
        "operator = 'user:*'\nreader = ['token:reader', 'token:ci']\n{}{}{}{}{}",
        app.1, other.1, worker.1, reader.1, ci.1
    );
    std::fs::write(&access, rules).unwrap();
    let cluster = Cluster::start_with(1, |config| {
        config.set_quoted("http.listen", &address);
        config.set_quoted("access.file", &access);
    })
    .await;
    let [app, other, worker, reader, ci] =
        [&app, &other, &worker, &reader, &ci].map(|(token, _)| Caller { address: &address, token });
    let mut worker = Worker { caller: worker, seq: 0, decision_slots: None };

    let document = json!({ "kind": "shop.order", "worker": true, "workflow": true, "payload": "[7]" });
    let id = app.post("/v1/tasks", document, 201).await["id"].as_str().unwrap().to_owned();
    let charge = |kind: &str| json!({ "kind": kind, "worker": true });
    let decision = |kind: &str| {
        json!({ "decision": {
            "version": 2, "values": { "coupon": "5" }, "published": { "stage": "\"secret\"" },
            "cleanups": [{ "name": "refund", "task": charge("shop.charge"), "on": "failure" }],
            "steps": [{ "name": "charge", "task": charge(kind) }, { "name": "paid/7", "signal": true }],
            "wait": { "all": ["charge", "paid/7"] },
        } })
    };
    for (end, expected) in [
        (decision("bank.transfer"), "step charge: permission denied"),
        (
            json!({ "decision": { "wait": {} }, "decided": { "Ok": { "then": { "succeed": null } } } }),
            "exactly one of",
        ),
    ] {
        let start = worker.next().await;
        worker.succeed(&start, end).await;
        let why = app.get(&format!("/v1/tasks/{id}/why")).await.to_string();
        assert!(why.contains("suspended") && why.contains(expected), "{why}");
        let why = reader.get(&format!("/v1/tasks/{id}/why")).await.to_string();
        assert!(why.contains("suspended") && !why.contains(expected), "{why}");
    }
    until("the status reports the suspension", SOON, async || {
        cluster.cli(&["cluster", "status"]).await.stdout.contains("is suspended").then_some(())
    })
    .await;

    let (signal, value) =
        (format!("PUT /v1/tasks/{id}/signals/paid%2F7"), json!({ "value": { "by": "card" } }));
    let (message, published) =
        (format!("POST /v1/tasks/{id}/messages/notes"), format!("/v1/runs/{id}/published/stage"));
    for (caller, status) in [(other, 404), (worker.caller, 404), (reader, 403)] {
        caller.text(&message, &value, status).await;
        caller.text(&format!("GET {published}"), &Value::Null, status).await;
        caller.text(&signal, &value, status).await;
        caller.text(&format!("POST /v1/tasks/{id}/cancel"), &json!({}), status).await;
    }
    for (caller, status) in [(app, 200), (ci, 200), (other, 404), (reader, 403)] {
        caller.text(&format!("GET /v1/runs/{id}/replay"), &Value::Null, status).await;
    }
    other.text(&format!("GET /v1/runs/{id}"), &Value::Null, 404).await;
    app.text(&signal, &value, 200).await;
    app.text(&message, &value, 200).await;
    let start = worker.next().await;
    worker.succeed(&start, decision("shop.charge")).await;
    let start = worker.next().await;
    assert_eq!((&start["step"]["step"], &start["workflow"]), (&json!("charge"), &Value::Null));
    assert_eq!(start["step"]["undoes"], Value::Null);
    worker.succeed(&start, json!({ "result": "1" })).await;
    let start = worker.next().await;
    let replay = &start["workflow"];
    assert_eq!((&start["payload"], &replay["version"]), (&json!("[7]"), &json!(2)));
    assert_eq!((&replay["values"], &replay["cleanups"]), (&json!({ "coupon": "5" }), &json!(["refund"])));
    assert_eq!(replay["steps"][0]["result"], r#"{"by":"card"}"#);
    assert_eq!(app.get(&format!("/v1/runs/{id}")).await["steps"][0]["tasks"][0]["result"], "1");

    assert_eq!(app.get(&published).await, json!({ "state": "running", "value": "\"secret\"" }));
    let hidden = reader.get(&format!("/v1/runs/{id}")).await.to_string();
    assert!(!hidden.contains("secret") && !hidden.contains("notes"), "{hidden}");

    app.post(&format!("/v1/tasks/{id}/cancel"), json!({}), 200).await;
    worker.sync(&[json!({ "attempt": start["attempt"], "outcome": "cancelled" })]).await;
    let start = worker.next().await;
    assert_eq!((&start["step"]["step"], &start["step"]["undoes"]), (&json!("refund"), &json!("shop.order")));
    worker.succeed(&start, json!({})).await;
    assert_eq!(app.wait(&id).await["tasks"][0]["state"], "cancelled");
    let status = cluster.cli(&["job", "status", &id]).await.stdout;
    assert!(status.contains("refund (undoes shop.order)") && status.contains("paid/7"), "{status}");
    assert!(status.contains("1 on topic notes") && status.contains("stage=\"secret\""), "{status}");
}

#[tokio::test]
async fn an_operator_inspects_wakes_and_repeats_a_sleep_until_a_point_in_time() {
    let (token, rule) = token(&["app", "--work", "shop.*", "--submit", "shop.*"]).await;
    let dir = tempfile::tempdir().unwrap();
    let (access, address) = (dir.path().join("access.toml"), free_addresses(1).remove(0));
    std::fs::write(&access, format!("operator = 'user:*'\n{rule}")).unwrap();
    let cluster = Cluster::start_with(1, |config| {
        config.set_quoted("http.listen", &address);
        config.set_quoted("access.file", &access);
    })
    .await;
    let caller = Caller { address: &address, token: &token };
    let mut worker = Worker { caller, seq: 0, decision_slots: Some(3) };
    let document = json!({ "kind": "shop.order", "worker": true, "workflow": true });
    let id = caller.post("/v1/tasks", document, 201).await["id"].as_str().unwrap().to_owned();

    let start = worker.next().await;
    let list = cluster.cli(&["worker", "list"]).await.stdout;
    assert!(list.contains("DECISIONS") && list.contains(" 0/1 ") && list.contains(" 1/3 "), "{list}");
    let name = "taskd:timer:0:charge";
    let until_ms = start["submitted_ms"].as_u64().unwrap() + 86_400_000;
    let decision = json!({ "steps": [{ "name": name, "until_ms": until_ms }], "wait": { "all": [name] } });
    worker.succeed(&start, json!({ "decision": decision })).await;
    let run = caller.get(&format!("/v1/runs/{id}")).await;
    assert_eq!(run["steps"][0]["tasks"][0]["gate"], json!({ "until_ms": until_ms }));
    let status = cluster.cli(&["job", "status", &id]).await.stdout;
    assert!(status.contains("sleeping until 2"), "{status}");

    cluster.cli(&["task", "wake", &id, name]).await;
    let start = worker.next().await;
    assert_eq!(start["workflow"]["steps"][0]["state"], "succeeded");
    worker
        .sync(&[json!({ "attempt": start["attempt"], "outcome": "failed", "retry_after_ms": 60_000 })])
        .await;
    let retry = cluster.cli(&["task", "retry", "--force", "--from", name, &id]).await;
    assert!(retry.stderr.contains("the workflow was retried"), "{}", retry.stderr);
    assert_eq!(worker.next().await["workflow"]["steps"], json!([]));
}
