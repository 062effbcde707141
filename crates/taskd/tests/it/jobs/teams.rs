//! A configuration that several teams share: a directory of files, and a grant for the runs of a job.

use std::fs;
use std::os::unix::fs::symlink;

use harness::until;
use serde_json::{Value, json};

use super::access::Caller;
use super::runs::{apply, succeeds};
use crate::http::workers::token;
use crate::support::{Cluster, SOON, free_addresses, run};

#[tokio::test]
async fn a_directory_is_checked_and_applied_as_one_configuration() {
    let dir = tempfile::tempdir().unwrap();
    let (root, path) = (dir.path(), dir.path().to_str().unwrap());
    for ignored in [".a.toml", "a.toml~", "#a.toml#", "a.toml.bak", "README.md"] {
        fs::write(root.join(ignored), "not TOML").unwrap();
    }
    let cluster = Cluster::start(1).await;
    cluster.cli(&["config", "apply", path, "--remove"]).await.refused(2, &["no .toml files"]);

    // The layout of a Kubernetes ConfigMap.
    fs::create_dir_all(root.join("..2026/db")).unwrap();
    fs::write(
        root.join("..2026/nightly.toml"),
        "\u{feff}[schedule.nightly]\r\ncron = '@yearly'\r\njob = 'dump'",
    )
    .unwrap();
    fs::write(root.join("..2026/db/jobs.toml"), "job.dump.step.all.command = ['docker', 'run', 'dump']")
        .unwrap();
    for (target, link) in [("..2026", "..data"), ("..data/nightly.toml", "nightly.toml"), ("..data/db", "db")]
    {
        symlink(target, root.join(link)).unwrap();
    }
    let checked = run(&["config", "check", path]).await;
    assert!(checked.stdout.contains("1 job, 1 schedule"), "{checked:?}");
    assert!(
        checked.stderr.contains("db/jobs.toml, line 1: job.dump.step.all.command: docker run"),
        "{checked:?}"
    );
    succeeds(&cluster, &["config", "apply", path]).await;
    assert!(succeeds(&cluster, &["config", "diff", path]).await.stdout.contains("no changes"));

    fs::write(root.join("web.toml"), "\n[job.dump]\nstep.all.kind = 'noop'").unwrap();
    let duplicate = "web.toml, line 2: job.dump is already defined in db/jobs.toml, line 1";
    cluster.cli(&["config", "apply", path]).await.refused(2, &[duplicate]);
    fs::remove_file(root.join("web.toml")).unwrap();
    fs::rename(root.join("..2026/db"), root.join("..2026/moved")).unwrap();
    cluster.cli(&["config", "apply", path, "--remove"]).await.refused(2, &["cannot read", "db"]);
}

#[tokio::test]
async fn a_view_grant_covers_the_scheduled_runs_of_a_job_and_their_logs_also_in_the_archive() {
    let dir = tempfile::tempdir().unwrap();
    let (view, both, only_run, reader) = tokio::join!(
        token(&["view", "--view", "back*"]),
        token(&["both", "--view", "backup", "--run", "backup"]),
        token(&["run", "--run", "backup"]),
        token(&["reader", "--run", "backup"])
    );
    let ops = token(&["ops"]).await;
    let tokens = [&view, &both, &only_run, &reader, &ops];
    let entries: String = tokens.map(|(_, entry)| entry.as_str()).concat();
    let access = dir.path().join("access.toml");
    fs::write(&access, format!("operator = ['user:*', 'token:ops']\nreader = 'token:reader'\n{entries}"))
        .unwrap();
    let address = free_addresses(1).remove(0);
    let cluster = Cluster::start_with(1, |config| {
        config.set_quoted("http.listen", &address);
        config.set_quoted("access.file", &access);
        crate::archive::fallback::archive_and_purge(config, &dir.path().join("archive"));
        config.set_quoted("tasks.retention_age", "1s");
    })
    .await;
    let config = "[job.backup]\nparams.volume = 'v'\n\
        step.copy = { command = ['sh', '-c', 'echo $1 $TASKD_TICK', 'c0nfig', '{volume}'], env.KEY = 'hidden' }\n\
        [job.wipe]\nstep.all.kind = 'noop'\n[schedule.yearly]\ncron = '@yearly'\njob = 'backup'\nparam.volume = 's3cret'\n\
        on_failure = 'echo h00k'\nlock = ['db']\nrun_timeout = '1h'";
    apply(&cluster, config).await;
    let [view, both, only_run, reader, ops] = tokens.map(|(token, _)| Caller { address: &address, token });
    let range = json!({ "from": "2020-01-01", "to": "2020-01-01" });
    both.post("/v1/schedules/yearly/backfill", range.clone(), 403).await;
    ops.post("/v1/schedules/yearly/backfill", range, 200).await;
    let other = ops.start("wipe", json!({})).await;
    let run = until("the run is archived", SOON, async || {
        let run = view.get("/v1/tasks?job=backup&history=true").await["tasks"][0].clone();
        (run["archived"] == true).then_some(run)
    })
    .await;
    assert_eq!(run["params"]["volume"], "s3cret");
    assert!(!run.to_string().contains("h00k"), "{run}");
    let (run, none) = (run["id"].as_str().unwrap(), Value::Null);
    let output = async |caller: Caller<'_>, run: &str| {
        let step = caller.get(&format!("/v1/runs/{run}")).await["steps"][0]["tasks"][0]["id"].take();
        let path = format!("/v1/tasks/{}", step.as_str().unwrap());
        let shown = caller.get(&path).await.to_string();
        assert!(!shown.contains("c0nfig") && !shown.contains("hidden"), "{shown}");
        caller.text(&format!("GET {path}/output?follow=1"), &none, 200).await
    };
    assert_eq!(output(view, run).await, "s3cret 2020-01-01T00:00:00Z\n");

    // Each caller with whether it sees the command, and the parameters of the scheduled run.
    for (caller, expected) in
        [(ops, [true, true]), (view, [false, true]), (only_run, [false; 2]), (reader, [false; 2])]
    {
        let job = caller.get("/v1/jobs/backup").await.to_string();
        assert_eq!(["c0nfig", "s3cret"].map(|text| job.contains(text)), expected, "{job}");
        assert!(!job.contains("KEY"), "{job}");
    }
    assert!(!reader.get("/v1/tasks?job=backup&history=true").await.to_string().contains("s3cret"));
    only_run.text(&format!("GET /v1/runs/{run}"), &none, 404).await;
    view.text(&format!("GET /v1/runs/{other}"), &none, 404).await;
    view.text("GET /v1/jobs/wipe", &none, 403).await;
    view.post("/v1/jobs/backup/runs", json!({}), 403).await;
    for action in ["cancel", "retry", "acknowledge"] {
        both.post(&format!("/v1/tasks/{run}/{action}"), json!({}), 403).await;
    }

    // The origin of a repetition comes only from a visible run of the same job.
    only_run.post("/v1/jobs/backup/runs", json!({ "repeats": run }), 404).await;
    reader.post("/v1/jobs/backup/runs", json!({ "repeats": run }), 403).await;
    ops.post("/v1/jobs/wipe/runs", json!({ "repeats": run }), 400).await;
    let again = both.start("backup", json!({ "repeats": run })).await;
    assert_eq!(both.wait(&again).await["tasks"][0]["state"], "succeeded");
    let spec = both.get(&format!("/v1/tasks/{again}")).await["spec"].take();
    assert!(spec["run_timeout_ms"] == 3_600_000 && spec["rules"]["limits"][0]["key"] == "db", "{spec}");
    assert_eq!(output(both, &again).await, "v 2020-01-01T00:00:00Z\n");
}
