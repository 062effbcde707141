//! The worker protocol over HTTP: forwarding, leader changes and grants.

use harness::until;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{Answer, ask_with};
use crate::support::{Cluster, SOON, free_addresses, run};

pub(crate) const SESSION: &str = "00112233445566778899aabbccddeeff";
const SYNC: &str = "POST /v1/workers/00112233445566778899aabbccddeeff/sync";

/// An HTTP client of one node, with an optional token.
#[derive(Clone, Copy)]
pub(crate) struct Caller<'a>(pub(crate) &'a str, pub(crate) Option<&'a str>);

impl Caller<'_> {
    pub(crate) async fn ask(self, request: &str, body: Value) -> Answer {
        let header = self.1.map(|token| format!("Authorization: Bearer {token}"));
        let body = if body.is_null() { String::new() } else { body.to_string() };
        ask_with(self.0, request, header.as_deref().as_slice(), &body).await
    }

    pub(crate) async fn get(self, path: &str) -> Answer {
        self.ask(&format!("GET {path}"), Value::Null).await
    }

    pub(crate) async fn submit(self, task: Value) -> String {
        let accepted = self.ask("POST /v1/tasks", task).await;
        assert_eq!(accepted.status, 201, "{accepted:?}");
        accepted.json()["id"].as_str().unwrap().to_owned()
    }

    pub(crate) async fn wait(self, id: &str) -> Value {
        let finished = self.ask("POST /v1/tasks/wait", json!({ "ids": [id], "wait_ms": 25_000 })).await;
        assert_eq!(finished.status, 200, "{finished:?}");
        finished.json()["tasks"][0].clone()
    }
}

/// A worker for the kind `shop.charge`.
pub(crate) struct Worker<'a> {
    pub(crate) caller: Caller<'a>,
    pub(crate) seq: u64,
}

impl Worker<'_> {
    /// Repeats a sync with the additional `fields` until it succeeds.
    pub(crate) async fn sync(&mut self, mut fields: Value) -> Value {
        fields["name"] = "web".into();
        fields["kinds"] = json!(["shop.charge"]);
        fields["slots"] = 1.into();
        let deadline = tokio::time::Instant::now() + SOON;
        loop {
            self.seq += 1;
            fields["seq"] = self.seq.into();
            let response = self.caller.ask(SYNC, fields.clone()).await;
            if response.status == 200 {
                return response.json();
            }
            assert!(response.status > 500 && tokio::time::Instant::now() < deadline, "{response:?}");
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    }

    /// Waits for an assignment and returns it.
    pub(crate) async fn next(&mut self) -> Value {
        let assigned = async {
            loop {
                if let Some(start) = self.sync(json!({ "wait_ms": 2_000 })).await["starts"].get(0) {
                    return start.clone();
                }
            }
        };
        tokio::time::timeout(SOON, assigned).await.expect("an assignment")
    }

    pub(crate) async fn end(&mut self, start: &Value, mut end: Value) {
        end["attempt"] = start["attempt"].clone();
        assert_eq!(self.sync(json!({ "ends": [end] })).await["acknowledged"], json!([start["attempt"]]));
    }
}

pub(crate) fn charge() -> Value {
    json!({ "kind": "shop.charge", "worker": true, "payload": "[7]" })
}

#[tokio::test]
async fn a_long_poll_survives_a_half_close_but_ends_with_a_reused_connection() {
    let http = free_addresses(2);
    let cluster = Cluster::start_with(2, |config| {
        config.set_quoted("http.listen", &http[usize::from(config.id == "n2")]);
    })
    .await;
    let (leader, _) = cluster.leader(&cluster.nodes[0]).await;
    let follower = Caller(&http[usize::from(leader == "n1")], None);
    let poll = |seq: u32, wait_ms: u32| {
        json!({ "seq": seq, "name": "other", "kinds": ["shop.charge"], "slots": 8, "wait_ms": wait_ms })
            .to_string()
    };
    let half_close = async |mut connection: tokio::net::TcpStream| {
        connection.shutdown().await.unwrap();
        let mut response = String::new();
        connection.read_to_string(&mut response).await.unwrap();
        response
    };
    let response = half_close(super::open(follower.0, SYNC, &[], &poll(1, 300)).await).await;
    assert!(response.contains(" 200 OK"), "{response}");

    let mut connection = super::open(follower.0, SYNC, &["Connection: keep-alive"], &poll(2, 0)).await;
    while connection.read_u8().await.unwrap() != b'}' {}
    let body = poll(3, 2_000);
    let head = format!("{SYNC} HTTP/1.0\r\nHost: {}\r\nContent-Type: application/json", follower.0);
    let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    connection.write_all(request.as_bytes()).await.unwrap();
    let response = half_close(connection).await;
    assert!(response.contains(" 409 Conflict"), "{response}");

    // The follower responds before the leader has its cancellation, which this request follows.
    assert_eq!(follower.get("/v1/workers").await.status, 200);
    let task = json!({ "kind": "shop.charge", "worker": true, "on_lost": "fail" });
    let id = follower.submit(task).await;
    assert_eq!(Worker { caller: follower, seq: 0 }.next().await["attempt"]["task"], id);
}

#[tokio::test]
async fn an_attempt_survives_a_leader_change_and_its_result_reaches_a_waiter() {
    let http = free_addresses(2);
    let mut cluster = Cluster::start_with(2, |config| {
        config.set_quoted("http.listen", &http[usize::from(config.id == "n2")]);
    })
    .await;
    let (leader, _) = cluster.leader(&cluster.nodes[0]).await;
    let follower = Caller(&http[usize::from(leader == "n1")], None);
    let mut worker = Worker { caller: follower, seq: 0 };

    let id = follower.submit(charge()).await;
    let metrics = Caller(&http[usize::from(leader == "n2")], None).get("/metrics").await.body;
    assert!(metrics.contains("taskd_worker_kind_queued{kind=\"shop.charge\"} 1"), "{metrics}");
    assert!(metrics.contains("taskd_worker_kind_usable_slots{kind=\"shop.charge\"} 1"), "{metrics}");
    assert_eq!(follower.get("/v1/workers").await.json()["kinds"][0]["usable_slots"], 1);
    let (finished, ()) = tokio::join!(follower.wait(&id), async {
        let start = worker.next().await;
        assert_eq!((&start["attempt"]["task"], &start["payload"]), (&json!(id), &json!("[7]")));
        worker.end(&start, json!({ "outcome": "succeeded", "result": "\"paid\"" })).await;
    });
    assert_eq!(finished, json!({ "id": id, "state": "succeeded", "result": "\"paid\"" }));
    let listed = cluster.cli(&["worker", "list"]).await.stdout;
    assert!(listed.contains("web-") && listed.contains("shop.charge"), "{listed}");
    let waited = cluster.cli(&["task", "wait", &id]).await.stdout;
    assert_eq!(waited, format!("{id}  succeeded  \"paid\"\n"));
    let audit = cluster.cli(&["audit"]).await.stdout;
    assert_eq!(audit.matches("worker sync web-").count(), 1, "only the start of the session: {audit}");

    let command = ["task", "submit", "--wait", "--worker", "--kind", "shop.charge"];
    let (ran, ()) = tokio::join!(cluster.cli(&command), async {
        let start = worker.next().await;
        let error =
            json!({ "type": "ValueError", "message": "declined", "traceback": "line 1\n\u{1b}[2Jline 2" });
        worker.end(&start, json!({ "outcome": "failed", "error": error })).await;
    });
    ran.refused(125, &["line 1\nline 2\n", "ValueError: declined"]);

    let id = follower.submit(charge()).await;
    let start = worker.next().await;
    cluster.node_mut(&leader).kill();
    let held = worker.sync(json!({ "holding": [start["attempt"]] })).await;
    assert_eq!(
        (&held["registered"], &held["starts"], &held["cancel"]),
        (&json!(true), &json!([]), &json!([]))
    );
    worker.end(&start, json!({ "outcome": "succeeded", "result": "2" })).await;
    let task = follower.get(&format!("/v1/tasks/{id}")).await.json();
    assert_eq!((&task["result"], &task["attempt_count"]), (&json!("2"), &json!(1)), "{task}");
}

#[tokio::test]
async fn a_configured_kind_is_paused_and_its_failures_are_retried_through_a_follower() {
    let http = free_addresses(2);
    let cluster = Cluster::start_with(2, |config| {
        config.set_quoted("http.listen", &http[usize::from(config.id == "n2")]);
    })
    .await;
    let (leader, _) = cluster.leader(&cluster.nodes[0]).await;
    let follower = Caller(&http[usize::from(leader == "n1")], None);
    let mut worker = Worker { caller: follower, seq: 0 };
    let prints = async |args: &[&str], expected: &str| {
        let ran = cluster.cli(args).await;
        assert!(ran.code == 0 && ran.stdout.contains(expected), "{ran:?}");
    };
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    let configure = async |running: u32| {
        std::fs::write(path, format!("[quota.'shop.charge']\nrunning = {running}\n")).unwrap();
        prints(&["config", "apply", path], "").await;
    };
    configure(2).await;
    let id = follower.submit(charge()).await;
    let start = worker.next().await;
    worker.end(&start, json!({ "outcome": "failed", "error": { "message": "order 7 declined" } })).await;

    prints(&["kind", "pause", "shop.charge", "--reason", "bank outage"], "is paused").await;
    configure(3).await;
    prints(&["failure", "list"], "order # declined").await;
    let list = follower.get("/v1/failures?kind=shop.charge").await.json();
    prints(&["failure", "retry", list["groups"][0]["id"].as_str().unwrap(), "--yes"], "requeued 1 task")
        .await;
    assert_eq!(worker.sync(json!({})).await["starts"], json!([]));
    prints(&["task", "why", &id], "bank outage").await;
    until("the follower reports the pause", SOON, async || {
        follower.get("/v1/status").await.body.contains("taskd kind resume shop.charge").then_some(())
    })
    .await;
    let metrics = Caller(&http[usize::from(leader == "n2")], None).get("/metrics").await.body;
    for name in ["worker_kind_paused", "attempts_failed_total"] {
        assert!(metrics.contains(&format!("taskd_{name}{{kind=\"shop.charge\"}} 1")), "{metrics}");
    }

    prints(&["kind", "resume", "shop.charge"], "allows 3 tasks").await;
    assert_eq!(worker.next().await["attempt"]["task"], json!(id));
}

/// Creates a token, and returns it with its lines for the access rules.
pub(crate) async fn token(args: &[&str]) -> (String, String) {
    let printed = run(&[&["token", "new"], args].concat()).await.stdout;
    (
        printed.lines().next().unwrap().to_owned(),
        format!("{}\n", &printed[printed.find("[token.").unwrap()..]),
    )
}

#[tokio::test]
async fn grants_permit_only_their_kinds_and_no_commands() {
    let (ops, reader, app, other, work) = tokio::join!(
        token(&["ops"]),
        token(&["reader"]),
        token(&["app", "--submit", "shop.*"]),
        token(&["other", "--submit", "shop.*"]),
        token(&["work", "--work", "shop.*"]),
    );
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("access.toml");
    let tables: String = [&ops, &reader, &app, &other, &work].map(|(_, table)| table.as_str()).concat();
    let rules = format!("operator = ['user:*', 'token:ops']\nreader = 'token:reader'\n{tables}");
    std::fs::write(&file, &rules).unwrap();
    let http = free_addresses(1).remove(0);
    let cluster = Cluster::start_with(1, |config| {
        config.set_quoted("http.listen", &http);
        config.set_quoted("access.file", &file);
    })
    .await;
    let [ops, reader, app, other, work] =
        [&ops, &reader, &app, &other, &work].map(|(secret, _)| Caller(&http, Some(secret)));

    let with = |name: &str, value: Value| {
        let mut task = charge();
        task[name] = value;
        task
    };
    let sync = |kinds: Value| json!({ "seq": 1, "name": "web", "kinds": kinds, "slots": 1 });
    let schedule = |task: Value| json!({ "cron": "@yearly", "task": task });
    let command = || json!({ "command": ["true"] });
    let many: Vec<_> =
        (0..65).map(|n| json!({ "ref": format!("n{n}"), "kind": "shop.later", "worker": true })).collect();
    let joined = json!({ "tasks": ([many, vec![with("after", json!(["n*"]))]].concat()) });
    let (submit, put) = ("POST /v1/tasks", "PUT /v1/schedules/mine");
    for (caller, request, body, status) in [
        (app, submit, command(), 403),
        (app, submit, json!({ "tasks": [charge(), command()] }), 403),
        (app, submit, json!({ "kind": "noop" }), 403),
        (app, submit, with("kind", json!("mail.send")), 403),
        (app, submit, with("worker", json!(false)), 403),
        (app, submit, with("on_failure", json!("id")), 403),
        (app, submit, with("lock", json!(["volume"])), 403),
        (
            app,
            submit,
            json!({ "kind": "shop.x", "worker": true, "rate": "1/s", "rate_key": "mail.send" }),
            403,
        ),
        (app, submit, joined, 200),
        (app, "POST /v1/tasks/bulk", json!({ "action": "retry" }), 403),
        (app, "POST /v1/tasks/bulk", json!({ "action": "retry", "filter": { "kind": "shop.charge" } }), 200),
        (app, put, schedule(command()), 403),
        (app, put, schedule(charge()), 200),
        (other, "DELETE /v1/schedules/mine", Value::Null, 403),
        (other, "GET /v1/schedules/mine", Value::Null, 404),
        (app, SYNC, sync(json!(["shop.charge"])), 403),
        (reader, SYNC, sync(json!(["shop.charge"])), 403),
        (work, SYNC, sync(json!(["shop.charge", "mail.send"])), 403),
        (work, submit, charge(), 403),
    ] {
        let response = caller.ask(request, body.clone()).await;
        assert!(
            response.status == status && !response.body.contains("\"error\""),
            "{request} {body}: {response:?}"
        );
    }
    for path in ["/v1/status", "/v1/tasks", "/v1/schedules", "/v1/workers", "/v1/events", "/metrics"] {
        assert_eq!([app.get(path).await.status, work.get(path).await.status], [403; 2], "{path}");
    }
    assert_eq!(app.get("/v1/me").await.json()["submit"], json!(["shop.*"]));

    let mut worker = Worker { caller: work, seq: 0 };
    let error = json!({ "type": "Error", "message": "s3cret", "traceback": "s3cret" });
    let keyed = || with("idempotency_key", json!("order-7"));
    let failing = app.submit(keyed()).await;
    for outcome in ["lost", "failed"] {
        let start = worker.next().await;
        worker.end(&start, json!({ "outcome": outcome, "error": error })).await;
    }
    let repeated = app.ask(submit, keyed()).await.json();
    assert_eq!(repeated, json!({ "id": failing, "existing": true, "differs": false }));
    // The same idempotency key names a different task for each caller.
    let succeeding = other.submit(keyed()).await;
    let start = worker.next().await;
    worker.end(&start, json!({ "outcome": "succeeded", "result": "s3cret" })).await;
    for (owner, id) in [(app, &failing), (other, &succeeding)] {
        for caller in [owner, ops] {
            assert!(caller.wait(id).await.to_string().contains("s3cret"));
            assert!(caller.get(&format!("/v1/tasks/{id}")).await.body.contains("s3cret"));
        }
        assert_eq!(reader.wait(id).await["unavailable"], "forbidden");
        for part in ["", "/why", "/timeline"] {
            let seen = reader.get(&format!("/v1/tasks/{id}{part}")).await;
            assert!(seen.status == 200 && !seen.body.contains("s3cret"), "{seen:?}");
        }
    }
    let group = ops.get("/v1/failures").await.json()["groups"][0].clone();
    let hidden = reader.get("/v1/failures").await.json()["groups"][0].clone();
    assert_eq!(
        (&group["error"], &hidden["id"], &hidden["failed"]),
        (&json!("Error: #"), &Value::Null, &json!(1))
    );
    assert_ne!(hidden["error"], group["error"]);
    for (caller, matched) in [(app, 1), (other, 0), (reader, 0)] {
        let counted = caller
            .ask("POST /v1/failures/bulk", json!({ "group": group["id"], "action": "acknowledge" }))
            .await;
        assert_eq!(counted.json()["matched"], matched, "{counted:?}");
        assert_eq!(caller.ask("POST /v1/kinds/shop.charge/pause", json!({})).await.status, 403);
    }
    let waiting = json!({ "kind": "shop.later", "worker": true, "fair": "s3cret", "unique": "s3cret" });
    let waiting = app.submit(waiting).await;
    assert!(!reader.get(&format!("/v1/tasks/{waiting}/why")).await.body.contains("s3cret"));
    assert!(!reader.get("/v1/tasks").await.body.contains("s3cret"));
    let mut events =
        super::open(&http, "GET /v1/events", &[&format!("Authorization: Bearer {}", reader.1.unwrap())], "")
            .await;
    let last = app.submit(with("name", json!("the-last-change"))).await;
    let heard = super::hear(&mut events, "the-last-change").await;
    assert!(heard.contains(&failing) && !heard.contains("s3cret"), "{heard}");
    for part in ["", "/why", "/timeline"] {
        assert_eq!(other.get(&format!("/v1/tasks/{last}{part}")).await.status, 404, "{part}");
    }
    let cancel = format!("POST /v1/tasks/{last}/cancel");
    assert_eq!(
        [other.ask(&cancel, Value::Null).await.status, app.ask(&cancel, Value::Null).await.status],
        [404, 200]
    );

    // A reload denies the worker, and leaves the operator with only a grant.
    let failed = ops.submit(json!({ "command": ["false"] })).await;
    assert_eq!(ops.wait(&failed).await["state"], "failed");
    let rules = rules.replace(", 'token:ops'", "").replace("[token.ops]", "[token.ops]\nsubmit = '*'");
    std::fs::write(&file, format!("denied = 'token:work'\n{rules}")).unwrap();
    cluster.nodes[0].signal(nix::sys::signal::Signal::SIGHUP);
    until("the worker is denied", SOON, async || {
        (work.ask(SYNC, sync(json!(["shop.charge"]))).await.status == 403).then_some(())
    })
    .await;
    assert_eq!(ops.ask(&format!("POST /v1/tasks/{failed}/retry"), Value::Null).await.status, 403);
}

#[tokio::test]
async fn a_relay_reads_the_backlog_of_its_own_kinds_and_is_not_a_worker() {
    let dir = tempfile::tempdir().unwrap();
    let (shop, worker, ops) = tokio::join!(
        token(&["shop", "--submit", "shop.*"]),
        token(&["worker", "--work", "shop.*"]),
        token(&["ops"])
    );
    let access = dir.path().join("access.toml");
    std::fs::write(&access, format!("operator = ['user:*', 'token:ops']\n{}{}{}", shop.1, worker.1, ops.1))
        .unwrap();
    let address = free_addresses(1).remove(0);
    let cluster = Cluster::start_with(1, |config| {
        config.set_quoted("http.listen", &address);
        config.set_quoted("access.file", &access);
    })
    .await;
    let [shop, worker, ops] = [&shop, &worker, &ops].map(|(token, _)| Caller(&address, Some(token)));
    shop.submit(charge()).await;
    shop.submit(json!({ "kind": "shop.charge", "worker": true, "delay": "1h" })).await;
    ops.submit(json!({ "kind": "mail.send", "worker": true })).await;

    let kinds = ["shop.charge", "shop.idle", "shop.not valid", "mail.send"];
    let relay = json!({ "outbox": "db\"/shop\n", "lag_ms": 1_500, "invalid": 3, "kinds": kinds });
    let request = |seq: u64, kinds: &[&str], relay: &Value| json!({ "seq": seq, "name": "relay", "kinds": kinds, "slots": 0, "relay": relay });
    let synced = shop.ask(SYNC, request(1, &[], &relay)).await;
    assert_eq!(synced.json()["backlog"], json!({ "shop.charge": 2, "shop.idle": 0 }), "{synced:?}");
    assert_eq!(synced.json()["runnable"], json!({ "shop.charge": 1, "shop.idle": 0 }));
    assert_eq!(synced.json()["cluster"], ops.get("/v1/status").await.json()["cluster"]);
    assert_eq!(worker.ask(SYNC, request(2, &[], &relay)).await.status, 403);
    assert_eq!(shop.ask(SYNC, request(3, &["shop.charge"], &relay)).await.status, 400);
    assert_eq!(shop.ask(SYNC, request(4, &[], &Value::Null)).await.status, 403);

    assert_eq!(shop.ask(SYNC, request(5, &[], &relay)).await.status, 200);
    let list = ops.get("/v1/workers").await.json();
    assert_eq!(
        (&list["total"], &list["workers"], &list["relays"][0]["invalid"]),
        (&json!(0), &json!([]), &json!(3))
    );
    let metrics = ops.get("/metrics").await.body;
    assert!(metrics.contains(r#"taskd_relay_lag_seconds{outbox="db\"/shop"} 1.5"#), "{metrics}");
    assert_eq!(shop.ask(SYNC, request(6, &[], &relay)).await.status, 200);
    let listed = cluster.cli(&["worker", "list"]).await.stdout;
    assert!(listed.contains("no workers are connected") && listed.contains("db\"/shop"), "{listed}");

    let unreadable = json!({ "outbox": "db\"/shop", "unreadable": true });
    assert_eq!(shop.ask(SYNC, request(7, &[], &unreadable)).await.status, 200);
    let metrics = ops.get("/metrics").await.body;
    assert!(metrics.contains(r#"taskd_outbox_stalled{outbox="db\"/shop"} 1"#), "{metrics}");
    assert!(!metrics.contains("taskd_relay_lag_seconds{"), "{metrics}");
    let rejected = cluster.cli(&["worker", "remove-outbox", "db/typo"]).await.stderr;
    assert!(rejected.contains("outbox \"db/typo\" not found") && !rejected.contains("task ID"), "{rejected}");
}
