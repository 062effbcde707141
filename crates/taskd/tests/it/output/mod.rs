//! Live output on real nodes, with a worker and readers that use only the HTTP API.
//!
//! | Module | Subject |
//! |---|---|
//! | `access` | the rights of writers and readers |
//! | `logs` | logs while an attempt runs, after a change of leader, and in the history |
//! | `streams` | streams through a follower, after a change of leader and after a purge, and their limits |

mod access;
mod logs;
mod streams;

use harness::until;
use serde_json::{Value, json};

use crate::http::Answer;
use crate::http::workers::{Caller, SESSION, Worker, charge};
use crate::support::{Cluster, NodeConfig, SOON, free_addresses};

/// Starts `count` nodes with HTTP ports and a shared archive. Returns them with the leader first.
async fn start(count: usize, change: impl Fn(&mut NodeConfig)) -> Cluster {
    let mut cluster = Cluster::start_with(count, |config| {
        config.set_quoted("http.listen", free_addresses(1).remove(0));
        config.set_quoted("archive.url", config.data_dir.with_file_name("archive"));
        config.set_quoted("archive.flush_interval", "100ms");
        change(config);
    })
    .await;
    let (leader, _) = cluster.leader(&cluster.nodes[0]).await;
    cluster.nodes.sort_by_key(|node| node.id != leader);
    cluster
}

/// Makes the leader purge a task as soon as it is archived, and retain only `states` final states.
fn purge_early(config: &mut NodeConfig, states: u32) {
    config.set_quoted("tasks.heartbeat", "200ms");
    config.set_quoted("tasks.retention_age", "1s");
    config.set("tasks.retention_count", "0");
    config.set("tasks.state_retention_count", &states.to_string());
}

async fn is_archived(caller: Caller<'_>, id: &str) {
    until("the task is archived", SOON, async || {
        (caller.get(&format!("/v1/tasks/{id}")).await.json()["archived"] == true).then_some(())
    })
    .await;
}

/// A running attempt of the only worker.
struct Handler<'a> {
    worker: Worker<'a>,
    start: Value,
    id: String,
}

impl<'a> Handler<'a> {
    /// Submits a task as `client`, and starts it on a worker that connects as `caller`.
    async fn start(client: Caller<'_>, caller: Caller<'a>) -> Self {
        client.submit(charge()).await;
        Self::next(Worker { caller, seq: 0 }).await
    }

    /// Starts the next queued task.
    async fn next(mut worker: Worker<'a>) -> Self {
        let start = worker.next().await;
        worker.sync(json!({ "holding": [start["attempt"]] })).await;
        let id = start["attempt"]["task"].as_str().unwrap().to_owned();
        Self { worker, start, id }
    }

    fn request(&self, channel: &str, offset: usize, text: &str) -> Value {
        let attempt = &self.start["attempt"];
        let piece = json!({ "attempt": attempt, "channel": channel, "offset": offset, "text": text });
        json!({ "name": "web", "pieces": [piece] })
    }

    /// Sends one piece as `caller`.
    async fn send(&self, caller: Caller<'_>, channel: &str, offset: usize, text: &str) -> Answer {
        caller.ask(&format!("POST /v1/workers/{SESSION}/output"), self.request(channel, offset, text)).await
    }

    /// Sends one piece until a leader responds, and returns the offset from which to continue.
    async fn write(&self, channel: &str, offset: usize, text: &str) -> Value {
        until("a leader receives the output", SOON, async || {
            let response = self.send(self.worker.caller, channel, offset, text).await;
            assert!(response.status == 200 || response.status > 500, "{response:?}");
            (response.status == 200).then(|| response.json()["next"][0].clone())
        })
        .await
    }

    /// Sends a piece before which the worker has dropped all text.
    async fn write_oldest(&self, channel: &str, offset: usize, text: &str) {
        let mut request = self.request(channel, offset, text);
        request["pieces"][0]["oldest"] = true.into();
        let response = self.worker.caller.ask(&format!("POST /v1/workers/{SESSION}/output"), request).await;
        assert_eq!(response.json()["next"][0], offset + text.len());
    }

    /// Ends the attempt successfully, with these final sizes.
    async fn succeed(&mut self, log_bytes: usize, stream_bytes: usize) {
        let sizes = proto::output::sizes(log_bytes as u64, stream_bytes as u64);
        self.worker.end(&self.start, json!({ "outcome": "succeeded", "output": sizes })).await;
    }
}

/// A reader of one stream.
struct Reader<'a> {
    caller: Caller<'a>,
    id: String,
    cursor: Value,
}

impl<'a> Reader<'a> {
    fn new(caller: Caller<'a>, id: &str) -> Self {
        Self { caller, id: id.to_owned(), cursor: Value::Null }
    }

    /// Waits for the next page that has events or an error. Summarizes each event, or the error.
    async fn next(&mut self) -> Vec<String> {
        until("the reader has an event", SOON, async || {
            let request = json!({ "readers": [{ "id": self.id, "after": self.cursor }], "wait_ms": 25_000 });
            let response = self.caller.ask("POST /v1/streams/read", request).await;
            assert!(response.status == 200 || response.status > 500, "{response:?}");
            let page = response.json()["pages"].get(0)?.clone();
            if let Some(error) = page.get("error") {
                return Some(vec![error.get("code").unwrap_or(&error["kind"]).as_str()?.to_owned()]);
            }
            let events = page["events"].as_array()?;
            if let Some(cursor) = page.get("cursor").or(events.last().map(|event| &event["cursor"])) {
                self.cursor = cursor.clone();
            }
            (!events.is_empty()).then(|| events.iter().map(summary).collect())
        })
        .await
    }
}

fn summary(event: &Value) -> String {
    let fields = ["type", "text", "missing_bytes", "state"].iter().filter_map(|field| event.get(field));
    let words = fields.map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned));
    words.collect::<Vec<_>>().join(" ")
}
