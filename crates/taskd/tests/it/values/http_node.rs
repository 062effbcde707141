//! A single node with the default archive, and a client and a worker that use only its HTTP API.

use std::path::PathBuf;

use harness::until;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::support::{Cluster, NodeConfig, SOON, free_addresses};

pub(super) const KIND: &str = "reports.summarize";
pub(super) const MARKER: &str = "taskd-value:";
pub(super) const BINARY: &str = "Content-Type: application/octet-stream\r\n";

/// Returns a payload of `bytes` bytes whose parts all differ.
pub(super) fn document(bytes: usize) -> String {
    let mut text = r#"{"args":["Annual report"#.to_owned();
    for page in 0..bytes.div_ceil(1_000) {
        text.push_str(&format!(" page {page} "));
        text.push_str(&"x".repeat(1_000));
    }
    text.truncate(bytes - 3);
    text + r#""]}"#
}

pub(super) struct Response {
    pub(super) status: u16,
    /// The status line and the headers, in lower case.
    pub(super) head: String,
    pub(super) body: String,
}

impl Response {
    pub(super) async fn read(mut stream: TcpStream) -> Self {
        let mut text = String::new();
        tokio::time::timeout(SOON, stream.read_to_string(&mut text)).await.expect("a response").unwrap();
        let (head, body) = text.split_once("\r\n\r\n").expect("headers");
        Self { status: head[9..12].parse().unwrap(), head: head.to_lowercase(), body: body.to_owned() }
    }

    /// Checks the status, and returns the body as JSON.
    #[track_caller]
    pub(super) fn json(&self, status: u16) -> Value {
        assert_eq!(self.status, status, "{:.500}", self.body);
        serde_json::from_str(&self.body).unwrap()
    }
}

pub(super) struct HttpNode {
    pub(super) cluster: Cluster,
    pub(super) address: String,
}

impl HttpNode {
    pub(super) async fn start(change: impl Fn(&mut NodeConfig)) -> Self {
        let address = free_addresses(1).remove(0);
        let cluster = Cluster::embedded(|config| {
            config.set_quoted("http.listen", &address);
            config.set_quoted("archive.flush_interval", "100ms");
            change(config);
        });
        Self { cluster: cluster.started().await, address }
    }

    /// Sends the head of a request. Each of the `headers` ends with a line break.
    pub(super) async fn open(&self, request: &str, headers: &str, length: usize) -> TcpStream {
        let mut stream = TcpStream::connect(&self.address).await.unwrap();
        let head = format!(
            "{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
             Content-Length: {length}\r\n{headers}\r\n"
        );
        stream.write_all(head.as_bytes()).await.unwrap();
        stream
    }

    /// Sends a whole request before it reads the response.
    pub(super) async fn send(&self, request: &str, headers: &str, body: &str) -> Response {
        let mut stream = self.open(request, headers, body.len()).await;
        stream.write_all(body.as_bytes()).await.unwrap();
        Response::read(stream).await
    }

    pub(super) async fn get(&self, path: &str) -> Response {
        self.send(&format!("GET {path}"), "", "").await
    }

    pub(super) async fn post(&self, path: &str, body: &Value) -> Response {
        self.send(&format!("POST {path}"), "Content-Type: application/json\r\n", &body.to_string()).await
    }

    /// Uploads a value, and returns its reference.
    pub(super) async fn upload(&self, query: &str, value: &str) -> String {
        let uploaded = self.send(&format!("POST /v1/values?{query}"), BINARY, value).await.json(201);
        assert_eq!(uploaded["bytes"], value.len());
        uploaded["reference"].as_str().unwrap().to_owned()
    }

    pub(super) async fn read(&self, reference: &str) -> Response {
        self.post("/v1/values/read", &json!({ "reference": reference })).await
    }

    pub(super) async fn submit(&self, payload: &str) -> Response {
        self.post("/v1/tasks", &json!({ "kind": KIND, "worker": true, "payload": payload })).await
    }

    /// Uploads a payload and submits it. Returns the task's ID and the reference.
    pub(super) async fn submit_large(&self, payload: &str) -> (String, String) {
        let reference = self.upload(&format!("kind={KIND}"), payload).await;
        (self.submit(&reference).await.json(201)["id"].as_str().unwrap().to_owned(), reference)
    }

    /// Runs the next task as a worker that uploads `result`. Call it once for each node.
    pub(super) async fn complete(&self, result: &str) {
        let mut seq = 0;
        let mut sync = async |slots: u32, wait_ms: u32, ends: Value| {
            seq += 1;
            let request = json!({
                "seq": seq, "name": "web", "kinds": [KIND], "references": true,
                "slots": slots, "wait_ms": wait_ms, "ends": ends,
            });
            self.post("/v1/workers/00112233445566778899aabbccddeeff/sync", &request).await.json(200)
        };
        let attempt = until("a task is assigned", SOON, async || {
            Some(sync(1, 2_000, json!([])).await["starts"].get(0)?["attempt"].clone())
        })
        .await;
        let query = format!("attempt={}.{}", attempt["task"].as_str().unwrap(), attempt["number"]);
        let reference = self.upload(&query, result).await;
        let end = json!({ "attempt": attempt, "outcome": "succeeded", "result": reference });
        assert_eq!(sync(1, 0, json!([end])).await["acknowledged"], json!([attempt]));
    }

    /// Returns the file of a part of a value.
    pub(super) fn part(&self, reference: &str, index: u32) -> PathBuf {
        let [_, _, cluster, epoch, random, ..] = reference.split(':').collect::<Vec<_>>()[..] else {
            panic!("not a reference");
        };
        let values = self.cluster.nodes[0].data_dir.join("archive").join(cluster).join("values");
        let shards = std::fs::read_dir(values).unwrap().map(|shard| shard.unwrap().path());
        let mut paths = shards.map(|shard| shard.join(format!("{random}-{epoch}.{index}")));
        paths.find(|path| path.exists()).expect("the part is stored")
    }
}
