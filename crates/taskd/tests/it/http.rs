//! The HTTP API as `curl` and browsers use it, on a node that does not lead.

mod idempotency;
mod load;
pub(crate) mod workers;

use std::time::Duration;

use harness::until;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::support::{Cluster, SOON, free_addresses};

/// An HTTP response of the node.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    head: String,
    pub(crate) body: String,
}

impl Answer {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("no JSON: {error}: {self:?}"))
    }
}

/// Sends a request. `headers` are whole lines, and replace `Host` if they have one.
pub(crate) async fn open(address: &str, request: &str, headers: &[&str], body: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let host = if headers.iter().any(|header| header.starts_with("Host:")) {
        String::new()
    } else {
        format!("Host: {address}\r\n")
    };
    let more: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    let length = body.len();
    // An HTTP/1.0 response is not chunked, and extends until the connection closes.
    let text = format!(
        "{request} HTTP/1.0\r\n{host}Content-Type: application/json\r\nContent-Length: {length}\r\n{more}\r\n{body}"
    );
    stream.write_all(text.as_bytes()).await.unwrap();
    stream
}

pub(crate) async fn ask_with(address: &str, request: &str, headers: &[&str], body: &str) -> Answer {
    let mut stream = open(address, request, headers, body).await;
    let mut answer = String::new();
    tokio::time::timeout(SOON, stream.read_to_string(&mut answer)).await.expect("an end").unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").expect("headers");
    Answer { status: head[9..12].parse().unwrap(), head: head.to_lowercase(), body: body.to_owned() }
}

async fn ask(address: &str, request: &str, body: &str) -> Answer {
    ask_with(address, request, &[], body).await
}

/// Reads until `text` has arrived, and returns everything read so far.
pub(crate) async fn hear(stream: &mut TcpStream, text: &str) -> String {
    let mut heard = Vec::new();
    let read = async {
        while !String::from_utf8_lossy(&heard).contains(text) {
            assert_ne!(stream.read_buf(&mut heard).await.unwrap(), 0, "it ended without {text:?}");
        }
    };
    tokio::time::timeout(SOON, read).await.expect("it comes");
    String::from_utf8(heard).unwrap()
}

#[tokio::test]
async fn a_task_is_submitted_followed_listed_and_cancelled() {
    let http = free_addresses(2);
    let cluster = Cluster::start_with(2, |config| {
        let address = &http[usize::from(config.id == "n2")];
        config.set("http.listen", &format!("{address:?}"));
    })
    .await;
    let (leader, _) = cluster.leader(&cluster.nodes[0]).await;
    let at = &http[usize::from(leader == "n1")];
    assert_eq!(ask(at, "GET /leader", "").await.status, 503, "another node leads");
    let mut events = open(at, "GET /v1/events", &[], "").await;
    hear(&mut events, "event: status\ndata: {").await;

    // Markup and control characters in a name are treated as plain text.
    let name = "<b>\r\nX-Evil: 1\u{1b}[2J";
    let gate = cluster.dir.path().join("gate");
    let script = format!("echo up; until [ -e {} ]; do sleep 0.05; done; echo down", gate.display());
    let task = json!({ "argv": ["sh", "-c", script], "name": name }).to_string();
    let id = "00112233445566778899aabbccddeeff";
    let accepted = ask(at, &format!("PUT /v1/tasks/{id}"), &task).await;
    assert_eq!((accepted.status, accepted.json()), (201, json!({ "id": id, "existing": false })));
    let repeated = ask(at, &format!("PUT /v1/tasks/{id}"), &task).await;
    assert_eq!((repeated.status, repeated.json()), (200, json!({ "id": id, "existing": true })));
    let heard = hear(&mut events, id).await;
    assert!(heard.contains("event: change\nid: "), "{heard}");

    let mut output = open(at, &format!("GET /v1/tasks/{id}/output?follow=1"), &[], "").await;
    let head = hear(&mut output, "up\n").await;
    assert!(head.to_lowercase().contains("x-content-type-options: nosniff"), "{head}");
    std::fs::write(&gate, "").unwrap();
    let mut rest = String::new();
    tokio::time::timeout(SOON, output.read_to_string(&mut rest))
        .await
        .expect("the attempt has ended")
        .unwrap();
    assert_eq!(rest, "down\n");
    let shown = cluster.cli(&["task", "show", id, "-o", "json"]).await.json();
    let seen = until("the task has ended", SOON, async || {
        let seen = ask(at, &format!("GET /v1/tasks/{}", &id[..6]), "").await.json();
        (seen["state"] == "succeeded").then_some(seen)
    })
    .await;
    assert_eq!(
        (&seen["spec"], &seen["spec"]["name"]),
        (&shown["spec"], &name.into()),
        "as the command line prints it"
    );

    // A list continues at its cursor, and a command changes the task that it names.
    let waits = json!({ "tasks": [{ "argv": ["true"], "labels": { "node": "n9" } }, { "kind": "noop", "name": "other" }] });
    let both = ask(at, "POST /v1/tasks", &waits.to_string()).await.json();
    let waiting = both["tasks"][0]["id"].as_str().unwrap().to_owned();
    let (mut cursor, mut listed) = (String::new(), Vec::new());
    loop {
        let page = ask(at, &format!("GET /v1/tasks?limit=1{cursor}"), "").await.json();
        listed.extend(
            page["tasks"].as_array().unwrap().iter().map(|task| task["id"].as_str().unwrap().to_owned()),
        );
        match page["next"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => break,
        }
    }
    assert!(listed.len() == 3 && listed.contains(&waiting), "{listed:?}");

    let foreign = ["Origin: http://evil.example"];
    let refused = ask_with(at, &format!("POST /v1/tasks/{waiting}/cancel"), &foreign, "").await;
    assert_eq!((refused.status, &refused.json()["done"]), (403, &"no".into()));
    let rebound = ask_with(at, &format!("GET /v1/tasks/{waiting}"), &["Host: evil.example"], "").await;
    assert_eq!(rebound.status, 421, "{rebound:?}");
    let own_name = if leader == "n1" { "Host: n2:10680" } else { "Host: n1:10680" };
    assert_eq!(ask_with(at, "GET /metrics", &[own_name], "").await.status, 200);
    assert_eq!(cluster.task(&waiting).await["state"], "queued", "nothing has changed");
    let cancelled = ask(at, &format!("POST /v1/tasks/{waiting}/cancel"), "").await;
    assert_eq!((cancelled.status, &cancelled.json()["state"]), (200, &"cancelled".into()));
    let missing = ask(at, "GET /v1/tasks/ffffffff", "").await;
    assert!(missing.status == 404 && missing.head.contains("application/problem+json"), "{missing:?}");
}

#[tokio::test]
async fn listeners_hear_of_a_new_leader_and_a_stopping_node_lets_them_go() {
    let http = free_addresses(2);
    let mut cluster = Cluster::start_with(2, |config| {
        let address = &http[usize::from(config.id == "n2")];
        config.set("http.listen", &format!("{address:?}"));
    })
    .await;
    let (leader, _) = cluster.leader(&cluster.nodes[0]).await;
    let (other, at) = if leader == "n1" { ("n2", &http[1]) } else { ("n1", &http[0]) };
    let mut events = open(at, "GET /v1/events", &[], "").await;
    hear(&mut events, &format!("{leader} leads")).await;
    cluster.node_mut(&leader).kill();
    hear(&mut events, &format!("{other} leads")).await;
    let (status, took) = cluster.node_mut(other).stop().await;
    assert!(status.success() && took < Duration::from_secs(5), "{status} after {took:?}");
    let mut rest = Vec::new();
    tokio::time::timeout(SOON, events.read_to_end(&mut rest)).await.expect("the stream has ended").unwrap();
}
