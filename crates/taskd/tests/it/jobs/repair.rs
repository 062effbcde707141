//! Repairing a run after its schedule or job has been corrected.

use harness::until;

use super::runs::{apply, succeeds};
use crate::support::{Cluster, SOON, lines};

/// Returns the arguments of the command that `text` offers for the current definition.
fn offered(text: &str) -> Vec<&str> {
    let command =
        text.lines().find_map(|line| line.strip_prefix("hint: to use the current definition, run taskd "));
    command.unwrap_or_else(|| panic!("no hint in: {text}")).split(' ').collect()
}

#[tokio::test]
async fn a_retry_reports_the_change_and_the_offered_command_runs_the_current_definition() {
    let cluster = Cluster::start(1).await;
    let dir = cluster.dir.path();
    let config = |script: &str, params: &str| {
        let command = format!("cwd = {dir:?}, command = ['sh', '-c', '{script}']");
        format!(
            "schedule.plain = {{ cron = '@yearly', tz = 'Asia/Tokyo', overlap = 'forbid', {command} }}\n\
             schedule.piped = {{ cron = '@yearly', job = 'etl' }}\n\
             [job.etl]\n{params}\nstep.load = {{ {command} }}"
        )
    };
    let record = "echo $TASKD_TICK $TASKD_LOCAL_TIME >>ran-$TASKD_SCHEDULE";
    apply(&cluster, &config(&format!("{record}; false"), "params.dropped = 'x'")).await;
    let mut runs = Vec::new();
    for start in [["schedule", "trigger", "plain"], ["schedule", "trigger", "piped"], ["job", "run", "etl"]] {
        let run = succeeds(&cluster, &start).await.stdout.trim().to_owned();
        cluster.cli(&["task", "wait", &run]).await;
        assert!(!succeeds(&cluster, &["task", "why", &run]).await.stdout.contains("changed"));
        runs.push(run);
    }
    apply(&cluster, &config(record, "")).await;

    let bulk = succeeds(&cluster, &["task", "retry", "--state", "failed", "--dry-run"]).await.stdout;
    assert!(bulk.contains("schedule plain has changed") && bulk.contains("job etl has changed"), "{bulk}");
    cluster
        .cli(&["schedule", "trigger", "piped", "--again", &runs[0]])
        .await
        .refused(2, &["is not a run of"]);
    for (run, schedule) in runs.iter().zip(["plain", "piped", ""]) {
        let why = succeeds(&cluster, &["task", "why", run]).await.stdout;
        let resume = format!("taskd job resume --current-definition {run}");
        assert_eq!(why.contains(&resume), schedule != "plain", "{why}");
        assert_eq!(offered(&succeeds(&cluster, &["task", "show", run]).await.stdout), offered(&why));
        assert_eq!(offered(&succeeds(&cluster, &["task", "retry", run]).await.stderr), offered(&why));
        assert_ne!(cluster.cli(&["task", "wait", run]).await.code, 0);

        let repetition = succeeds(&cluster, &offered(&why)).await.stdout.trim().to_owned();
        succeeds(&cluster, &["task", "wait", &repetition]).await;
        let times = lines(&dir.join(format!("ran-{schedule}")));
        assert_eq!(times, [&*times[0]; 3], "{schedule}");
        let why = succeeds(&cluster, &["task", "why", run]).await.stdout;
        assert!(why.contains(&format!("run {repetition} has already repeated")), "{why}");
        assert!(!why.contains("taskd "), "{why}");
        if !schedule.is_empty() {
            let shown = succeeds(&cluster, &["schedule", "show", schedule]).await.stdout;
            assert!(shown.contains(&format!("task {repetition} (succeeded)")), "{shown}");
        }
    }
    assert_eq!(succeeds(&cluster, &["failure", "list", "-o", "json"]).await.json()["total"], 0);
    let bulk = succeeds(&cluster, &["task", "retry", "--state", "failed", "--dry-run"]).await.stdout;
    assert!(bulk.contains("a retry repeats work that is done"), "{bulk}");
    let audit = succeeds(&cluster, &["audit"]).await.stdout;
    assert!(audit.contains(&format!("repeat run {}", &runs[0][..8])), "{audit}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archived_run_on_all_nodes_has_logs_and_is_repeated_for_its_date() {
    let archive = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_with(1, |config| {
        config.set_quoted("archive.url", archive.path());
        config.set_quoted("archive.flush_interval", "1s");
        config.set_quoted("tasks.retention_age", "1s");
        config.set("tasks.failed_retention_count", "0");
    })
    .await;
    let config = |end: &str| {
        let command = format!("['sh', '-c', 'echo for $TASKD_LOCAL_TIME $TASKD_TZ; {end}']");
        format!("[schedule.s]\ncron = '@yearly'\ntz = 'Asia/Tokyo'\nall_nodes = true\ncommand = {command}")
    };
    apply(&cluster, &config("false")).await;
    // Unlike a regular run, that of a backfill is not retained for its schedule.
    succeeds(&cluster, &["schedule", "backfill", "s", "--from", "2025-01-01", "--to", "2025-01-01"]).await;
    let (run, why) = until("the run is archived", SOON, async || {
        let list = ["task", "list", "--history", "--schedule", "s", "-o", "json"];
        let run = cluster.cli(&list).await.json()["tasks"][0]["id"].as_str()?.to_owned();
        let why = cluster.cli(&["task", "why", &run]).await.stdout;
        why.contains("the task is archived").then_some((run, why))
    })
    .await;
    let expected = "for 2025-01-01T00:00:00 Asia/Tokyo";
    let logs = succeeds(&cluster, &["schedule", "logs", "s"]).await.stdout;
    assert!(logs.contains(expected), "{logs}");

    apply(&cluster, &config("echo corrected")).await;
    let command = format!("taskd schedule trigger s --again {run}");
    assert!(why.contains(&command), "{why}");
    assert!(cluster.cli(&["task", "retry", &run]).await.stderr.contains(&command));
    let arguments = Vec::from_iter(command.split(' ').skip(1));
    let repetition = succeeds(&cluster, &arguments).await.stdout.trim().to_owned();
    succeeds(&cluster, &["task", "wait", &repetition]).await;
    let logs = succeeds(&cluster, &["schedule", "logs", "s"]).await.stdout;
    assert!(logs.contains(expected) && logs.contains("corrected"), "{logs}");
    assert!(succeeds(&cluster, &["task", "show", &repetition]).await.stdout.contains("(repetition)"));

    // A later repetition of an old run does not hide the output of a regular one.
    let regular = succeeds(&cluster, &["schedule", "trigger", "s"]).await.stdout.trim().to_owned();
    succeeds(&cluster, &["task", "wait", &regular]).await;
    let repetition = succeeds(&cluster, &arguments).await.stdout.trim().to_owned();
    succeeds(&cluster, &["task", "wait", &repetition]).await;
    assert!(succeeds(&cluster, &["schedule", "logs", "s"]).await.stderr.contains(&regular[..8]));
}

#[tokio::test]
async fn the_retry_of_a_repaired_run_warns_although_the_definition_is_unchanged() {
    let cluster = Cluster::start(1).await;
    let dir = cluster.dir.path();
    apply(
        &cluster,
        &format!("schedule.s = {{ cron = '@yearly', cwd = {dir:?}, command = ['rm', 'input'] }}"),
    )
    .await;
    let run = succeeds(&cluster, &["schedule", "trigger", "s"]).await.stdout.trim().to_owned();
    cluster.reaches(&run, &["failed"]).await;
    std::fs::write(dir.join("input"), "").unwrap();
    let repetition = succeeds(&cluster, &["schedule", "trigger", "s", "--again", &run]).await.stdout;
    cluster.reaches(repetition.trim(), &["succeeded"]).await;
    let warning = succeeds(&cluster, &["task", "retry", &run]).await.stderr;
    assert!(
        warning.contains(&format!("warning: run {} has already repeated", repetition.trim())),
        "{warning}"
    );
}
