//! An idempotency key that is reused for a different task returns the first task, and reports the difference.

use super::*;

#[tokio::test]
async fn a_reused_key_is_reported_by_a_follower_and_after_the_task_is_purged() {
    let http = free_addresses(2);
    let cluster = Cluster::start_with(2, |config| {
        config.set("http.listen", &format!("{:?}", http[usize::from(config.id == "n2")]));
        config.set("tasks.retention_count", "3");
    })
    .await;
    let (leader, _) = cluster.leader(&cluster.nodes[0]).await;
    let at = &http[usize::from(leader == "n1")];
    let submit = async |key: &str, body: &Value| {
        let response =
            ask_with(at, "POST /v1/tasks", &[&format!("Idempotency-Key: {key}")], &body.to_string()).await;
        (response.status, response.json())
    };

    // The payload is stored separately, and deleted when the task succeeds.
    let large = |fill: &str| json!({ "kind": "noop", "payload": fill.repeat(10_000) });
    let (status, first) = submit("large", &large("a")).await;
    let id = first["id"].as_str().unwrap();
    assert_eq!((status, &first), (201, &json!({ "id": id, "existing": false })));
    let compare = async || {
        for (fill, differs) in [("a", false), ("b", true)] {
            let expected = json!({ "id": id, "existing": true, "differs": differs });
            assert_eq!(submit("large", &large(fill)).await, (200, expected));
        }
    };
    cluster.reaches(id, &["succeeded"]).await;
    compare().await;

    // Dependencies get new random IDs in every request.
    let graph = |priority: i32| {
        let second = json!({ "ref": "b", "kind": "noop", "after": ["a"] });
        json!({ "tasks": [second, { "ref": "a", "kind": "noop" }, { "kind": "noop", "priority": priority }] })
    };
    submit("graph", &graph(1)).await;
    let (_, again) = submit("graph", &graph(2)).await;
    let differs: Vec<_> = again["tasks"].as_array().unwrap().iter().map(|task| &task["differs"]).collect();
    assert_eq!(differs, [false, false, true]);

    let cli =
        ["task", "submit", "-o", "json", "--kind", "noop", "--idempotency-key", "graph/3", "--priority"];
    for (priority, differs) in [("1", false), ("2", true)] {
        let ran = cluster.cli(&[&cli[..], &[priority]].concat()).await;
        assert_eq!((ran.code, &ran.json()["differs"]), (0, &json!(differs)));
        assert_eq!(ran.stderr.contains("warning"), differs, "{}", ran.stderr);
    }
    let batch = cluster.dir.path().join("batch.jsonl");
    let line = |key: &str, name: &str| json!({ "kind": "noop", "idempotency_key": key, "ref": name });
    std::fs::write(&batch, format!("{}\n{}\n", line("graph/ref:a", "a"), line("graph/3", "c"))).unwrap();
    let ran = cluster.cli(&["task", "submit", "-o", "json", "--batch", batch.to_str().unwrap()]).await;
    assert_eq!([0, 1].map(|index| ran.json()["tasks"][index]["differs"].clone()), [false, true]);
    assert!(ran.stderr.contains("warning: line 2") && !ran.stderr.contains("line 1"), "{}", ran.stderr);

    until("the task is purged", SOON, async || {
        (ask(at, &format!("GET /v1/tasks/{id}"), "").await.status == 404).then_some(())
    })
    .await;
    compare().await;
}
