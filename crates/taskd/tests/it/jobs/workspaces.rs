//! Workspaces across restarts of the daemon.

use std::fs;
use std::path::PathBuf;

use harness::until;

use super::runs::{apply, succeeds};
use crate::support::{Cluster, SOON, lines};

const JOB: &str = r#"
    [job.build]
    workspace = true
    params.dir = { pattern = "/.+" }
    step.fetch.command = ["sh", "-ec", 'test ! -e source; echo a >source; echo "$TASKD_WORKSPACE" >>"$TASKD_PARAM_DIR/paths"']
    step.compile = { command = ["sh", "-ec", 'cat source; test -e "$TASKD_PARAM_DIR/fixed" || exit 3'], after = ["fetch"] }
"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_workspace_outlasts_the_daemon_and_a_run_never_continues_without_it() {
    let mut cluster = Cluster::start(1).await;
    apply(&cluster, JOB).await;
    let dir = cluster.dir.path().to_owned();
    let path = |index: usize| PathBuf::from(&lines(&dir.join("paths"))[index]);
    let ran =
        cluster.cli(&["job", "run", "build", "--param", &format!("dir={}", dir.display()), "--wait"]).await;
    let id = ran.stdout.trim();
    ran.refused(3, &["step compile failed on n1"]);

    cluster.node_mut("n1").stop().await;
    // The workspace of a run that was purged while the node was absent.
    let orphan = path(0).with_file_name(format!("{}.{:016x}", proto::TaskId::from_u128(1), 1));
    fs::create_dir_all(orphan.join("below")).unwrap();
    cluster.node_mut("n1").spawn();
    cluster.healthy(1).await;
    until("the orphan is removed", SOON, async || (!orphan.exists()).then_some(())).await;
    succeeds(&cluster, &["task", "retry", id]).await;
    cluster.cli(&["job", "status", id, "--wait"]).await.refused(3, &["step compile failed"]);

    fs::remove_file(path(0).join("source")).and_then(|()| fs::remove_dir(path(0))).unwrap();
    fs::write(dir.join("fixed"), "").unwrap();
    succeeds(&cluster, &["task", "retry", id]).await;
    let status = cluster.cli(&["job", "status", id, "--wait"]).await;
    assert!(status.code != 0 && status.stderr.contains("workspace no longer exists on n1"), "{status:?}");
    succeeds(&cluster, &["job", "resume", id, "--start-over"]).await;
    succeeds(&cluster, &["job", "status", id, "--wait"]).await;
    until("the workspace is removed", SOON, async || (!path(1).exists()).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_fails_in_a_workspace_that_was_restored_or_is_too_large() {
    let cluster = Cluster::start(1).await;
    let jobs = r#"
        [job.restored]
        workspace = true
        params.dir = { pattern = "/.+" }
        step.save.command = ["sh", "-ec", 'cp -a "$TASKD_WORKSPACE" "$TASKD_WORKSPACE.exits" "$TASKD_PARAM_DIR"; echo "$TASKD_WORKSPACE" >"$TASKD_PARAM_DIR/../path"']
        step.check = { command = ["false"], after = ["save"] }
        [job.large]
        workspace = "1MiB"
        step.fill.command = ["sh", "-c", "head -c 2000000 /dev/urandom >data"]
    "#;
    apply(&cluster, jobs).await;
    let backup = cluster.dir.path().join("backup");
    fs::create_dir(&backup).unwrap();
    let param = format!("dir={}", backup.display());
    let ran = cluster.cli(&["job", "run", "restored", "--param", &param, "--wait"]).await;
    ran.refused(1, &["step check failed", "taskd task retry"]);
    let path = PathBuf::from(&lines(&cluster.dir.path().join("path"))[0]);
    let mut restore = std::process::Command::new("cp");
    assert!(restore.arg("-a").arg(backup.join(".")).arg(path.parent().unwrap()).status().unwrap().success());
    succeeds(&cluster, &["task", "retry", ran.stdout.trim()]).await;
    let restored = cluster.cli(&["job", "status", ran.stdout.trim(), "--wait"]).await;
    let large = cluster.cli(&["job", "run", "large", "--wait"]).await;
    for (ran, advice) in
        [(restored, "backup; use taskd job resume --start-over"), (large, "--current-definition")]
    {
        assert!(
            ran.code != 0 && ran.stderr.contains(advice) && !ran.stderr.contains("task retry"),
            "{ran:?}"
        );
    }
}
