//! An idempotency key that is reused for a different task returns the first task, and reports the difference.
//! Between owners, such a difference is a conflict.

use super::workers::token;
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

#[tokio::test]
async fn an_owner_neither_receives_a_different_task_nor_loses_a_scoped_key() {
    let (ada, bob, shop) =
        tokio::join!(token(&["ada"]), token(&["bob"]), token(&["shop", "--submit", "shop.*"]));
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("access.toml");
    let roles = "operator = ['user:*']\nsubmitter = ['token:ada', 'token:bob']\n";
    std::fs::write(&file, [roles, &ada.1, &bob.1, &shop.1].concat()).unwrap();
    let (ada, bob, shop, at) = (&ada.0, &bob.0, &shop.0, &free_addresses(1).remove(0));
    let mut cluster = Cluster::start_with(1, |config| {
        config.set_quoted("http.listen", at);
        config.set_quoted("access.file", &file);
        config.set("exec.allow", "false");
        config.set_quoted("tasks.retention_age", "1s");
    })
    .await;
    let send = async |token: &str, request: &str, body: Value| {
        let response =
            ask_with(at, request, &[&format!("Authorization: Bearer {token}")], &body.to_string()).await;
        (response.status, response.json())
    };
    let task = |key: &str, fill: &str| json!({ "kind": "shop.charge", "worker": true, "idempotency_key": key, "payload": fill.repeat(10_000) });
    let submit = async |token: &str, key: &str, fill: &str| {
        let (status, body) = send(token, "POST /v1/tasks", task(key, fill)).await;
        (status, body["id"].as_str().unwrap_or_default().to_owned())
    };

    let (_, shared) = submit(ada, "nightly", "a").await;
    assert_eq!(submit(ada, "token:shop:7", "a").await.0, 201);
    let (_, occupant) = submit(ada, "token:shop:8", "b").await;
    let (status, scoped) = submit(shop, "7", "a").await;
    assert_eq!(status, 201);
    let repeat = async || {
        assert_eq!(submit(ada, "nightly", "b").await, (200, shared.clone()));
        assert_eq!(submit(bob, "nightly", "a").await, (200, shared.clone()));
        assert_eq!(submit(bob, "nightly", "b").await, (409, String::new()));
        assert_eq!(send(bob, &format!("PUT /v1/tasks/{shared}"), task("nightly", "b")).await.0, 409);
        let (_, batch) = send(bob, "POST /v1/tasks", json!({ "tasks": [task("nightly", "b")] })).await;
        assert!(batch["tasks"][0]["error"].to_string().contains("another owner"), "{batch}");
        assert_eq!(submit(ada, "token:shop:7", "b").await.0, 409);
        assert_eq!(submit(shop, "7", "a").await, (200, scoped.clone()));
    };
    repeat().await;

    let purged = [&shared, &scoped, &occupant];
    for id in purged {
        assert_eq!(cluster.cli(&["task", "cancel", id]).await.code, 0);
    }
    for id in purged {
        until("the task is purged", SOON, async || {
            (ask(at, &format!("GET /v1/tasks/{id}"), "").await.status == 404).then_some(())
        })
        .await;
    }
    cluster.nodes[0].stop().await;
    cluster.nodes[0].spawn();
    until("the node leads again", SOON, async || {
        (cluster.cli(&["task", "list"]).await.code == 0).then_some(())
    })
    .await;
    repeat().await;
    assert_eq!(submit(shop, "8", "a").await.0, 201);
}
