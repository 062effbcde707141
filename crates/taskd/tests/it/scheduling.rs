//! The conditions for starting a task: start times, dependencies, locks, limits and priorities, also across leader changes.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::support::{Cluster, SOON, lines};
use harness::until;
use serde_json::{Value, json};

/// Submits a batch, and returns the IDs of its tasks in order.
async fn batch(cluster: &Cluster, lines: &[Value]) -> Vec<String> {
    let file = cluster.dir.path().join("batch.jsonl");
    let text: Vec<_> = lines.iter().map(Value::to_string).collect();
    std::fs::write(&file, text.join("\n")).unwrap();
    let ran = cluster.cli(&["task", "submit", "--batch", file.to_str().unwrap(), "-o", "json"]).await;
    assert_eq!(ran.code, 0, "{ran:?}");
    let tasks = ran.json()["tasks"].as_array().unwrap().clone();
    assert_eq!(tasks.len(), lines.len());
    tasks.iter().map(|task| task["id"].as_str().unwrap().to_owned()).collect()
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis().try_into().unwrap()
}

/// The leader is killed during a graph with locks and delays. Every task still runs once, and in the right order.
#[tokio::test]
async fn graphs_locks_and_delays_survive_the_leader() {
    let mut cluster = Cluster::start(3).await;
    let (leader, _) = cluster.leader(&cluster.nodes[0]).await;
    // Tasks on the leader would be lost with it, and would wait for its fence.
    let elsewhere = cluster.nodes.iter().map(|node| node.id.clone()).find(|id| *id != leader).unwrap();
    let dir = cluster.dir.path().to_owned();
    let (record, gate, lock) = (dir.join("record"), dir.join("gate"), dir.join("lock"));
    let say = |word: &str| format!("echo {word} >> {}", record.display());
    let wait = format!("{}; until [ -e {} ]; do sleep 0.05; done", say("copy"), gate.display());
    // If the directory already exists, two tasks hold the lock at the same time.
    let alone = format!(
        "mkdir {0} || echo overlap >> {1}; sleep 0.1; rmdir {0}; {2}",
        lock.display(),
        record.display(),
        say("alone")
    );
    let task = |script: &str| json!({"command": ["sh", "-c", script], "labels": {"node": &elsewhere}});
    let with = |mut task: Value, more: Value| {
        task.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        task
    };
    let mut file = vec![
        with(task(&say("verify")), json!({"ref": "verify", "after": {"copy": "success"}})),
        with(task(&wait), json!({"ref": "copy"})),
        with(task(&say("undo")), json!({"ref": "undo", "after": {"copy": "failure"}})),
        with(task(&say("report")), json!({"ref": "report", "after": {"undo": "always", "verify": "always"}})),
        with(task(&say("later")), json!({"delay": "4s"})),
    ];
    file.extend((0..6).map(|_| with(task(&alone), json!({"locks": ["array-7"]}))));
    let submitted = now_ms();
    let ids = batch(&cluster, &file).await;
    until("the copy runs", SOON, async || lines(&record).contains(&"copy".to_owned()).then_some(())).await;
    let why = cluster.cli(&["task", "why", &ids[0]]).await;
    assert!(why.stdout.contains(&format!("until task {} succeeds (currently running)", ids[1])), "{why:?}");
    assert_eq!(cluster.task(&ids[4]).await["state"], "scheduled");

    cluster.node_mut(&leader).kill();
    let witness = cluster.node(&elsewhere);
    until("another one leads", SOON, async || {
        let status = witness.status().await?;
        (status["leader"]["node"] != *leader && status["leader"]["serving"] == true).then_some(())
    })
    .await;
    std::fs::write(&gate, "").unwrap();
    for (index, id) in ids.iter().enumerate() {
        let state = if index == 2 { "cancelled" } else { "succeeded" };
        let ended = cluster.reaches(id, &[state]).await;
        // The leader may have died between an assignment and its start. That attempt never started, and is replaced.
        let began = |attempt: &&Value| {
            let lost = attempt["end"]["lost"]["reason"].as_str();
            !lost.is_some_and(|reason| reason.starts_with("never started"))
        };
        let attempts = ended["attempts"].as_array().unwrap().iter().filter(began).count();
        assert_eq!(attempts, usize::from(index != 2), "{ended:#}");
    }
    let undo = cluster.task(&ids[2]).await;
    assert!(
        undo["note"].as_str().unwrap().contains("succeeded; this task runs only if the dependency fails"),
        "{undo:#}"
    );
    let later = cluster.task(&ids[4]).await;
    let began = later["attempts"][0]["assigned_ms"].as_u64().unwrap();
    assert!(began >= submitted + 4_000, "{} ms after the submission", began - submitted);

    let said = lines(&record);
    let count = |word: &str| said.iter().filter(|line| *line == word).count();
    assert_eq!((count("alone"), count("overlap"), count("undo")), (6, 0, 0), "{said:?}");
    let at = |word: &str| said.iter().position(|line| line == word).unwrap();
    assert!(at("copy") < at("verify") && at("verify") < at("report"), "{said:?}");
}

#[tokio::test]
async fn what_waits_says_why_and_ends_when_it_has_to() {
    let mut cluster = Cluster::embedded(|config| config.set("node.slots", "1"));
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    let record = cluster.dir.path().join("record");
    let busy = cluster.submit(&["--lock", "disk", "--", "sleep", "1000"]).await;
    cluster.reaches(&busy, &["running"]).await;

    let locked = cluster.submit(&["--lock", "disk", "--", "true"]).await;
    let why = cluster.cli(&["task", "why", &locked]).await;
    assert!(why.stdout.contains(&format!("lock \"disk\" is held by task {busy} on node n1")), "{why:?}");
    let hurried = cluster.submit(&["--queue-timeout", "1s", "--", "true"]).await;
    let ended = cluster.reaches(&hurried, &["timed_out"]).await;
    assert_eq!(
        (&ended["attempt_count"], &ended["note"]),
        (&0.into(), &"queue timeout exceeded: no slot became available within 1.0 s".into())
    );

    // Tasks start by priority, and then in submission order.
    let say = |word: &str| format!("echo {word} >> {}", record.display());
    let mut waiting = Vec::new();
    for (priority, word) in [("-5", "last"), ("0", "second"), ("7", "first"), ("0", "third")] {
        waiting.push(cluster.submit(&["--priority", priority, "--", "sh", "-c", &say(word)]).await);
    }
    let at = humantime_at(Duration::from_secs(3_620));
    let later = cluster.submit(&["--at", &at, "--", "true"]).await;
    let why = cluster.cli(&["task", "why", &later]).await;
    assert!(why.stdout.starts_with("scheduled: the task will start in 1 h"), "{why:?}");
    let behind = cluster.submit(&["--after", &later[..12], "--", "true"]).await;
    let shown = cluster.cli(&["task", "show", &behind]).await;
    assert!(shown.stdout.contains(&format!("task {later} succeeds (pending)")), "{shown:?}");
    assert_eq!(cluster.cli(&["task", "cancel", &later]).await.code, 0);
    cluster.reaches(&behind, &["cancelled"]).await;

    assert_eq!(cluster.cli(&["task", "cancel", &busy]).await.code, 0);
    for id in waiting.iter().chain([&locked]) {
        cluster.reaches(id, &["succeeded"]).await;
    }
    assert_eq!(lines(&record), ["first", "second", "third", "last"]);

    let tries =
        ["--retries", "5", "--retry-backoff", "10ms", "--no-retry-on", "3,4", "--", "sh", "-c", "exit 4"];
    let ended = cluster.submit(&tries).await;
    assert_eq!(cluster.reaches(&ended, &["failed"]).await["attempt_count"], 1);
    let nobody = ["task", "submit", "--after", "ffffffffffffffffffffffffffffffff", "--", "true"];
    cluster.cli(&nobody).await.refused(4, &["ffffffffffffffffffffffffffffffff not found"]);
    let file = cluster.dir.path().join("wrong.jsonl");
    std::fs::write(&file, "{\"kind\": \"noop\"}\n{\"kind\": \"noop\", \"prio\": 3}\n").unwrap();
    let wrong = cluster.cli(&["task", "submit", "--batch", file.to_str().unwrap()]).await;
    wrong.refused(2, &["line 2", "unknown field `prio`"]);
    let page = cluster.cli(&["task", "list", "-o", "json", "--state", "queued"]).await.json();
    assert_eq!(page["total"], 0, "nothing of it was sent: {page:#}");
}

/// Returns the time `from_now` in the future, in RFC 3339.
fn humantime_at(from_now: Duration) -> String {
    humantime::format_rfc3339_seconds(SystemTime::now() + from_now).to_string()
}

/// Tasks that were canceled because a dependency failed are retried with it, and wait for it as before.
#[tokio::test]
async fn a_graph_that_broke_comes_back_as_a_whole() {
    let cluster = Cluster::start(1).await;
    let (gate, trace) = (cluster.dir.path().join("gate"), cluster.dir.path().join("trace"));
    let step = |name: &str, after: Value| {
        let script = format!("echo {name} >>{}; test -e {}", trace.display(), gate.display());
        json!({ "ref": name, "name": name, "command": ["sh", "-c", script], "after": after })
    };
    let graph = [
        step("copy", json!({})),
        step("check", json!({ "copy": "success" })),
        step("report", json!({ "check": "success", "copy": "success" })),
        step("clean", json!({ "copy": "failure" })),
    ];
    let ids = batch(&cluster, &graph).await;
    cluster.reaches(&ids[2], &["cancelled"]).await;
    cluster.reaches(&ids[3], &["failed"]).await;
    let why = cluster.cli(&["task", "why", &ids[2], "-o", "json"]).await.json();
    let (reason, remedy) = (why["reason"].as_str().unwrap(), why["remedy"].as_str().unwrap());
    assert!(reason.contains(&ids[0]) && reason.contains("copy") && reason.contains("exit"), "{reason}");
    assert_eq!(remedy, format!("taskd task retry --with-dependents {}", ids[0]));

    let early = cluster.cli(&["task", "retry", &ids[1]]).await;
    early.refused(1, &[&ids[0], "(copy) succeeds", "--ignore-dependencies"]);

    std::fs::write(&gate, "").unwrap();
    let args: Vec<&str> = remedy.split(' ').skip(1).chain(["-o", "json"]).collect();
    let back = cluster.cli(&args).await.json();
    assert_eq!(back, json!({ "id": ids[0], "dependents": [ids[1], ids[2]] }));
    for id in &ids[..3] {
        cluster.reaches(id, &["succeeded"]).await;
    }
    assert_eq!(lines(&trace), ["copy", "clean", "copy", "check", "report"]);
    let again = cluster.cli(&["task", "retry", "--with-dependents", &ids[0]]).await;
    again.refused(1, &["has no cancelled dependents"]);
}

#[tokio::test]
async fn a_retry_points_out_dependents_and_ignores_dependencies_on_request() {
    let cluster = Cluster::start(1).await;
    let first = cluster.submit(&["--", "false"]).await;
    let second = cluster.submit(&["--after", &first, "--", "true"]).await;
    let third = cluster.submit(&["--after", &second, "--", "true"]).await;
    cluster.reaches(&third, &["cancelled"]).await;
    let retried = cluster.cli(&["task", "retry", &first]).await;
    let hint =
        format!("2 dependent tasks remain cancelled; to requeue: taskd task retry --with-dependents {first}");
    assert!(retried.code == 0 && retried.stderr.contains(&hint), "{retried:?}");
    cluster.reaches(&first, &["failed"]).await;

    let all = ["task", "retry", "--state", "cancelled", "--yes"];
    let rejected = cluster.cli(&all).await;
    assert!(rejected.code == 1 && rejected.stdout.contains("--ignore-dependencies"), "{rejected:?}");
    assert_eq!(cluster.cli(&[&all[..], &["--ignore-dependencies"]].concat()).await.code, 0);
    cluster.reaches(&third, &["succeeded"]).await;
}

/// The filter `failed` includes tasks that have exhausted their attempts.
#[tokio::test]
async fn failed_tasks_are_listed_with_those_that_are_out_of_attempts() {
    let cluster = Cluster::start(1).await;
    let once = cluster.submit(&["--name", "once", "--", "false"]).await;
    let twice = ["--name", &"long-".repeat(20), "--retries", "1", "--retry-backoff", "10ms", "--", "false"];
    let twice = cluster.submit(&twice).await;
    cluster.reaches(&once, &["failed"]).await;
    cluster.reaches(&twice, &["dead"]).await;
    let listed = cluster.cli(&["task", "list", "--state", "failed"]).await.stdout;
    let rows: Vec<_> = listed.lines().skip(1).collect();
    assert!(rows.len() == 2 && rows[0].starts_with(&twice) && rows[1].contains("once"), "{listed}");
    assert!(
        listed.lines().all(|line| line.chars().count() <= 80 + "  DURATION  ARGUMENTS  exit 1".len()),
        "{listed}"
    );
    let dead = cluster.cli(&["task", "list", "--state", "dead", "-o", "json"]).await.json();
    assert_eq!(dead["total"], 1);
}

/// `--wait` reports once why the task does not start.
#[tokio::test]
async fn a_submission_that_waits_says_why() {
    let cluster = Cluster::start(1).await;
    let waiting =
        ["task", "submit", "--wait", "--require", "disk=nvme", "--queue-timeout", "5s", "--", "true"];
    let ran = cluster.cli(&waiting).await;
    ran.refused(125, &["is waiting: ", "disk=nvme"]);
    assert_eq!(ran.stderr.matches("is waiting: ").count(), 1, "{ran:?}");
}
