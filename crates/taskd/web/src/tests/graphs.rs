//! Tasks of one request that refer to each other by name.

use proto::api::Submission;

use super::*;

/// Submits `tasks`, and returns the status, the response, and the tasks that reached the node.
async fn submit(header: &str, tasks: Value) -> (u16, Value, Vec<Submission>) {
    let scene = Scene::with(Limits::default());
    let body = json!({ "tasks": tasks }).to_string();
    let (status, _, text) = scene.ask(&format!("POST /v1/tasks\n{JSON}\n{header}"), &body).await;
    let submitted = match scene.node.asked.lock().unwrap().pop() {
        Some(ApiRequest::Submit { tasks, .. }) => tasks,
        _ => Vec::new(),
    };
    (status, serde_json::from_str(&text).unwrap(), submitted)
}

fn noops(count: usize) -> Vec<Value> {
    (0..count).map(|n| json!({ "ref": format!("n{n}"), "id": format!("{n:032x}"), "kind": "noop" })).collect()
}

#[tokio::test]
async fn dependencies_are_submitted_first_and_results_keep_the_order_of_the_request() {
    let tasks = json!([
        { "ref": "undo", "kind": "noop", "after": { "copy": "failure" } },
        { "ref": "copy", "command": ["cp"], "after": [TASK] },
        { "id": TASK, "kind": "noop" },
    ]);
    let (status, response, submitted) = submit("idempotency-key: k", tasks).await;
    let keys: Vec<_> = submitted.iter().map(|task| task.spec.idempotency_key.as_deref().unwrap()).collect();
    assert_eq!((status, keys), (200, vec!["k/3", "k/ref:copy", "k/ref:undo"]));
    let (copy, undo) = (submitted[1].id, submitted[2].id);
    assert_eq!(json!(submitted[2].spec.rules().after), json!([{ "task": copy, "on": "failure" }]));
    let results = [json!(undo), json!(copy), json!(TASK)].map(|id| json!({ "id": id, "existing": false }));
    assert_eq!(response, json!({ "tasks": results, "refs": { "copy": copy, "undo": undo } }));
}

#[tokio::test]
async fn joins_are_not_in_the_response_and_repeat_with_the_same_ids() {
    let tasks = json!([vec![json!({ "id": TASK, "kind": "noop", "after": ["n*"] })], noops(65)].concat());
    let (_, response, submitted) = submit("", tasks.clone()).await;
    assert_eq!((response["tasks"].as_array().unwrap().len(), submitted.len()), (66, 68));
    assert_eq!(response["tasks"][0]["id"], TASK);
    assert_eq!(submit("", tasks).await.2, submitted);
}

#[tokio::test]
async fn an_invalid_graph_submits_nothing() {
    let noop = |name: &str, after: &str| json!({ "ref": name, "kind": "noop", "after": [after] });
    let all = |count| vec![json!({ "kind": "noop", "after": ["n*"] }); count];
    for (tasks, expected) in [
        (vec![noop("a", "b"), noop("b", "a")], "tasks[0], tasks[1] form a dependency cycle"),
        (vec![json!({ "command": ["true"], "umask": 22 })], "umask"),
        (vec![noop("a", "a")], "tasks[0]: the task depends on itself"),
        (vec![noop("a", "x")], "tasks[0]: \"after\" \"x\" is neither a \"ref\" in this request"),
        (vec![noop("a", TASK), noop("a", TASK)], "tasks[1]: \"ref\" \"a\" is already used by tasks[0]"),
        ([noops(999), all(1)].concat(), "1016 tasks, including helper tasks"),
        (
            [noops(500), all(500)].concat(),
            "tasks[628]: the total number of dependencies exceeds the limit of 64000",
        ),
    ] {
        let (status, problem, submitted) = submit("", json!(tasks)).await;
        assert!(status == 400 && problem["detail"].as_str().unwrap().contains(expected), "{problem}");
        assert_eq!(submitted, []);
    }
}
