//! Streams behind proxies and under overload. Time is simulated.

use std::sync::atomic::{AtomicUsize, Ordering};

use proto::message::TOO_MANY_READS;

use super::*;

const EVENTS: &str = "accept: text/event-stream";

/// Returns a server whose node rejects reads of output as overloaded, if `is_busy` returns true for their number.
fn overloaded(is_busy: fn(usize) -> bool) -> Scene {
    let (mut scene, reads) = (Scene::new(), AtomicUsize::new(0));
    let busy = || Err(ApiError::new(ApiErrorKind::Internal, format!("node n1: {TOO_MANY_READS}")));
    scene.node.output = Some(Arc::new(move || is_busy(reads.fetch_add(1, Ordering::Relaxed)).then(busy)));
    scene
}

#[tokio::test(start_paused = true)]
async fn silent_streams_outlast_the_timeouts_of_proxies() {
    let mut scene = Scene::new();
    scene.node.output =
        Some(Arc::new(|| Some(Ok(OutputChunk { offset: 0, bytes: Vec::new(), complete: false }))));
    let paths = ["/v1/events".to_owned(), format!("/v1/tasks/{RUNNING}/output?follow=1")];
    for path in paths {
        let mut client = scene.send(&format!("GET {path}\n{EVENTS}"), "").await;
        assert!(hear(&mut client, "\r\n\r\n").await.contains("x-accel-buffering: no"), "{path}");
        // Longer than the idle timeout of the connection.
        for _ in 0..18 {
            let since = tokio::time::Instant::now();
            tokio::time::sleep(Duration::from_secs(5)).await;
            hear(&mut client, ": keep-alive\n\n").await;
            assert!(since.elapsed() < Duration::from_secs(10), "{path}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_streams_of_a_proxys_user_end_so_that_the_proxy_checks_the_session() {
    let mut scene = Scene::new();
    scene.node.output =
        Some(Arc::new(|| Some(Ok(OutputChunk { offset: 0, bytes: Vec::new(), complete: false }))));
    let output = format!("/v1/tasks/{RUNNING}/output?follow=1");
    // Interrupted output must not look complete.
    for (path, accept, end) in [
        ("/v1/events", EVENTS, "event: end"),
        (&output, EVENTS, "event: end"),
        (&output, "accept: text/plain", "\r\n0\r\n\r\n"),
    ] {
        let since = tokio::time::Instant::now();
        let mut client = scene.send(&format!("GET {path}\n{accept}\nauthorization: Bearer proxy"), "").await;
        let mut response = String::new();
        let read = tokio::time::timeout(Duration::from_secs(61), client.read_to_string(&mut response));
        read.await.unwrap().unwrap();
        assert!(since.elapsed() >= Duration::from_secs(60) && !response.contains(end), "{response}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_incomplete_output_of_a_lost_node_ends() {
    let mut scene = Scene::new();
    scene.node.output =
        Some(Arc::new(|| Some(Ok(OutputChunk { offset: 0, bytes: Vec::new(), complete: false }))));
    let mut client = scene.send(&format!("GET /v1/tasks/{TASK}/output?follow=1\n{EVENTS}"), "").await;
    let mut response = String::new();
    tokio::time::timeout(Duration::from_secs(60), client.read_to_string(&mut response))
        .await
        .unwrap()
        .unwrap();
    assert!(response.contains("event: end"), "{response}");
}

#[tokio::test]
async fn output_events_resume_after_the_last_event() {
    let scene = Scene::new();
    let ask = async |id| {
        scene.ask(&format!("GET /v1/tasks/{TASK}/output?tail=1\n{EVENTS}\nlast-event-id: {id}"), "").await
    };
    let (_, headers, body) = ask("1.2").await;
    assert!(headers.contains("content-type: text/event-stream"), "{headers}");
    assert!(body.contains("id: 1.6\ndata: {\"text\":\"b\\nc\\n\"}") && body.contains("event: end"), "{body}");
    assert_eq!(ask("2").await.0, 400);
}

#[tokio::test(start_paused = true)]
async fn an_overloaded_runner_causes_429() {
    let (status, headers, body) =
        overloaded(|_| true).ask(&format!("GET /v1/tasks/{TASK}/output?follow=1"), "").await;
    assert!(status == 429 && headers.contains("retry-after: 1"), "{headers}\n{body}");
}

#[tokio::test(start_paused = true)]
async fn temporary_overload_neither_rejects_nor_truncates_output() {
    for query in ["", "?follow=1"] {
        // The node is overloaded briefly before the response starts, and then for longer than a finished attempt's output is
        // awaited.
        let scene = overloaded(|read| read < 2 || (3..60).contains(&read));
        let mut client = scene.send(&format!("GET /v1/tasks/{TASK}/output{query}"), "").await;
        let mut response = String::new();
        client.read_to_string(&mut response).await.unwrap();
        assert!(response.ends_with("a\nb\nc\n\r\n0\r\n\r\n"), "{query}: {response}");
    }
}
