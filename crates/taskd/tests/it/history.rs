//! Task history: large listings, the timeline of one task, and retention.

use std::collections::BTreeSet;

use crate::support::{Cluster, SOON};
use harness::until;
use serde_json::{Value, json};

/// Submits `count` tasks that finish immediately and are named `NAME-0`, `NAME-1`, ….
async fn many(cluster: &Cluster, name: &str, count: usize) {
    let file = cluster.dir.path().join("many.jsonl");
    let text: Vec<_> =
        (0..count).map(|n| json!({"kind": "noop", "name": format!("{name}-{n}")}).to_string()).collect();
    std::fs::write(&file, text.join("\n")).unwrap();
    let ran = cluster.cli(&["task", "submit", "--batch", file.to_str().unwrap()]).await;
    assert_eq!(ran.code, 0, "{ran:?}");
}

async fn list(cluster: &Cluster, args: &[&str]) -> Value {
    let ran = cluster.cli(&[&["task", "list", "-o", "json"], args].concat()).await;
    assert_eq!(ran.code, 0, "{ran:?}");
    ran.json()
}

fn names(page: &Value) -> Vec<String> {
    let tasks = page["tasks"].as_array().unwrap().iter();
    tasks.map(|task| task["spec"]["name"].as_str().unwrap_or("-").to_owned()).collect()
}

#[tokio::test]
#[ignore = "long: CPU-intensive"]
async fn thousands_of_tasks_are_listed_page_by_page() {
    let mut cluster = Cluster::embedded(|config| config.set("node.slots", "64"));
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    many(&cluster, "copy", 2_500).await;
    let failed = cluster.submit(&["--name", "scrub-1", "--label", "node=n1", "--", "false"]).await;
    cluster.reaches(&failed, &["failed"]).await;
    until("all have ended", SOON, async || {
        (list(&cluster, &["--state", "succeeded", "--limit", "1"]).await["total"] == 2_500).then_some(())
    })
    .await;

    // The list exceeds the size of one response.
    let all = list(&cluster, &["--limit", "100000"]).await;
    assert_eq!((&all["total"], &all["next"]), (&2_501.into(), &Value::Null));
    let newest: Vec<String> =
        ["scrub-1".to_owned()].into_iter().chain((0..2_500).rev().map(|n| format!("copy-{n}"))).collect();
    assert_eq!(names(&all), newest);

    // Page through the list while more tasks arrive, and continue under a different leader than the one that issued the cursor.
    let (mut seen, mut next): (Vec<String>, Option<String>) = (Vec::new(), None);
    for page in 0.. {
        let after = next.clone().unwrap_or_default();
        let cursor = ["--after", &after];
        let cursor = if page == 0 { &[][..] } else { &cursor[..] };
        let listed = list(&cluster, &[&["--limit", "700"], cursor].concat()).await;
        seen.extend(names(&listed));
        next = listed["next"].as_str().map(str::to_owned);
        if next.is_none() {
            break;
        }
        if page == 1 {
            many(&cluster, "new", 3).await;
            assert!(cluster.nodes[0].stop().await.0.success());
            cluster.nodes[0].spawn();
            cluster.healthy(1).await;
        }
    }
    assert_eq!(seen, newest, "each once, and none that came later");

    let named = list(&cluster, &["--name-prefix", "copy-249", "--limit", "20"]).await;
    let expected: Vec<_> = (2_490..2_500).rev().chain([249]).map(|n| format!("copy-{n}")).collect();
    assert_eq!((names(&named), &named["total"]), (expected, &Value::Null));
    let failures: &[&[&str]] = &[
        &["--state", "failed,dead"],
        &["--kind", "exec"],
        &["--name", "rub"],
        &["--label", "node=n1"],
        &["--node", "n1", "--since", "1h", "--state", "failed"],
        &["--ended-since", "1h", "--state", "failed"],
    ];
    for filter in failures {
        assert_eq!(names(&list(&cluster, filter).await), ["scrub-1"], "{filter:?}");
    }
    for nothing in [["--node", "n9"], ["--until", "1h"], ["--ended-until", "1h"], ["--schedule", "nightly"]] {
        assert_eq!(names(&list(&cluster, &nothing).await), [""; 0], "{nothing:?}");
    }
    cluster.cli(&["task", "list", "--after", "behind"]).await.refused(2, &["invalid cursor \"behind\""]);
    cluster
        .cli(&["task", "list", "--since", "yesterday"])
        .await
        .refused(2, &["expected a timestamp such as 2026-12-01T03:00:00Z"]);
    let text = cluster.cli(&["task", "list", "--limit", "2"]).await;
    assert!(text.stderr.contains("2 of 2504 tasks") && text.stderr.contains("--after s"), "{text:?}");
}

#[tokio::test]
async fn a_timeline_tells_what_happened_in_order() {
    let mut cluster = Cluster::embedded(|_| ());
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    let timeline = async |id: &str| {
        let ran = cluster.cli(&["task", "show", id, "--timeline", "-o", "json"]).await;
        assert_eq!(ran.code, 0, "{ran:?}");
        let told = ran.json();
        assert_eq!(told["gaps"], json!([]), "{told:#}");
        told["timeline"].as_array().unwrap().clone()
    };
    let whats = |events: &[Value]| -> Vec<String> {
        events.iter().map(|event| event["what"].as_str().unwrap().to_owned()).collect()
    };
    let tries = ["--delay", "300ms", "--retries", "1", "--retry-backoff", "200ms", "--", "false"];
    let failing = cluster.submit(&tries).await;
    cluster.reaches(&failing, &["dead"]).await;
    let events = timeline(&failing).await;
    let expected = [
        "submitted",
        "scheduled",
        "queued",
        "assigned",
        "started",
        "attempt_ended",
        "backing_off",
        "assigned",
        "started",
        "attempt_ended",
        "ended",
    ];
    assert_eq!(whats(&events), expected, "{events:#?}");
    let at = |event: usize| events[event]["at_ms"].as_u64().unwrap();
    // The task waited for its delay and its backoff. These times all come from the leader's clock.
    assert_eq!(events[1]["until_ms"].as_u64().unwrap(), at(0) + 300);
    assert!(at(2) >= at(0) + 300 && at(7) >= events[6]["until_ms"].as_u64().unwrap(), "{events:#?}");
    assert_eq!((&events[4]["clock"], &events[4]["attempt"]), (&"node".into(), &1.into()));
    assert_eq!(events[5]["detail"], "exit 1");
    let leaders: Vec<_> = events.iter().filter(|event| event["clock"] == "leader").collect();
    assert!(leaders.is_sorted_by_key(|event| event["at_ms"].as_u64()), "{events:#?}");

    // A user cancels and then retries a task.
    let slow = cluster.submit(&["--", "sleep", "1000"]).await;
    cluster.reaches(&slow, &["running"]).await;
    assert_eq!(cluster.cli(&["task", "cancel", &slow]).await.code, 0);
    cluster.reaches(&slow, &["cancelled"]).await;
    assert_eq!(cluster.cli(&["task", "retry", &slow]).await.code, 0);
    cluster.reaches(&slow, &["running"]).await;
    let events = timeline(&slow).await;
    let expected =
        ["submitted", "queued", "assigned", "cancel_asked", "attempt_ended", "ended", "queued", "assigned"];
    let known: Vec<_> = whats(&events).into_iter().filter(|what| what != "started").collect();
    assert_eq!(known, expected, "{events:#?}");
    let text = cluster.cli(&["task", "show", &slow, "--timeline"]).await;
    assert!(
        text.stdout.contains("cancelled; requeued later") && text.stdout.contains("current state: running"),
        "{text:?}"
    );

    // A task with a dependency.
    let behind = cluster.submit(&["--after", &format!("{slow}:always"), "--", "true"]).await;
    assert_eq!(whats(&timeline(&behind).await), ["submitted", "blocked"]);
    assert_eq!(cluster.cli(&["task", "cancel", &slow]).await.code, 0);
    cluster.reaches(&behind, &["succeeded"]).await;
    let events = timeline(&behind).await;
    let expected = ["submitted", "blocked", "queued", "assigned", "started", "attempt_ended", "ended"];
    assert_eq!(whats(&events), expected, "{events:#?}");
}

#[tokio::test]
#[ignore = "long: slow scenario"]
async fn finished_tasks_are_forgotten_by_the_rules_and_their_keys_by_another() {
    let mut cluster = Cluster::embedded(|config| {
        config.set_quoted("archive.url", "");
        config.set("tasks.retention_count", "20");
        config.set("tasks.idempotency_retention", "\"1h\"");
    });
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    let keyed = ["--kind", "noop", "--idempotency-key", "nightly-7"];
    let first = cluster.submit(&keyed).await;
    cluster.reaches(&first, &["succeeded"]).await;
    many(&cluster, "more", 60).await;
    until("the oldest are forgotten", SOON, async || {
        (list(&cluster, &[]).await["total"].as_u64().unwrap() <= 20).then_some(())
    })
    .await;
    cluster.cli(&["task", "show", &first]).await.refused(4, &["purged", "tasks.retention_*"]);
    let again = cluster.cli(&[&["task", "submit", "-o", "json"], &keyed[..]].concat()).await.json();
    assert_eq!((&again["id"], &again["existing"]), (&first.clone().into(), &true.into()), "{again}");
    // The same applies under the next leader.
    assert!(cluster.nodes[0].stop().await.0.success());
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    assert_eq!(cluster.submit(&keyed).await, first);
    let left: BTreeSet<_> = names(&list(&cluster, &["--limit", "100"]).await).into_iter().collect();
    assert!(left.contains("more-59") && !left.contains("more-0"), "the oldest go first: {left:?}");
}

/// Users look for yesterday's failure after a busy night, and for the last run of a monthly schedule.
#[tokio::test]
async fn failures_and_last_runs_outlive_successes_and_output_goes_with_its_task() {
    let mut cluster = Cluster::embedded(|config| {
        config.set_quoted("archive.url", "");
        config.set("tasks.retention_count", "20");
        config.set("tasks.output_retention_count", "20");
        config.set("tasks.heartbeat", "\"200ms\"");
        config.set("tasks.schedule_retention_count", "2");
    });
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    let backup = cluster.submit(&["--name", "backup", "--", "sh", "-c", "echo disk full; exit 3"]).await;
    cluster.reaches(&backup, &["failed"]).await;
    let copy = cluster.submit(&["--", "echo", "copied"]).await;
    cluster.reaches(&copy, &["succeeded"]).await;
    let add = ["schedule", "add", "monthly", "--cron", "0 0 1 1 *", "--", "sh", "-c", "exit 4"];
    assert_eq!(cluster.cli(&add).await.code, 0);
    let mut runs = Vec::new();
    for _ in 0..3 {
        let triggered = cluster.cli(&["schedule", "trigger", "monthly"]).await;
        runs.insert(0, triggered.stdout.trim().to_owned());
        cluster.reaches(&runs[0], &["failed"]).await;
    }
    let attempts = cluster.nodes[0].data_dir.join("runner/attempts");
    let has_output = |task: &str| {
        let digits = task.replace('-', "");
        let entries = std::fs::read_dir(&attempts).unwrap().map(|entry| entry.unwrap().file_name());
        entries.into_iter().any(|name| name.to_string_lossy().replace('-', "").starts_with(&digits))
    };
    assert!(has_output(&backup) && has_output(&copy));

    // Commands have to exceed their share before another kind can evict one.
    for _ in 0..10 {
        cluster.submit(&["--", "true"]).await;
    }
    many(&cluster, "more", 60).await;
    until("the oldest success is forgotten", SOON, async || {
        (cluster.cli(&["task", "show", &copy]).await.code == 4).then_some(())
    })
    .await;
    until("its output is removed", SOON, async || (!has_output(&copy)).then_some(())).await;
    assert_eq!(cluster.task(&backup).await["state"], "failed");
    let logs = cluster.cli(&["task", "logs", &backup]).await;
    assert!(logs.stdout.contains("disk full"), "{logs:?}");

    let shown = cluster.cli(&["schedule", "show", "monthly", "-o", "json"]).await.json();
    let listed = shown["runs"].as_array().unwrap();
    let ids: Vec<_> = listed.iter().map(|run| run["task"].as_str().unwrap()).collect();
    assert_eq!(ids, runs[..2], "{shown:#}");
    assert_eq!((&listed[0]["state"], &listed[0]["detail"]), (&"failed".into(), &"exit 4".into()));
    let text = cluster.cli(&["schedule", "show", "monthly"]).await.stdout;
    assert!(text.contains("SCHEDULED") && text.contains("exit 4") && text.contains(&runs[0][..8]), "{text}");
    assert!(text.contains(&format!("task {} (failed)", runs[0])), "{text}");
    let list = cluster.cli(&["schedule", "list"]).await.stdout;
    assert!(list.contains("failed"), "a triggered run is the last result: {list}");
}

/// Retention is bounded by the size in the coordination service, and by age.
#[tokio::test]
#[ignore = "long: slow scenario"]
async fn finished_tasks_are_bounded_in_bytes_and_in_age() {
    let rules = [("tasks.retention_bytes", "65536"), ("tasks.retention_age", "\"1s\"")];
    for (key, value) in rules {
        let mut cluster = Cluster::embedded(|config| {
            config.set_quoted("archive.url", "");
            config.set(key, value);
        });
        cluster.nodes[0].spawn();
        cluster.healthy(1).await;
        let script = format!("true {}", "x".repeat(4_000));
        let mut ids = Vec::new();
        for _ in 0..30 {
            ids.push(cluster.submit(&["--", "sh", "-c", &script]).await);
        }
        // An unfinished task is never purged.
        let open = cluster.submit(&["--delay", "1h", "--", "true"]).await;
        cluster.reaches(&ids[29], &["succeeded"]).await;
        let total = until("the oldest are forgotten", SOON, async || {
            let total = list(&cluster, &[]).await["total"].as_u64().unwrap();
            (total <= if key.ends_with("age") { 1 } else { 17 }).then_some(total)
        })
        .await;
        cluster.cli(&["task", "show", &ids[0]]).await.refused(4, &["purged", "tasks.retention_*"]);
        assert_eq!(cluster.task(&open).await["state"], "scheduled");
        if key.ends_with("bytes") {
            assert!(total >= 10, "64 KiB hold fifteen of 4 KiB: {total}");
            assert_eq!(cluster.task(&ids[29]).await["state"], "succeeded", "the newest stay");
        }
    }
}
