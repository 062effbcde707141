//! Commands that poll for a condition.

use harness::until;

use super::runs::{apply, states, succeeds};
use crate::support::{Cluster, SOON};

const JOB: &str = "[job.import]
params.file = {}
step.arrive = { command = ['test', '-e', '{file}'], poll_timeout = '1d', poll_interval = '1h' }
step.load = { command = ['true'], after = ['arrive'] }
";

/// Waits until a task has finished `checks` checks and waits for the next one.
async fn has_checked(cluster: &Cluster, id: &str, checks: u32) {
    until("the check has finished", SOON, async || {
        let task = cluster.task(id).await;
        (task["state"] == "scheduled" && task["attempt_count"] == checks).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_step_waits_for_a_file_without_a_slot_and_with_bounded_output() {
    let cluster = Cluster::start_with(1, |config| config.set("node.slots", "1")).await;
    apply(&cluster, JOB).await;
    let file = cluster.dir.path().join("orders.csv");
    let param = format!("file={}", file.display());
    let started = succeeds(&cluster, &["job", "run", "import", "--param", &param, "-o", "json"]).await.json();
    let run = started["id"].as_str().unwrap();
    let step = until("the step exists", SOON, async || {
        let view = cluster.cli(&["job", "status", run, "-o", "json"]).await.json();
        view["steps"][0]["tasks"][0]["id"].as_str().map(str::to_owned)
    })
    .await;
    has_checked(&cluster, &step, 1).await;
    succeeds(&cluster, &["task", "submit", "--wait", "--", "true"]).await;
    for (command, expected) in [
        (["task", "why", run], "the condition is not met yet (exit 1)"),
        (["task", "show", &step], "condition not met yet"),
        (["job", "status", run], "; last check: exit 1"),
        (["job", "show", "import"], "polls every 1 h"),
    ] {
        let text = cluster.cli(&command).await.stdout;
        assert!(text.contains(expected), "{command:?}: {text}");
    }

    let attempts = cluster.nodes[0].data_dir.join("runner/attempts");
    let stored = || {
        let entries = std::fs::read_dir(&attempts).unwrap().flatten();
        entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(&step)).count()
    };
    for checks in 2..=10 {
        succeeds(&cluster, &["task", "run-now", &step]).await;
        has_checked(&cluster, &step, checks).await;
    }
    until("the oldest checks are deleted", SOON, async || (stored() == 8).then_some(())).await;

    std::fs::write(&file, "").unwrap();
    succeeds(&cluster, &["task", "run-now", &step]).await;
    cluster.reaches(run, &["succeeded"]).await;
    assert_eq!(states(&cluster, run).await, ["succeeded", "succeeded"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn polling_ends_at_the_timeout_or_with_an_error_and_a_retry_starts_over() {
    let cluster = Cluster::start(1).await;
    let typo = cluster.submit(&["--poll-timeout=1d", "--", "sh", "-c", "no-such-command"]).await;
    assert_eq!(cluster.reaches(&typo, &["failed"]).await["attempt_count"], 1);

    let id = cluster.submit(&["--poll-timeout=100ms", "--", "sh", "-c", "echo no response; exit 2"]).await;
    let checks = cluster.reaches(&id, &["timed_out"]).await["attempt_count"].as_u64().unwrap();
    for command in ["wait", "why", "show"] {
        let text = cluster.cli(&["task", command, &id]).await.stdout;
        let line = text.lines().next().unwrap();
        assert!(line.contains("the condition was not met within the poll timeout"), "{text}");
        assert!(line.contains("last check: exit 2; output: no response"), "{text}");
    }
    succeeds(&cluster, &["task", "retry", &id]).await;
    let retried = cluster.reaches(&id, &["timed_out"]).await;
    assert!(retried["attempt_count"].as_u64().unwrap() >= checks + 2, "{retried:#}");
}

#[tokio::test]
async fn a_schedule_reports_that_its_run_or_a_step_polls() {
    let cluster = Cluster::start(1).await;
    let poll = "command = ['false'], poll_timeout = '1d', poll_interval = '1h'";
    let config = format!(
        "schedule.plain = {{ cron = '@yearly', {poll} }}\n\
         schedule.piped = {{ cron = '@yearly', job = 'import' }}\n\
         job.import.step.arrive = {{ {poll} }}"
    );
    apply(&cluster, &config).await;
    for (name, subject) in [("plain", "task"), ("piped", "a step of run")] {
        let run = succeeds(&cluster, &["schedule", "trigger", name]).await.stdout;
        let note = format!("{name}: {subject} {} is polling for a condition until 2", run.trim());
        until("the list has the note", SOON, async || {
            cluster.cli(&["schedule", "list"]).await.stdout.contains(&note).then_some(())
        })
        .await;
    }
}
