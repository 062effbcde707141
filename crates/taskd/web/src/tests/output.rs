//! Live output: its limits, and clients that close their connections. Time is simulated.

use proto::output::StreamResponse;
use tokio::time::sleep;

use super::connections::poll;
use super::*;
use crate::Slots;

const READ: &str = "/v1/streams/read";
const SECOND: Duration = Duration::from_secs(1);

/// Returns a response with 40 kB of text for each reader.
pub(super) fn events(readers: usize) -> StreamResponse {
    let event = json!({ "type": "text", "cursor": "c", "task": TASK, "text": "x".repeat(40_000) });
    let pages = Vec::from_iter((0..readers).map(|reader| json!({ "reader": reader, "events": [event] })));
    serde_json::from_value(json!({ "pages": pages })).unwrap()
}

/// Returns a server whose task has the output `a` so far.
fn unfinished() -> Scene {
    let (mut scene, reads) = (Scene::new(), AtomicUsize::new(0));
    scene.node.output = Some(Arc::new(move || {
        // The first read only opens the output.
        let (offset, text) = if reads.fetch_add(1, Ordering::Relaxed) < 2 { (0, "a") } else { (1, "") };
        Some(Ok(OutputChunk { offset, bytes: text.into(), complete: false }))
    }));
    scene
}

/// Shuts down the client's side of the connection, and returns everything that the server sends.
async fn half_close(mut client: DuplexStream) -> String {
    client.shutdown().await.unwrap();
    let mut response = String::new();
    tokio::time::timeout(5 * SECOND, client.read_to_string(&mut response)).await.unwrap().unwrap();
    response
}

#[tokio::test(start_paused = true)]
async fn a_client_that_half_closes_gets_the_output_that_exists() {
    for query in ["", "?follow=1"] {
        let mut scene = Scene::new();
        scene.node.delay = Duration::from_millis(10);
        let response = half_close(scene.send(&format!("GET /v1/tasks/{TASK}/output{query}"), "").await).await;
        assert!(response.ends_with("a\nb\nc\n\r\n0\r\n\r\n"), "{query}: {response}");
    }
    let client = unfinished().send(&format!("GET /v1/tasks/{RUNNING}/output?follow=1"), "").await;
    let response = half_close(client).await;
    assert!(response.ends_with("\r\n1\r\na\r\n"), "the response must not appear complete: {response}");
}

#[tokio::test(start_paused = true)]
async fn a_client_that_half_closes_gets_the_response_after_100_continue() {
    let mut scene = Scene::new();
    scene.node.delay = Duration::from_millis(10);
    let head = format!("POST /v1/tasks\n{JSON}\nexpect: 100-continue");
    let response = half_close(scene.send(&head, r#"{"kind":"noop"}"#).await).await;
    assert!(response.starts_with("HTTP/1.1 100") && response.contains("201 Created"), "{response}");
}

#[tokio::test(start_paused = true)]
async fn a_disconnect_after_a_pipelined_byte_ends_followed_output() {
    let scene = unfinished();
    let mut client = scene.send(&format!("GET /v1/tasks/{RUNNING}/output?follow=1"), "").await;
    hear(&mut client, "\r\na\r\n").await;
    client.write_all(b"G").await.unwrap();
    sleep(SECOND).await;
    assert_eq!(scene.connections.len(), 1);
    drop(client);
    sleep(SECOND).await;
    assert_eq!(scene.connections.len(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_request_that_is_pipelined_behind_followed_output_is_served() {
    let mut scene = Scene::new();
    scene.node.delay = SECOND;
    let mut client = scene.connect(Slot::default(), 4_096);
    let follow = format!("GET /v1/tasks/{TASK}/output?follow=1 HTTP/1.1\r\nHost: localhost\r\n\r\nGET /li");
    for part in [&follow, "vez HTTP/1.1\r\n", "Host: localhost\r\n\r\n"] {
        client.write_all(part.as_bytes()).await.unwrap();
        sleep(SECOND / 2).await;
    }
    assert!(hear(&mut client, "yes\n").await.contains("a\nb\nc\n"));
}

#[tokio::test(start_paused = true)]
async fn writers_and_readers_have_connection_limits_that_callers_share() {
    let scene = Scene::with(Limits { long_polls_max: 1, output_connections_max: 4, ..Limits::default() });
    let mut slots = Slots::new(1, 1);
    let mut open = Vec::new();
    for path in [&format!("/v1/workers/{TASK}/output"), READ] {
        let rows = [("denied", 403), ("a", 200), ("a", 200), ("a", 200), ("a", 429), ("b", 200), ("c", 429)];
        for (token, status) in rows {
            let mut client = scene.connect(slots.acquire().await, 4_096);
            assert_eq!(poll(&mut client, path, token).await, status, "{path} as {token}");
            open.push(client);
            sleep(SECOND).await;
        }
    }
    for path in [&format!("/v1/workers/{TASK}/sync"), "/v1/tasks/wait"] {
        assert_eq!(poll(&mut scene.connect(slots.acquire().await, 4_096), path, "a").await, 200, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_read_releases_its_connection() {
    let mut scene = Scene::new();
    scene.node.delay = 25 * SECOND;
    let client = scene.send(&format!("POST {READ}\n{JSON}"), r#"{"readers":[],"wait_ms":25000}"#).await;
    let response = half_close(client).await;
    assert!(response.starts_with("HTTP/1.1 200") && response.ends_with(r#"{"pages":[]}"#), "{response}");
}

#[tokio::test(start_paused = true)]
async fn unsent_events_count_against_the_share_of_their_caller() {
    let scene = Scene::with(Limits { unsent_events_bytes_max: 200_000, ..Limits::default() });
    let read = async |token: &str, readers: usize| {
        let body = json!({ "readers": vec![json!({ "id": TASK }); readers] }).to_string();
        let mut client = scene.connect(Slot::default(), 1_024);
        let status = super::connections::post(&mut client, READ, token, &body, "\r\n\r\n").await;
        (status, client)
    };
    let (status, slow) = read("a", 3).await;
    assert_eq!(status, 200);
    assert_eq!([read("a", 1).await.0, read("a", 0).await.0, read("b", 1).await.0], [429, 200, 200]);
    drop(slow);
    sleep(SECOND).await;
    assert_eq!(read("a", 3).await.0, 200);
}

#[tokio::test(start_paused = true)]
async fn stalled_output_delays_no_large_sync_or_submission() {
    let scene = Scene::with(Limits::default());
    let mut stalled = Vec::new();
    for path in [&format!("/v1/workers/{TASK}/output"), READ] {
        for _ in 0..4 {
            stalled.push(scene.send_part(&format!("POST {path}\n{JSON}"), 1 << 20, "{").await);
        }
    }
    sleep(SECOND).await;
    let began = tokio::time::Instant::now();
    let sync = (&format!("/v1/workers/{TASK}/sync")[..], r#"{"seq":1,"name":"w","kinds":[],"slots":1}"#, 200);
    for (path, body, status) in [sync, ("/v1/tasks", r#"{"kind":"noop"}"#, 201)] {
        let body = format!("{body}{}", " ".repeat(100_000));
        assert_eq!(scene.ask(&format!("POST {path}\n{JSON}"), &body).await.0, status, "{path}");
    }
    assert_eq!(began.elapsed(), Duration::ZERO);
}
