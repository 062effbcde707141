//! Tests how HTTP requests are translated into API calls, with a mock node that records them.

mod bodies;
mod connections;
mod graphs;
mod output;
mod rpc;
mod streams;
mod values;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Wake;
use std::time::Duration;

use access::{BadToken, Grants, Role};
use futures::future::BoxFuture;
use proto::api::{ApiError, ApiErrorKind, ApiRequest, ApiResponse, Need, Submitted};
use proto::change::Changes;
use proto::runner::OutputChunk;
use proto::task::TaskView;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio_util::task::TaskTracker;

use crate::{Backend, Calls, Check, CheckError, Intent, Limits, Permits, Server, Session, Slot};

const TASK: &str = "0123456789abcdef0123456789abcdef";

type Asked = Arc<Mutex<Vec<ApiRequest>>>;
type OutputOverride = Arc<dyn Fn() -> Option<Result<OutputChunk, ApiError>> + Send + Sync>;

/// A waker that counts its calls.
#[derive(Default)]
pub(crate) struct Wakes(AtomicUsize);

impl Wakes {
    pub(crate) fn count(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// A mock node with one finished task, whose output is the lines `a`, `b` and `c`.
#[derive(Clone, Default)]
struct Node {
    asked: Asked,
    encrypted: bool,
    /// Overrides the response to each read of output for which it returns `Some`.
    output: Option<OutputOverride>,
    /// The time that each call takes.
    delay: Duration,
}

impl Permits for Role {
    fn check(&self, intent: &Intent<'_>) -> Result<(), ApiError> {
        let least = match intent.method.declaration().need {
            Need::OwnTask | Need::OwnTasks | Need::ReadOwn => Self::Reader,
            Need::Submit | Need::OwnSchedule | Need::Signal => Self::Submitter,
            _ => Self::Operator,
        };
        if *self >= least { Ok(()) } else { Err(ApiError::forbidden(intent.method.declaration().name)) }
    }

    fn grants(&self) -> Grants {
        Grants::default()
    }
}

/// The ID of a task that never finishes.
const RUNNING: &str = "ffffffffffffffffffffffffffffffff";

fn task() -> TaskView {
    let attempt = json!({
        "number": 2, "node": "n1", "incarnation": TASK, "token": { "cluster": TASK, "epoch": 1 }, "grant": 1, "assigned_ms": 1,
        "ended_ms": 2, "end": { "exited": { "code": 0 } },
    });
    let view = json!({
        "id": TASK, "revision": 1, "spec": { "kind": "noop", "name": "é\r\nx: y" }, "state": "succeeded", "submitted_ms": 1,
        "attempt_count": 2, "attempts": [attempt],
    });
    serde_json::from_value(view).unwrap()
}

fn answer(request: &ApiRequest) -> ApiResponse {
    let unknown = || ApiError::new(ApiErrorKind::NoLeader, "nobody leads");
    match request {
        ApiRequest::Show { id, .. } if id == TASK => ApiResponse::Show(Ok(task())),
        ApiRequest::Show { id, .. } if id == RUNNING => {
            let mut task =
                TaskView { id: id.parse().unwrap(), state: proto::task::TaskState::Running, ..task() };
            task.attempts[0].end = None;
            ApiResponse::Show(Ok(task))
        }
        ApiRequest::Show { .. } => {
            ApiResponse::Show(Err(ApiError::new(ApiErrorKind::NotFound, "no such task")))
        }
        ApiRequest::Why { .. } => ApiResponse::Why(Err(ApiError::forbidden("not for you"))),
        ApiRequest::Cancel { .. } => ApiResponse::Cancel(Ok(task())),
        ApiRequest::List { .. } => ApiResponse::List(Err(unknown())),
        ApiRequest::Trends { .. } => ApiResponse::Trends(Ok(Default::default())),
        ApiRequest::Output { offset, .. } => {
            let rest = b"a\nb\nc\n".get(usize::try_from(*offset).unwrap()..).unwrap_or_default();
            ApiResponse::Output(Ok(OutputChunk { offset: *offset, bytes: rest.to_vec(), complete: true }))
        }
        ApiRequest::Submit { tasks, .. } => {
            let accepted = |task: &proto::api::Submission| match task.spec.idempotency_key.as_deref() {
                Some("twice") => Submitted::Existing { id: task.id, state: proto::task::TaskState::Queued },
                _ => Submitted::Accepted { id: task.id },
            };
            ApiResponse::Submit(Ok(tasks.iter().map(accepted).collect()))
        }
        ApiRequest::CompareTasks { .. } => ApiResponse::CompareTasks(Err(unknown())),
        ApiRequest::Status { .. } => ApiResponse::Status(Err(unknown())),
        ApiRequest::Incarnation { .. } => ApiResponse::Incarnation(Err(unknown())),
        ApiRequest::Operate { .. } => ApiResponse::Operate(Err(unknown())),
        ApiRequest::Bulk { .. } => {
            ApiResponse::Bulk(Err(ApiError::new(ApiErrorKind::Conflict, "9 tasks match")))
        }
        ApiRequest::ScheduleOrder { .. } => ApiResponse::ScheduleOrder(Err(unknown())),
        ApiRequest::ConfigChange { .. } => ApiResponse::ConfigChange(Err(unknown())),
        ApiRequest::WorkerSync { .. } => ApiResponse::WorkerSync(Ok(Default::default())),
        ApiRequest::WriteOutput { .. } => ApiResponse::WriteOutput(Ok(Default::default())),
        ApiRequest::ReadStreams { request, .. } => {
            ApiResponse::ReadStreams(Ok(output::events(request.readers.len())))
        }
        ApiRequest::Wait { .. } => ApiResponse::Wait(Ok(Default::default())),
        ApiRequest::UploadValue { .. } | ApiRequest::WriteValue { .. } | ApiRequest::ReadValue { .. } => {
            values::answer(request)
        }
        other => panic!("nobody should ask {other:?}"),
    }
}

impl Backend for Node {
    fn check(&self, check: Check<'_>) -> Result<String, CheckError> {
        if check == Check::Leader { Err("n2 leads".into()) } else { Ok("yes".to_owned()) }
    }

    fn metrics(&self) -> BoxFuture<'_, String> {
        Box::pin(async { "taskd_leader 1\n".to_owned() })
    }

    fn is_encrypted(&self) -> bool {
        self.encrypted
    }

    fn enter(
        &self,
        token: Option<String>,
        _: crate::Proxied,
        _: crate::Headers<'_>,
    ) -> BoxFuture<'_, Result<Session, BadToken>> {
        let (asked, output) = (Arc::clone(&self.asked), self.output.clone());
        let delay = self.delay;
        let calls = Calls::new(move |_, request| {
            let asked = Arc::clone(&asked);
            let output = output.as_ref().filter(|_| matches!(request, ApiRequest::Output { .. }));
            let output = output.and_then(|output| output()).map(ApiResponse::Output);
            Box::pin(async move {
                // A long poll for changes never completes.
                let waits = matches!(&request, ApiRequest::Changes { patience_ms: 1.., .. });
                let changes = matches!(&request, ApiRequest::Changes { .. });
                let response = (!changes).then(|| output.unwrap_or_else(|| answer(&request)));
                asked.lock().unwrap().push(request);
                if !delay.is_zero() {
                    tokio::time::sleep(delay).await;
                }
                if waits {
                    std::future::pending::<()>().await;
                }
                Ok(response.unwrap_or_else(|| {
                    ApiResponse::Changes(Ok(Changes {
                        changes: Vec::new(),
                        next: "1.0".to_owned(),
                        reset: false,
                    }))
                }))
            })
        });
        let role = match token.as_deref() {
            Some("denied") => Role::Denied,
            Some("reader") => Role::Reader,
            Some("submitter") => Role::Submitter,
            _ => Role::Operator,
        };
        let session = Session {
            who: token.as_ref().map_or_else(|| "user:ada".to_owned(), |token| format!("token:{token}")),
            role,
            permits: Arc::new(role),
            node: "n1".to_owned(),
            api: calls,
            sso: (token.as_deref() == Some("proxy")).then(crate::Sso::default),
        };
        Box::pin(
            async move { if token.as_deref() == Some("bad") { Err(BadToken::Unknown) } else { Ok(session) } },
        )
    }
}

/// A test server with its node and connections.
struct Scene {
    node: Node,
    server: Server,
    connections: TaskTracker,
}

impl Scene {
    fn new() -> Self {
        Self::with(Limits { body_bytes_max: 4_000, streams_max: 2, ..Limits::default() })
    }

    fn with(limits: Limits) -> Self {
        let server = Server::new(&[], limits);
        Self { node: Node::default(), server, connections: TaskTracker::new() }
    }

    /// Opens a connection that buffers up to `capacity` bytes in each direction.
    fn connect(&self, slot: Slot, capacity: usize) -> DuplexStream {
        let (client, stream) = tokio::io::duplex(capacity);
        let (server, node) = (self.server.clone(), Arc::new(self.node.clone()));
        self.connections.spawn(async move {
            tokio::select! {
                () = slot.evicted() => {}
                () = server.serve(stream, node, &slot) => {}
            }
        });
        client
    }

    /// Sends a request with the headers `Host: localhost` and `Connection: close`.
    async fn send(&self, head: &str, body: &str) -> DuplexStream {
        self.send_part(head, body.len(), body).await
    }

    /// Sends a request that declares a body of `length` bytes, and the beginning of that body.
    async fn send_part(&self, head: &str, length: usize, body: &str) -> DuplexStream {
        let mut client = self.connect(Slot::default(), 1 << 20);
        let (first, more) = head.split_once('\n').unwrap_or((head, ""));
        let more: String = more.lines().map(|line| format!("{line}\r\n")).collect();
        let request = format!(
            "{first} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {length}\r\n{more}\r\n{body}"
        );
        client.write_all(request.as_bytes()).await.unwrap();
        client
    }

    /// Sends a request, and returns the status, the headers and the body of the response.
    async fn ask(&self, head: &str, body: &str) -> (u16, String, String) {
        let mut answer = Vec::new();
        let mut client = self.send(head, body).await;
        tokio::time::timeout(Duration::from_secs(10), client.read_to_end(&mut answer))
            .await
            .expect("an end")
            .unwrap();
        let answer = String::from_utf8(answer).unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").expect("headers");
        (head[9..12].parse().unwrap(), head.to_lowercase(), body.to_owned())
    }

    fn last(&self) -> Value {
        let asked = self.node.asked.lock().unwrap();
        serde_json::to_value(asked.last().expect("a call")).unwrap()
    }
}

const JSON: &str = "content-type: application/json";

#[tokio::test]
async fn requests_become_calls() {
    let scene = Scene::new();
    let rows = [
        (
            "GET /v1/tasks?state=failed,dead&name=a%20b&limit=5",
            "",
            503,
            json!({ "List": { "filter": { "states": ["failed", "dead"], "name": "a b", "limit": 5 } } }),
        ),
        (
            "GET /v1/tasks?history=true&job=backup&ended_until_ms=9",
            "",
            503,
            json!({ "List": { "filter": { "history": true, "job": "backup", "ended_until_ms": 9 } } }),
        ),
        (
            "GET /v1/trends?by=kind&name=shop.charge&since_ms=3&until_ms=9&step_ms=5",
            "",
            200,
            json!({ "Trends": { "query": { "by": "kind", "name": "shop.charge", "since_ms": 3, "until_ms": 9, "step_ms": 5 } } }),
        ),
        (
            "POST /v1/workers/0123456789abcdef0123456789abcdef/sync",
            r#"{"seq":3,"name":"w","kinds":["a"],"slots":1,"added_later":{}}"#,
            200,
            json!({ "WorkerSync": { "session": { "id": TASK }, "request": { "seq": 3, "kinds": ["a"] } } }),
        ),
        (
            "POST /v1/tasks/wait",
            r#"{"ids":[],"wait_ms":18446744073709551615,"added_later":1}"#,
            200,
            json!({ "Wait": { "request": { "ids": [] } } }),
        ),
        ("POST /v1/tasks/0123/cancel", "", 200, json!({ "Cancel": { "id": "0123" } })),
        (
            "POST /v1/tasks",
            r#"{"argv":["true"],"name":"x"}"#,
            201,
            json!({ "Submit": { "tasks": [{ "spec": { "kind": "exec", "name": "x" } }] } }),
        ),
        (
            "PUT /v1/tasks/0123456789abcdef0123456789abcdef\nidempotency-key: twice",
            r#"{"kind":"noop"}"#,
            200,
            json!({ "CompareTasks": { "tasks": [{ "id": TASK, "spec": { "idempotency_key": "twice" } }] } }),
        ),
        (
            "POST /v1/tasks\nidempotency-key: k",
            r#"{"tasks":[{"kind":"noop"},{"kind":"noop"}]}"#,
            200,
            json!({ "Submit": { "tasks": [{ "spec": { "idempotency_key": "k/1" } }, { "spec": { "idempotency_key": "k/2" } }] } }),
        ),
        (
            "POST /v1/tasks/bulk",
            r#"{"action":"cancel","filter":{"state":"queued"},"expect":8}"#,
            409,
            json!({ "Bulk": { "order": { "action": "cancel", "filter": { "states": ["queued"] }, "expect": 8 } } }),
        ),
        (
            "POST /v1/cluster/pause",
            r#"{"reason":"switch"}"#,
            503,
            json!({ "Operate": { "order": { "pause": { "said": { "by": "user:ada", "reason": "switch" } } } } }),
        ),
        (
            "PUT /v1/schedules/nightly",
            r#"{"cron":"@daily","task":{"argv":["true"]}}"#,
            503,
            json!({ "ScheduleOrder": { "order": { "add": { "name": "nightly", "replace": true, "spec": { "zone": "UTC", "task": { "kind": "exec" } } } } } }),
        ),
        (
            "PUT /v1/config\nif-match: \"7\"",
            "[vip]",
            503,
            json!({ "ConfigChange": { "change": { "text": "[vip]", "expected": 7, "dry_run": false } } }),
        ),
        (
            "PUT /v1/config\nif-match: W/\"8\"",
            "[vip]",
            503,
            json!({ "ConfigChange": { "change": { "expected": 8 } } }),
        ),
        (
            "PUT /v1/config?dry_run=true",
            "[vip]",
            503,
            json!({ "ConfigChange": { "change": { "text": "[vip]", "expected": null, "dry_run": true } } }),
        ),
    ];
    for (head, body, status, expected) in rows {
        let (got, _, said) = scene.ask(&format!("{head}\n{JSON}"), body).await;
        assert_eq!(got, status, "{head}: {said}");
        let last = scene.last();
        assert!(contains(&last, &expected), "{head} became {last}");
    }
}

/// Returns true if `whole` contains every field of `part`, recursively.
fn contains(whole: &Value, part: &Value) -> bool {
    match (whole, part) {
        (Value::Object(whole), Value::Object(part)) => {
            part.iter().all(|(name, part)| whole.get(name).is_some_and(|whole| contains(whole, part)))
        }
        (Value::Array(whole), Value::Array(part)) => {
            whole.len() == part.len() && whole.iter().zip(part).all(|(whole, part)| contains(whole, part))
        }
        _ => whole == part,
    }
}

#[tokio::test]
async fn errors_say_what_to_do() {
    let scene = Scene::new();
    let long = format!("{{\"argv\":[\"{}\"]}}", "x".repeat(5_000));
    let with = |head: &str| format!("{head}\n{JSON}");
    let rows = [
        ("GET /v1/tasks?stat=failed".to_owned(), "", 400, "did you mean `state`?"),
        ("GET /v1/tasks?state=broken".to_owned(), "", 400, "invalid task state \"broken\""),
        ("GET /v1/tasks?limit=many".to_owned(), "", 400, "limit"),
        ("GET /v1/trends?by=node".to_owned(), "", 400, "`job`, `schedule`, `kind`"),
        ("GET /v1/tasks/zzzz".to_owned(), "", 404, "no such task"),
        ("GET /v1/tasks/zzzz/why".to_owned(), "", 403, "not for you"),
        ("GET /v1/nothing".to_owned(), "", 404, "/openapi.json lists the API endpoints"),
        ("DELETE /v1/tasks".to_owned(), "", 405, "method not allowed"),
        ("POST /v1/tasks".to_owned(), "{}", 415, "Content-Type: application/json"),
        (with("POST /v1/tasks"), "{", 400, "body is not valid JSON"),
        (with("POST /v1/tasks"), "{}", 400, "missing command"),
        (
            with("POST /v1/tasks"),
            r#"{"tasks":[{"argv":["a"]},{"argv":[1]}]}"#,
            400,
            "tasks[1]: argv[0]: invalid type",
        ),
        (with("POST /v1/tasks"), long.as_str(), 413, "too large"),
        (with("POST /v1/workers/1/sync"), "{}", 400, "invalid session ID"),
        (
            with(&format!("POST /v1/workers/{TASK}/sync")),
            r#"{"seq":1,"name":"w","kinds":[],"slots":5000}"#,
            400,
            "too many slots",
        ),
        (with("POST /v1/nodes/N_1/drain"), "{}", 400, "invalid node ID"),
        (with("POST /v1/cluster/pause"), r#"{"reasn":""}"#, 400, "did you mean `reason`?"),
        (with("POST /v1/login"), r#"{"token":"bad"}"#, 401, "unknown token"),
        ("GET /v1/me\nauthorization: Bearer bad".to_owned(), "", 401, "unknown token"),
        (
            with("POST /v1/cluster/pause\norigin: http://evil.example"),
            "{}",
            403,
            "cross-site request rejected",
        ),
    ];
    for (head, body, status, expected) in rows {
        let (got, headers, said) = scene.ask(&head, body).await;
        let problem: Value = serde_json::from_str(&said).unwrap_or_else(|_| panic!("{head}: {said}"));
        assert!(headers.contains("content-type: application/problem+json"), "{head}: {headers}");
        let detail = problem["detail"].as_str().unwrap_or_default();
        assert!(
            got == status && problem["status"] == status && detail.contains(expected),
            "{head}: {problem}"
        );
    }
    let before = scene.node.asked.lock().unwrap().len();
    let (status, _, said) = scene.ask("GET /v1/me\nauthorization: Bearer denied", "").await;
    assert!(status == 200 && said.contains(r#""role":"denied""#), "{said}");
    assert_eq!(scene.node.asked.lock().unwrap().len(), before, "a call would be refused, and recorded");
    let (_, headers, _) = scene.ask(&with("POST /v1/login"), r#"{"token":"good"}"#).await;
    assert!(headers.contains("set-cookie: taskd-token=good; httponly; samesite=strict\r\n"), "{headers}");
}

#[tokio::test]
async fn weak_and_listed_entity_tags_match() {
    let scene = Scene::new();
    let (_, headers, _) = scene.ask("GET /page/app.js", "").await;
    let tag = headers.lines().find_map(|line| line.strip_prefix("etag: ")).expect("a tag");
    for (condition, status) in [
        (tag, 304),
        (&format!("W/{tag}"), 304),
        (&format!("\"0\", W/{tag}"), 304),
        ("*", 304),
        ("W/\"0\"", 200),
    ] {
        let (got, ..) = scene.ask(&format!("GET /page/app.js\nif-none-match: {condition}"), "").await;
        assert_eq!(got, status, "{condition}");
    }
}

#[tokio::test]
async fn output_is_text_and_ends() {
    let scene = Scene::new();
    let chunked = |body: &str| body.lines().skip(1).collect::<Vec<_>>().join("\n");
    for (query, offset, expected) in [
        ("", "0", "a\nb\nc\n"),
        ("?tail=2&follow=1", "2", "b\nc\n"),
        ("?offset=4", "4", "c\n"),
        ("?tail=0", "6", ""),
    ] {
        let (status, headers, body) = scene.ask(&format!("GET /v1/tasks/{TASK}/output{query}"), "").await;
        assert_eq!(status, 200, "{body}");
        assert!(chunked(&body).starts_with(expected.trim_end()), "{query}: {body:?}");
        for header in [
            "text/plain; charset=utf-8",
            "taskd-attempt: 2",
            "nosniff",
            "x-accel-buffering: no",
            &format!("taskd-offset: {offset}"),
        ] {
            assert!(headers.contains(header), "{query}: {headers}");
        }
    }
}

/// Reads until the client has received `text`.
async fn hear(client: &mut DuplexStream, text: &str) -> String {
    let mut heard = String::new();
    let read = async {
        while !heard.contains(text) {
            let mut part = [0; 4_096];
            let count = client.read(&mut part).await.unwrap();
            assert_ne!(count, 0, "the stream ended after {heard}");
            heard.push_str(&String::from_utf8_lossy(&part[..count]));
        }
    };
    tokio::time::timeout(Duration::from_secs(10), read).await.expect("it comes");
    heard
}

#[tokio::test]
async fn all_listeners_share_one_question_and_the_last_one_ends_it() {
    let scene = Scene::new();
    let waiting = || {
        scene
            .node
            .asked
            .lock()
            .unwrap()
            .iter()
            .filter(|request| matches!(request, ApiRequest::Changes { patience_ms: 1.., .. }))
            .count()
    };
    let mut first = scene.send("GET /v1/events?after=0.9", "").await;
    assert!(hear(&mut first, "event: reset").await.contains("text/event-stream"));
    let mut second = scene.send("GET /v1/events\nlast-event-id: 0.9", "").await;
    hear(&mut second, "event: reset").await;
    assert_eq!(waiting(), 1);
    let (status, _, said) = scene.ask("GET /v1/events", "").await;
    assert_eq!(status, 429, "{said}");
    drop(first);
    let (mut third, mut tries) = (scene.send("GET /v1/events?after=0.9", "").await, 0);
    while !hear(&mut third, "\r\n\r\n").await.contains("200 OK") {
        tries += 1;
        assert!(tries < 1_000, "the place of a client that is gone stays taken");
        third = scene.send("GET /v1/events?after=0.9", "").await;
    }
    assert_eq!(waiting(), 1, "the question outlives its first listener");
    scene.server.end();
    scene.connections.close();
    tokio::time::timeout(Duration::from_secs(10), scene.connections.wait())
        .await
        .expect("all connections end");
}

#[tokio::test]
async fn every_call_has_its_place_in_the_document() {
    let scene = Scene::new();
    let document: Value = serde_json::from_str(&scene.ask("GET /openapi.json", "").await.2).unwrap();
    for (path, methods) in document["paths"].as_object().expect("paths") {
        let path = path
            .replace("{id}", TASK)
            .replace("{session}", TASK)
            .replace("{name}", "x")
            .replace("{service}", "x");
        let (status, headers, _) = scene.ask(&format!("TRACE {path}"), "").await;
        assert_eq!(status, 405, "{path}");
        let allow = headers.lines().find_map(|line| line.strip_prefix("allow: ")).expect("methods");
        let mut routed: Vec<_> =
            allow.split(',').map(str::trim).filter(|method| !["head", "options"].contains(method)).collect();
        let mut documented: Vec<_> =
            methods.as_object().expect("methods").keys().map(String::as_str).collect();
        routed.sort_unstable();
        documented.sort_unstable();
        assert_eq!(routed, documented, "{path}");
    }
}
