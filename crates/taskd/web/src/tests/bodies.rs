//! Authorization, size limits and the budget of request bodies.

use super::*;

const MIB: usize = 1 << 20;

/// Reads a response to its end, and returns its status and its text.
async fn response(mut client: DuplexStream) -> (u16, String) {
    let mut text = String::new();
    let read = tokio::time::timeout(Duration::from_secs(60), client.read_to_string(&mut text));
    read.await.expect("a response").unwrap();
    (text[9..12].parse().unwrap(), text)
}

/// Returns the head of a JSON request from the holder of `token`.
fn head(request: &str, token: &str) -> String {
    format!("{request}\n{JSON}\nauthorization: Bearer {token}")
}

#[tokio::test(start_paused = true)]
async fn every_route_checks_the_role_and_the_size_before_it_reads_a_body() {
    let scene = Scene::with(Limits::default());
    let document: Value = serde_json::from_str(&scene.ask("GET /openapi.json", "").await.2).unwrap();
    let mut checked = 0;
    for (path, methods) in document["paths"].as_object().unwrap() {
        let with_body =
            methods.as_object().unwrap().iter().filter(|(_, call)| call["requestBody"].is_object());
        for (method, _) in with_body {
            let request = format!(
                "{} {}",
                method.to_uppercase(),
                path.replace("{id}", TASK).replace("{session}", TASK).replace("{name}", "x")
            );
            let (least, bytes_max) = match path.split('/').skip(2).collect::<Vec<_>>()[..] {
                // Uploads have tests of their own.
                ["values"] => continue,
                ["webhooks", _] => (0, MIB),
                ["login" | "logout"] => (0, 4 << 10),
                ["tasks"] | ["tasks", "{id}"] | ["messages", _] => (2, 8 * MIB),
                ["tasks", _, "signals" | "messages", _] => (2, 64 << 10),
                ["tasks" | "failures", ..] => (1, 64 << 10),
                ["schedules", _] => (2, 512 << 10),
                ["schedules" | "jobs", ..] => (2, 64 << 10),
                ["workers", _, "sync"] => (3, 6 * MIB),
                ["workers", _, "output"] => (3, 2 * MIB),
                ["streams", "read"] => (1, 2 * MIB),
                ["config"] => (3, 512 << 10),
                _ => (3, 64 << 10),
            };
            // No body follows, so a handler that waited for it would respond with 408.
            for (rank, token) in ["denied", "reader", "submitter", "operator"].into_iter().enumerate() {
                let client = scene.send_part(&head(&request, token), bytes_max + 1, "").await;
                let (status, text) = response(client).await;
                assert_eq!(status, if rank < least { 403 } else { 413 }, "{request} as {token}: {text}");
            }
            let client = scene.send_part(&head(&request, "operator"), bytes_max, "").await;
            assert_eq!(response(client).await.0, 408, "{request} may have {bytes_max} bytes");
            checked += 1;
        }
    }
    assert!(checked >= 19, "{checked}");
}

#[tokio::test]
async fn a_client_that_sends_its_whole_body_first_gets_the_rejection() {
    let scene = Scene::with(Limits::default());
    let client = scene.send(&head("POST /v1/tasks", "reader"), &" ".repeat(4 * MIB)).await;
    assert_eq!(response(client).await.0, 403);
}

#[tokio::test(start_paused = true)]
async fn slow_senders_delay_neither_small_requests_nor_other_callers() {
    let scene = Scene::with(Limits::default());
    let (task, submit) = (r#"{"kind":"noop"}"#, |token| head("POST /v1/tasks", token));
    let large = format!("{task}{}", " ".repeat(100_000));
    let mut stalled = Vec::new();
    for _ in 0..20 {
        stalled.push(scene.send_part(&submit("slow"), 8 * MIB, "{").await);
    }
    // The paused clock advances only when every task waits.
    tokio::time::sleep(Duration::from_millis(1)).await;
    let began = tokio::time::Instant::now();
    assert_eq!(scene.ask(&submit("slow"), task).await.0, 201);
    assert_eq!(scene.ask(&submit("other"), &large).await.0, 201);
    assert_eq!(began.elapsed(), Duration::ZERO);
    let mut statuses = Vec::new();
    for client in stalled {
        statuses.push(response(client).await.0);
    }
    statuses.sort_unstable();
    assert_eq!(statuses, [vec![408; 4], vec![429; 16]].concat(), "two at a time, until the wait expires");
    assert_eq!(scene.ask(&submit("slow"), &large).await.0, 201, "the budget is released");
}

#[tokio::test]
async fn a_task_beyond_a_limit_is_rejected_in_its_position() {
    let scene = Scene::new();
    let (invalid, valid) = (
        json!({ "kind": "noop", "priority": 500, "payload": "x".repeat(1_200) }),
        json!({ "kind": "noop", "id": TASK }),
    );
    let body = json!({ "tasks": [invalid, valid, invalid] }).to_string();
    let (status, _, text) = scene.ask(&head("POST /v1/tasks", "submitter"), &body).await;
    let rejected =
        json!({ "id": null, "error": { "message": "priority 500 is out of range: expected -100 to 100" } });
    let expected = json!({ "tasks": [rejected, { "id": TASK }, rejected] });
    assert!(status == 200 && contains(&serde_json::from_str(&text).unwrap(), &expected), "{text}");
    assert!(contains(&scene.last(), &json!({ "Submit": { "tasks": [{ "id": TASK }] } })));

    // A small invalid task is left to the leader, which counts the rejection.
    scene.ask(&head("POST /v1/tasks", "submitter"), r#"{"kind":"noop","priority":500}"#).await;
    assert!(contains(&scene.last(), &json!({ "Submit": { "tasks": [{ "spec": { "priority": 500 } }] } })));
}

#[tokio::test]
async fn a_byte_order_mark_is_ignored_and_utf16_is_named() {
    let scene = Scene::new();
    let (submit, apply) = (head("POST /v1/tasks", "operator"), head("PUT /v1/config", "operator"));
    assert_eq!(scene.ask(&submit, "\u{feff}{\"kind\": \"noop\"}\r\n").await.0, 201);
    scene.ask(&apply, "\u{feff}[vip]\r\n").await;
    assert_eq!(scene.last()["ConfigChange"]["change"]["text"], "[vip]\r\n");
    for head in [submit, apply] {
        let (status, _, text) = scene.ask(&head, "{\0}\0").await;
        assert!(status == 400 && text.contains("encoded as UTF-16"), "{text}");
    }
}

#[tokio::test]
async fn cookies_are_secure_over_https() {
    let mut scene = Scene::new();
    for (encrypted, header, secure) in [
        (true, "", true),
        (false, "origin: https://localhost", true),
        (false, "x-forwarded-proto: https", true),
        (false, "origin: http://localhost", false),
    ] {
        scene.node.encrypted = encrypted;
        for (path, body) in [("login", r#"{"token":"good"}"#), ("logout", "")] {
            let (_, headers, _) = scene.ask(&format!("POST /v1/{path}\n{JSON}\n{header}"), body).await;
            let cookie = headers.lines().find(|line| line.starts_with("set-cookie")).unwrap();
            assert_eq!(cookie.ends_with("; secure"), secure, "{header}: {cookie}");
        }
    }
}
