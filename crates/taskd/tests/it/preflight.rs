//! Mistakes in schedules and jobs show before their runs: warnings, upcoming runs, waits for slots, and logs.

use harness::until;

use crate::support::{Cluster, SOON, root_or_skip};

async fn single_slot() -> Cluster {
    let mut cluster = Cluster::embedded(|config| config.set("node.slots", "1"));
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    cluster
}

/// Writes a cluster configuration, and returns its path.
fn file(cluster: &Cluster, text: &str) -> String {
    let path = cluster.dir.path().join("cluster.toml");
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}

async fn trigger(cluster: &Cluster, name: &str) -> String {
    let triggered = cluster.cli(&["schedule", "trigger", name, "-o", "json"]).await;
    triggered.json()["task"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn diff_and_apply_warn_about_commands_that_cannot_work() {
    let cluster = single_slot().await;
    // A finished task shows that the leader knows what the node offers.
    cluster.reaches(&cluster.submit(&["--", "true"]).await, &["succeeded"]).await;
    let path = file(
        &cluster,
        r#"
        [job.j]
        params.host = { choices = ["n1", "n2"], default = "n2" }
        step.chosen = { command = ["true"], labels = { node = "{host}" } }
        step.label = { command = ["true"], require = ["disk=ssd"] }
        step.large = { command = ["true"], slots = 2 }
        step.secret = { command = ["true"], secret = { KEY = "missing" } }
        [schedule]
        job = { cron = "@yearly", job = "j" }
        path = { cron = "@yearly", command = ["true"], env = { PATH = "/opt:$PATH" } }
        user = { cron = "@yearly", command = ["true"], user = "no-such-user" }
        worker = { cron = "@yearly", kind = "report", worker = true }
        "#,
    );
    let expected = [
        ("job.j.step.label: cannot run", "disk=ssd"),
        ("job.j.step.large: cannot run", "2 slots"),
        ("job.j.step.secret: cannot run", "missing"),
        ("schedule.user: cannot run", "no-such-user"),
        ("schedule.path.env: ", "$PATH"),
    ];
    for (command, code) in [("diff", 1), ("apply", 0), ("diff", 0)] {
        let ran = cluster.cli(&["config", command, &path]).await;
        let warnings: Vec<_> = ran.stderr.lines().filter(|line| line.contains("warning:")).collect();
        assert_eq!((ran.code, warnings.len()), (code, expected.len()), "{ran:#?}");
        for (key, cause) in expected {
            assert!(
                warnings.iter().any(|line| line.contains(key) && line.contains(cause)),
                "{key}: {ran:#?}"
            );
        }
    }
}

#[tokio::test]
async fn a_user_on_another_node_does_not_help_a_pinned_command() {
    if !root_or_skip() {
        return;
    }
    let cluster = Cluster::start_with(2, |config| {
        if config.id == "n1" {
            config.set("exec.users", "['nobody']");
        }
    })
    .await;
    let path = file(
        &cluster,
        r#"
        [schedule]
        one = { cron = "@yearly", command = ["true"], user = "nobody", require = ["node=n1"] }
        two = { cron = "@yearly", command = ["true"], user = "nobody", require = ["node=n2"] }
        "#,
    );
    let warnings = until("both nodes have reported their users", SOON, async || {
        Some(cluster.cli(&["config", "diff", &path]).await.stderr).filter(|text| text.contains("warning:"))
    })
    .await;
    assert!(warnings.contains("node n2 matches, but cannot run commands as user"), "{warnings}");
    assert!(!warnings.contains("schedule.one"), "{warnings}");
}

#[tokio::test]
async fn a_schedule_reports_a_wait_for_a_slot_and_prints_its_latest_output() {
    let cluster = single_slot().await;
    let path = file(
        &cluster,
        r#"
        [job.j]
        step.s = { command = ["echo", "from the step"] }
        [schedule]
        everywhere = { cron = "@yearly", command = ["echo", "from each node"], all_nodes = true }
        locked = { cron = "@yearly", command = ["true"], lock = ["tape"] }
        piped = { cron = "@yearly", job = "j" }
        plain = { cron = "@yearly", command = ["printenv", "TASKD_TASK_ID"] }
        "#,
    );
    assert_eq!(cluster.cli(&["config", "apply", &path]).await.code, 0);
    cluster.cli(&["schedule", "logs", "plain"]).await.refused(4, &["no run", "schedule trigger plain"]);
    cluster.cli(&["schedule", "logs", "plane"]).await.refused(4, &["schedule plane not found"]);
    let first = trigger(&cluster, "plain").await;
    cluster.reaches(&first, &["succeeded"]).await;

    let blocker = cluster.submit(&["--lock", "tape", "--", "sleep", "600"]).await;
    cluster.reaches(&blocker, &["running"]).await;
    let mut runs = Vec::new();
    for name in ["plain", "piped", "everywhere", "locked"] {
        runs.push(trigger(&cluster, name).await);
    }
    let list = until("three runs wait for the slot", SOON, async || {
        let list = cluster.cli(&["schedule", "list"]).await.stdout;
        (list.matches("waiting for a free slot").count() >= 3).then_some(list)
    })
    .await;
    assert!(list.contains(&format!("plain: task {}", runs[0])) && !list.contains("locked: "), "{list}");
    for args in [["schedule", "show", "piped"], ["task", "why", &runs[0]]] {
        let shown = cluster.cli(&args).await;
        assert!(shown.stdout.contains("node.slots"), "{shown:?}");
    }
    let logs = cluster.cli(&["schedule", "logs", "plain"]).await;
    assert!(logs.stdout.trim() == first && logs.stderr.contains("has not started (queued)"), "{logs:?}");

    cluster.cli(&["task", "cancel", &blocker]).await;
    for (name, expected) in
        [("plain", &*runs[0]), ("piped", "from the step"), ("everywhere", "from each node")]
    {
        let logs = cluster.cli(&["schedule", "logs", "--follow", name]).await;
        assert!(logs.code == 0 && logs.stdout.contains(expected), "{logs:?}");
    }
    let list = cluster.cli(&["schedule", "list"]).await.stdout;
    assert!(!list.contains("free slot"), "{list}");
}

#[tokio::test]
async fn upcoming_runs_are_listed_in_both_time_zones() {
    let cluster = single_slot().await;
    let path = file(
        &cluster,
        r#"
        [schedule]
        boot = { cron = "@reboot", command = ["true"] }
        poll = { cron = "*/10 * * * *", command = ["true"] }
        resting = { cron = "@daily", command = ["true"], paused = true }
        tokyo = { cron = "30 3 * * *", tz = "Asia/Tokyo", command = ["true"] }
        "#,
    );
    assert_eq!(cluster.cli(&["config", "apply", &path]).await.code, 0);
    let text = cluster.cli(&["schedule", "upcoming", "--tz", "Asia/Kolkata"]).await.stdout;
    let rows = |name: &str| text.lines().filter(|line| line.contains(name)).collect::<Vec<_>>();
    let is_tokyo = |row: &str| row.contains("00:00:00 +05:30") && row.contains("03:30:00 +09:00");
    assert!(matches!(rows("tokyo")[..], [row] if is_tokyo(row)), "{text}");
    assert!(matches!(rows("poll")[..], [row] if row.ends_with("repeats: */10 * * * *")), "{text}");
    assert_eq!((rows("boot").len(), rows("resting")), (0, vec!["paused: resting"]), "{text}");

    let week = cluster.cli(&["schedule", "upcoming", "--within", "7d", "-o", "json"]).await.json();
    assert_eq!(week["runs"].as_array().unwrap().len(), 8, "{week:#}");
    cluster.cli(&["schedule", "upcoming", "--within", "32d"]).await.refused(2, &["at most 31d"]);
    cluster.cli(&["schedule", "upcoming", "--tz", "Mars"]).await.refused(2, &["unknown time zone"]);
}
