//! The grants that an upload requires, and the callers that receive a reference.

use serde_json::json;

use super::http_node::{BINARY, HttpNode, KIND, MARKER};
use crate::http::workers::token;

#[tokio::test]
async fn grants_limit_the_kinds_and_attempts_of_uploads_and_readers_get_no_reference() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("access.toml");
    let (app, worker, reader) = tokio::join!(
        token(&["app", "--submit", "reports.*"]),
        token(&["worker", "--work", "reports.*"]),
        token(&["reader"]),
    );
    let rules = format!("operator = 'user:*'\nreader = 'token:reader'\n{}{}{}", app.1, worker.1, reader.1);
    std::fs::write(&file, rules).unwrap();
    let node = HttpNode::start(|config| config.set_quoted("access.file", &file)).await;
    let send = async |(secret, _): &(String, String), request: &str, content_type: &str, body: &str| {
        node.send(request, &format!("{content_type}Authorization: Bearer {secret}\r\n"), body).await
    };
    let upload =
        async |caller, query: &str| send(caller, &format!("POST /v1/values?{query}"), BINARY, "[1]").await;

    let kind = format!("kind={KIND}");
    let attempt = format!("attempt={:032x}.1", 7);
    let rows = [
        (&app, "", false),
        (&app, &kind, false),
        (&app, "kind=mail.send", true),
        (&app, &attempt, true),
        (&worker, &attempt, false),
        (&worker, &kind, true),
        (&reader, "", true),
    ];
    for (caller, query, is_denied) in rows {
        let response = upload(caller, query).await;
        assert_eq!(response.status == 403, is_denied, "{query}: {}", response.body);
    }

    let as_json = "Content-Type: application/json\r\n";
    let task =
        json!({ "kind": KIND, "worker": true, "payload": upload(&app, &kind).await.json(201)["reference"] });
    let id = send(&app, "POST /v1/tasks", as_json, &task.to_string()).await.json(201)["id"].clone();
    let show = format!("GET /v1/tasks/{}", id.as_str().unwrap());
    assert!(send(&app, &show, "", "").await.body.contains(MARKER));
    for request in [&*show, "GET /v1/tasks"] {
        let shown = send(&reader, request, "", "").await.json(200).to_string();
        assert!(shown.contains(KIND) && !shown.contains(MARKER) && !shown.contains("sha256"), "{shown}");
    }
}
