//! Schedules on real nodes: every tick is one task, also while the leader is killed.

use std::collections::BTreeMap;

use crate::support::{Cluster, SOON, lines};
use harness::until;
use serde_json::Value;

/// Returns the tasks of a schedule's ticks, by tick time in seconds.
async fn ticks(cluster: &Cluster) -> BTreeMap<u64, Value> {
    let page = cluster.cli(&["task", "list", "--limit", "10000", "-o", "json"]).await;
    let page = page.json();
    let mut ticks = BTreeMap::new();
    for task in page["tasks"].as_array().unwrap() {
        let origin = &task["spec"]["origin"];
        if origin["triggered"] == false {
            let twice = ticks.insert(origin["tick_ms"].as_u64().unwrap() / 1_000, task.clone());
            assert!(twice.is_none(), "one tick, two tasks: {twice:#?} and {task:#}");
        }
    }
    ticks
}

async fn schedule(cluster: &Cluster, args: &[&str]) -> Value {
    let ran = cluster.cli(&[&["schedule"], args, &["-o", "json"]].concat()).await;
    assert_eq!(ran.code, 0, "{args:?}: {ran:?}");
    ran.json()
}

#[tokio::test]
async fn every_second_is_one_task_although_the_leader_is_killed() {
    let mut cluster = Cluster::start(3).await;
    let (leader, _) = cluster.leader(&cluster.nodes[0]).await;
    // Tasks on the leader would be lost with it, and would wait for its fence.
    let elsewhere = cluster.nodes.iter().map(|node| node.id.clone()).find(|id| *id != leader).unwrap();
    let record = cluster.dir.path().join("record");
    let script = format!("echo tick >> {}", record.display());
    let label = format!("node={elsewhere}");
    let add = ["schedule", "add", "beat", "--cron", "* * * * * *", "--misfire", "all", "--label", &label];
    let command = ["-o", "json", "--", "sh", "-c", &script];
    let added = cluster.cli(&[&add[..], &command].concat()).await;
    assert_eq!(added.code, 0, "{added:?}");
    let first = added.json()["schedule"]["created_ms"].as_u64().unwrap() / 1_000 + 1;
    until("some ticks have come", SOON, async || (ticks(&cluster).await.len() >= 4).then_some(())).await;

    cluster.node_mut(&leader).kill();
    let witness = cluster.node(&elsewhere);
    until("another one leads", SOON, async || {
        let status = witness.status().await?;
        (status["leader"]["node"] != *leader && status["leader"]["serving"] == true).then_some(())
    })
    .await;
    let before = schedule(&cluster, &["show", "beat"]).await["last"]["at_ms"].as_u64().unwrap();
    until("more ticks have come", SOON, async || {
        let last = schedule(&cluster, &["show", "beat"]).await["last"]["at_ms"].as_u64()?;
        (last >= before + 4_000).then_some(())
    })
    .await;
    let paused = schedule(&cluster, &["pause", "beat"]).await["schedule"].clone();
    let last = paused["last"]["at_ms"].as_u64().unwrap() / 1_000;

    let tasks = ticks(&cluster).await;
    assert!(tasks.keys().copied().eq(first..=last), "{first} to {last}: {:?}", tasks.keys());
    let counts = &paused["counts"];
    assert_eq!((&counts["tasks"], &counts["missed"]), (&(last - first + 1).into(), &0.into()), "{counts}");
    for task in tasks.values() {
        let ended = cluster.reaches(task["id"].as_str().unwrap(), &["succeeded"]).await;
        assert_eq!(ended["attempt_count"], 1, "{ended:#}");
    }
    assert_eq!(lines(&record).len(), tasks.len(), "each ran once");
}

#[tokio::test]
async fn a_schedule_from_its_beginning_to_its_end() {
    let mut cluster = Cluster::embedded(|_| {});
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    let empty = cluster.cli(&["schedule", "list"]).await;
    assert!(empty.stdout.contains("taskd schedule add --help"), "{empty:?}");

    let nightly = ["schedule", "add", "nightly", "--cron", "30 3 * * *", "--tz", "Europe/Vilnius"];
    let with = |more: &[&'static str]| [&nightly[..], more].concat();
    let added = cluster.cli(&with(&["--", "echo", "done"])).await;
    assert!(added.code == 0 && added.stdout.contains("schedule nightly added; next run: "), "{added:?}");
    // Adding the same definition again succeeds; a different one requires `--replace`.
    let same = cluster.cli(&with(&["--", "echo", "done"])).await;
    assert!(same.code == 0 && same.stdout.contains("already exists with the same settings"), "{same:?}");
    let other = cluster.cli(&with(&["--overlap", "forbid", "--", "echo", "done"])).await;
    other.refused(1, &["schedule nightly already exists with a different definition", "--replace"]);
    let options =
        ["--overlap", "forbid", "--replace", "--retries", "3", "--lock", "tape", "--require", "disk!=ssd"];
    let other = cluster.cli(&with(&[&options[..], &["--", "echo", "done"]].concat())).await;
    assert_eq!(other.code, 0, "{other:?}");
    let mut wrong = with(&["--", "true"]);
    wrong[4] = "30 25 * * *";
    cluster.cli(&wrong).await.refused(2, &["invalid cron expression", "for example"]);
    (wrong[4], wrong[6]) = ("30 3 * * *", "Mars");
    cluster.cli(&wrong).await.refused(2, &["unknown time zone \"Mars\""]);
    cluster.cli(&["schedule", "show", "weekly"]).await.refused(4, &["schedule weekly not found"]);

    let shown = cluster.cli(&["schedule", "show", "nightly"]).await.stdout;
    for expected in ["30 3 * * * in Europe/Vilnius", "echo done", "once (grace period 1 min)", "forbid"]
        .into_iter()
        .chain(["tzdata version ", "3, with a backoff of 1.0 s", "tape", "disk!=ssd"])
    {
        assert!(shown.contains(expected), "{expected:?} in {shown}");
    }
    // On the day when daylight saving time skips 03:30, the tick is on the full hour.
    assert_eq!(shown.matches("0:00.000Z (in ").count(), 5, "the next ticks: {shown}");

    assert_eq!(schedule(&cluster, &["pause", "nightly"]).await["changed"], true);
    let listed = cluster.cli(&["schedule", "list"]).await.stdout;
    assert!(listed.contains("nightly") && listed.contains("paused"), "{listed}");
    let triggered = schedule(&cluster, &["trigger", "nightly"]).await;
    let id = triggered["task"].as_str().unwrap();
    let task = cluster.reaches(id, &["succeeded"]).await;
    assert_eq!(task["spec"]["origin"]["schedule"], "nightly");
    assert!(task["spec"]["name"].as_str().unwrap().starts_with("nightly@20"), "{task:#}");
    let why = cluster.cli(&["task", "why", id]).await.stdout;
    assert!(why.contains("schedule nightly was triggered at 20"), "{why}");
    let shown = cluster.cli(&["task", "show", id]).await.stdout;
    assert!(shown.contains("nightly, triggered at 20"), "{shown}");

    let resumed = schedule(&cluster, &["resume", "nightly"]).await;
    assert_eq!((&resumed["changed"], &resumed["schedule"]["counts"]["tasks"]), (&true.into(), &0.into()));
    assert_eq!(cluster.cli(&["schedule", "remove", "nightly"]).await.code, 0);
    assert_eq!(schedule(&cluster, &["list"]).await["schedules"].as_array().map(Vec::len), Some(0));
}

/// Each expression ticks on the last Sunday of a month, when Vilnius changes its clocks, or restricts both day fields.
#[tokio::test]
async fn a_crontab_means_what_it_means_to_cron() {
    const HOUR_MS: u64 = 3_600_000;
    const DAY_MS: u64 = 24 * HOUR_MS;
    let mut cluster = Cluster::embedded(|_| {});
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    let next = async |cron: &str| {
        let add = ["add", "x", "--replace", "--cron", cron, "--tz", "Europe/Vilnius", "--kind", "noop"];
        schedule(&cluster, &add).await;
        let shown = schedule(&cluster, &["show", "x"]).await;
        assert!(shown["zone_data"].as_str().is_some_and(|version| version.starts_with("20")), "{shown:#}");
        shown["next_ms"].as_array().unwrap().iter().map(|tick| tick.as_u64().unwrap()).collect::<Vec<_>>()
    };
    // The hour from 03:00 is skipped, so both ticks run at 04:00, which is 01:00 UTC.
    let skipped = next("0,30 3 * 3 0L").await;
    assert_eq!((skipped[0] % DAY_MS, skipped[1] - skipped[0]), (HOUR_MS, 1), "{skipped:?}");
    assert!(skipped[2] > skipped[1] + 300 * DAY_MS, "{skipped:?}");
    // The hour is repeated. Both ticks run in its first occurrence, which begins at midnight UTC.
    let mut repeated = next("15,45 3 * 10 0L").await;
    // The test may run between the two ticks.
    repeated.drain(..usize::from(repeated[0] % DAY_MS == 3 * HOUR_MS / 4));
    assert_eq!((repeated[0] % DAY_MS, repeated[1] - repeated[0]), (HOUR_MS / 4, HOUR_MS / 2), "{repeated:?}");
    assert!(repeated[2] > repeated[1] + 300 * DAY_MS, "{repeated:?}");
    // First Sundays; 1970 began with a Thursday.
    let first = next("0 12 1-7 * */7").await;
    assert!(first.iter().all(|tick| (tick / DAY_MS + 4).is_multiple_of(7)), "{first:?}");
    assert!(first.windows(2).all(|two| two[1] >= two[0] + 27 * DAY_MS), "{first:?}");
}

#[tokio::test]
#[ignore = "long: slow scenario"]
async fn every_node_reports_a_schedule_that_no_node_can_run() {
    let cluster = Cluster::start(2).await;
    let add = ["schedule", "add", "backup", "--cron", "* * * * * *", "--require", "node=old", "--", "true"];
    assert_eq!(cluster.cli(&add).await.code, 0);
    let names_cause = |text: &Value| text.as_str().is_some_and(|text| text.contains("matches node=old"));
    for node in &cluster.nodes {
        // The cause has to last for 15 s.
        let status =
            until("the status names the cause", SOON + std::time::Duration::from_secs(15), async || {
                node.status().await.filter(|status| names_cause(&status["findings"][0]["problem"]))
            })
            .await;
        assert_eq!(
            (&status["health"], &status["remedy"]),
            (&"degraded".into(), &status["findings"][0]["remedy"])
        );
    }
    for command in [&["schedule", "list"][..], &["schedule", "show", "backup"]] {
        let text = cluster.cli(command).await.stdout;
        assert!(text.contains("matches node=old") && text.contains("; hint: "), "{text}");
    }
    schedule(&cluster, &["pause", "backup"]).await;
    cluster.healthy(2).await;
}
