//! The context of scheduled tasks and hooks, the stop grace, and waiting for a batch.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use harness::until;

use super::row;
use crate::support::{Cluster, SOON, lines};

async fn first_line(path: &Path) -> String {
    let what = format!("{} is written", path.display());
    until(&what, SOON, async || lines(path).into_iter().next()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_get_their_tick_their_failure_and_their_stop_grace() {
    let secrets = tempfile::tempdir().unwrap();
    fs::write(secrets.path().join("hook"), "token\n").unwrap();
    fs::set_permissions(secrets.path().join("hook"), fs::Permissions::from_mode(0o600)).unwrap();
    let cluster = Cluster::start_with(1, |config| config.set_quoted("exec.secrets", secrets.path())).await;
    let dir = cluster.dir.path();
    let env = format!("DIR={}", dir.display());

    // The default grace period is 2 s. The other checks run during the cleanup.
    let script = r#"trap 'sleep 2.5; echo cleaned; exit' TERM; echo yes >"$DIR/started"; sleep 600 & wait"#;
    let slow = cluster.submit(&["--stop-grace", "20s", "--env", &env, "--", "sh", "-c", script]).await;
    first_line(&dir.join("started")).await;
    assert_eq!(cluster.cli(&["task", "cancel", &slow]).await.code, 0);

    let hook = r#"echo "$TOKEN, $FAILED_TASK_OUTPUT, $(cat)" >"$DIR/hook""#;
    let failing = [
        "--env",
        &env,
        "--secret",
        "TOKEN=hook",
        "--on-failure",
        hook,
        "--",
        "sh",
        "-c",
        "printf full; false",
    ];
    cluster.submit(&failing).await;
    assert_eq!(first_line(&dir.join("hook")).await, "token, full, full");

    let script = r#"echo "$TASKD_SCHEDULE $TASKD_TICK_EPOCH $(date -d "$TASKD_TICK" +%s) $TASKD_TASK_ID" >>"$DIR/ticks""#;
    let add = ["schedule", "add", "report", "--cron", "* * * * * *", "--env", &env, "--", "sh", "-c", script];
    assert_eq!(cluster.cli(&add).await.code, 0);
    let seen = first_line(&dir.join("ticks")).await;
    let (variables, id) = seen.rsplit_once(' ').unwrap();
    let tick = cluster.task(id).await["spec"]["origin"]["tick_ms"].as_u64().unwrap() / 1_000;
    assert_eq!(variables, format!("report {tick} {tick}"));

    assert_eq!(cluster.cli(&["task", "logs", "-f", &slow]).await.stdout.lines().last(), Some("cleaned"));
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_for_a_batch_reports_failures_by_name() {
    let cluster = Cluster::start(1).await;
    let path = cluster.dir.path().join("batch.jsonl");
    let submit = async |program: &str, format: &str| {
        let tasks = format!(
            r#"{{"ref": "copy", "command": ["{program}"]}}
               {{"ref": "load", "command": ["true"], "after": ["copy"]}}
               {{"ref": "undo", "command": ["true"], "after": {{"copy": "failure"}}}}"#
        );
        fs::write(&path, tasks).unwrap();
        cluster.cli(&["task", "submit", "--batch", path.to_str().unwrap(), "--wait", "-o", format]).await
    };

    let ran = submit("true", "json").await;
    ran.refused(0, &["2 of 3 tasks succeeded, 1 skipped"]);
    assert_eq!(
        [0, 1, 2].map(|at| ran.json()["tasks"][at]["state"].clone()),
        ["succeeded", "succeeded", "cancelled"]
    );

    let ran = submit("false", "table").await;
    ran.refused(1, &["1 of 3 tasks succeeded, 1 failed, 1 skipped"]);
    let id = ran.stdout.lines().next().unwrap();
    assert_eq!(row(&ran.stderr, "copy")[1..4], ["1", &id[..12], "failed"]);
    let listed = cluster.cli(&["task", "list"]).await.stdout;
    assert!(matches!(row(&listed, id)[4..], ["copy", duration, ..] if duration.ends_with('s')), "{listed}");
}
