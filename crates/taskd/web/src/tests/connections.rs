//! Timeouts of connections, and the connection limit. Time is simulated.

use futures::FutureExt as _;
use tokio::time::{Instant, sleep};

use super::*;
use crate::Slots;

const SECOND: Duration = Duration::from_secs(1);

/// Sends a request that keeps the connection open, and returns the beginning of the response.
async fn get(client: &mut DuplexStream, path: &str) -> String {
    client.write_all(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").as_bytes()).await.unwrap();
    hear(client, "\r\n\r\n").await
}

/// Discards pending input, and returns true if the server has closed the connection.
async fn is_closed(client: &mut DuplexStream) -> bool {
    // The paused clock advances only when every task is waiting.
    sleep(Duration::from_millis(1)).await;
    client.read_to_end(&mut Vec::new()).now_or_never().is_some()
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_stays_open_for_75_seconds() {
    let mut client = Scene::new().connect(Slot::default(), 4_096);
    for _ in 0..3 {
        sleep(74 * SECOND).await;
        let response = get(&mut client, "/livez").await;
        assert!(response.contains("200 OK") && response.contains("content-length: 4"), "{response}");
    }
    sleep(76 * SECOND).await;
    assert!(is_closed(&mut client).await);
}

#[tokio::test(start_paused = true)]
async fn headers_must_arrive_within_five_seconds_of_their_first_byte() {
    let mut client = Scene::new().connect(Slot::default(), 4_096);
    sleep(60 * SECOND).await;
    for part in ["GET /livez", " HTTP/1.1\r\n", "Host"] {
        assert!(!is_closed(&mut client).await, "{part}");
        client.write_all(part.as_bytes()).await.unwrap();
        sleep(2 * SECOND).await;
    }
    assert!(is_closed(&mut client).await);
}

#[tokio::test(start_paused = true)]
async fn the_longest_idle_connection_is_evicted_and_busy_ones_are_not() {
    let (scene, mut slots) = (Scene::new(), Slots::new(4, 1));
    let mut stream = scene.connect(slots.acquire().await, 4_096);
    get(&mut stream, "/v1/events").await;
    // The server has buffered this whole response, but cannot write it yet.
    let mut slow = scene.connect(slots.acquire().await, 1_024);
    get(&mut slow, "/page/style.css").await;
    let mut active = scene.connect(slots.acquire().await, 4_096);
    let mut idle = scene.connect(slots.acquire().await, 4_096);
    for client in [&mut idle, &mut active] {
        sleep(SECOND).await;
        get(client, "/livez").await;
    }
    sleep(SECOND).await;

    let mut new = scene.connect(slots.acquire().await, 4_096);
    assert!(get(&mut new, "/v1/me").await.contains("200 OK"));
    let mut closed = Vec::new();
    for client in [&mut stream, &mut slow, &mut active, &mut idle] {
        closed.push(is_closed(client).await);
    }
    assert_eq!(closed, [false, false, false, true]);
}

#[tokio::test(start_paused = true)]
async fn health_checks_get_through_when_every_slot_is_taken() {
    let (scene, mut slots) = (Scene::new(), Slots::new(1, 1));
    let mut stream = scene.connect(slots.acquire().await, 4_096);
    get(&mut stream, "/v1/events").await;
    let mut silent = scene.connect(slots.acquire().await, 4_096);

    let began = Instant::now();
    let mut check = scene.connect(slots.acquire().await, 4_096);
    assert!(get(&mut check, "/livez").await.contains("200 OK"));
    assert!(began.elapsed() < SECOND && is_closed(&mut silent).await);

    let mut other = scene.connect(slots.acquire().await, 4_096);
    let response = get(&mut other, "/v1/me").await;
    assert!(response.contains("429 Too Many") && response.contains("retry-after: 1"), "{response}");
    assert!(!is_closed(&mut stream).await);
}

/// Sends a long poll of any kind that keeps the connection open, and returns the status.
pub(super) async fn poll(client: &mut DuplexStream, path: &str, token: &str) -> u16 {
    let body = r#"{"seq":1,"name":"w","kinds":[],"slots":1,"ids":[],"pieces":[],"readers":[]}"#;
    post(client, path, token, body, "}").await
}

/// Sends a request that keeps the connection open, reads the response up to `until`, and returns the status.
pub(super) async fn post(client: &mut DuplexStream, path: &str, token: &str, body: &str, until: &str) -> u16 {
    let request = format!(
        "POST {path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n{JSON}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    client.write_all(request.as_bytes()).await.unwrap();
    hear(client, until).await[9..12].parse().unwrap()
}

#[tokio::test(start_paused = true)]
async fn workers_and_waiters_have_connection_limits_of_their_own() {
    let scene = Scene::with(Limits { long_polls_max: 2, ..Limits::default() });
    let mut slots = Slots::new(1, 1);
    let (sync, wait) = (&format!("/v1/workers/{TASK}/sync")[..], "/v1/tasks/wait");
    let mut open = Vec::new();
    for (path, token, status) in [
        (sync, "reader", 403),
        (wait, "denied", 403),
        (sync, "operator", 200),
        (sync, "operator", 200),
        (sync, "operator", 429),
        (wait, "reader", 200),
        (wait, "reader", 200),
        (wait, "reader", 429),
    ] {
        let mut client = scene.connect(slots.acquire().await, 4_096);
        assert_eq!(poll(&mut client, path, token).await, status, "{path} as {token}");
        open.push((client, status));
        sleep(SECOND).await;
    }
    let mut stream = scene.connect(slots.acquire().await, 4_096);
    assert!(get(&mut stream, "/v1/events").await.contains("200 OK"));
    for (client, status) in &mut open {
        assert_eq!(is_closed(client).await, *status != 200, "only rejected connections are evicted");
    }

    drop(open);
    sleep(SECOND).await;
    let mut overflow = scene.connect(slots.acquire().await, 4_096);
    assert_eq!(poll(&mut overflow, sync, "operator").await, 200, "a busy listener still serves workers");
}
