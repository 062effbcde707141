//! Backfills, and runs that repeat a scheduled time.

use std::fs;

use harness::until;
use serde_json::Value;

use super::runs::{apply, succeeds};
use crate::support::{Cluster, SOON, lines};

async fn show(cluster: &Cluster, schedule: &str) -> Value {
    succeeds(cluster, &["schedule", "show", schedule, "-o", "json"]).await.json()
}

async fn finished(cluster: &Cluster, schedule: &str) -> Value {
    until("the backfill has finished", SOON, async || {
        Some(show(cluster, schedule).await).filter(|it| it["backfill"]["finished_ms"].is_u64())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backfill_runs_each_tick_once_across_a_leader_change() {
    let cluster = Cluster::start(2).await;
    let dir = cluster.dir.path();
    let script = "echo $TASKD_TICK $1 >>ticks; until test -e go; do sleep 0.05; done; test $TASKD_TICK != 2025-03-29T01:30:00Z";
    let config = format!(
        "[job.load]\nparams.table = 'a'\nstep.all = {{ cwd = {dir:?}, command = ['sh', '-c', '{script}', 'sh', '{{table}}'] }}\n\
         [schedule.nightly]\ncron = '30 2 * * *'\ntz = 'Europe/Berlin'\npaused = true\njob = 'load'\nparam.table = 'b'\njitter = '1h'"
    );
    apply(&cluster, &config).await;
    let range = |from, to| ["schedule", "backfill", "nightly", "--from", from, "--to", to, "--parallel", "2"];
    for (from, to, expected) in [
        ("01/02/2025", "2025-03-01", "expected a date such as"),
        ("2025-03-02", "2025-03-01", "before it begins"),
        ("2025-03-01 03:00", "2025-03-01", "no past scheduled time"),
        ("2999-01-01", "2999-01-02", "no past scheduled time"),
    ] {
        cluster.cli(&range(from, to)).await.refused(2, &[expected]);
    }
    let start = range("2025-03-28", "2025-03-31");
    let preview = succeeds(&cluster, &[&start[..], &["--dry-run"]].concat()).await.stdout;
    assert!(
        preview.contains("2025-03-30 03:00:00 +02:00") && preview.contains("would start 4 runs"),
        "{preview}"
    );
    assert!(show(&cluster, "nightly").await["backfill"].is_null());

    let ticks = || if dir.join("ticks").exists() { lines(&dir.join("ticks")) } else { Vec::new() };
    succeeds(&cluster, &start).await;
    until("two runs have started", SOON, async || (ticks().len() == 2).then_some(())).await;
    succeeds(&cluster, &["cluster", "handover"]).await;
    assert!(succeeds(&cluster, &start).await.stdout.contains("already started"));
    assert_eq!(show(&cluster, "nightly").await["backfill"]["active"], 2);
    fs::write(dir.join("go"), "").unwrap();
    let schedule = finished(&cluster, "nightly").await;
    let mut ran = ticks();
    ran.sort();
    assert_eq!(ran, ["28T01:30", "29T01:30", "30T01:00", "31T00:30"].map(|at| format!("2025-03-{at}:00Z b")));
    assert!(schedule["recent"].is_null() && schedule["counts"]["tasks"] == 0, "{schedule}");
    let shown = succeeds(&cluster, &["schedule", "show", "nightly"]).await.stdout;
    assert!(
        shown.contains("3 of 4 succeeded, 1 failed") && shown.contains("failed: 2025-03-29 02:30"),
        "{shown}"
    );
    let audit = succeeds(&cluster, &["audit"]).await.stdout;
    assert!(audit.contains("from 2025-03-28 to 2025-03-31, 2 at a time"), "{audit}");

    let latest = &succeeds(&cluster, &["job", "runs", "load", "-o", "json"]).await.json()["runs"][0];
    assert_eq!(latest["params"]["table"], "b");
    succeeds(&cluster, &["job", "run", "load", "--again", latest["id"].as_str().unwrap(), "--wait"]).await;
    assert_eq!(ticks()[4], "2025-03-31T00:30:00Z b");
}

#[tokio::test(flavor = "multi_thread")]
async fn regular_ticks_take_turns_with_a_backfill_and_never_overlap_with_it() {
    let cluster = Cluster::start(1).await;
    let dir = cluster.dir.path();
    let script = "mkdir lock || touch overlap; echo $TASKD_TICK >>$TASKD_SCHEDULE; sleep 0.1; rmdir lock";
    for overlap in ["forbid", "replace"] {
        // A replaced run cannot remove its lock, so only the runs of the backfill are checked for overlaps there.
        let guard = if overlap == "replace" {
            "case $TASKD_TICK in 2020*) ;; *) test ! -e lock || touch overlap; echo now >>replace; exit;; esac;"
        } else {
            ""
        };
        let add = [
            "schedule",
            "add",
            overlap,
            "--cron",
            "* * * * * *",
            "--overlap",
            overlap,
            "--cwd",
            dir.to_str().unwrap(),
        ];
        succeeds(&cluster, &[&add[..], &["--", "sh", "-c", &format!("{guard} {script}")]].concat()).await;
        let range = ["--from", "2020-01-01 00:00", "--to", "2020-01-01 01:00", "--parallel", "4"];
        let started = succeeds(&cluster, &[&["schedule", "backfill", overlap][..], &range].concat()).await;
        assert!(started.stderr.contains("one at a time"), "{started:?}");
        until("regular runs occur between those of the backfill", SOON, async || {
            let ticks = fs::read_to_string(dir.join(overlap)).ok()?;
            let ticks: Vec<_> = ticks.lines().map(|tick| tick.starts_with("2020")).collect();
            (ticks.windows(3).filter(|it| *it == [true, false, true]).count() >= 2).then_some(())
        })
        .await;
        assert!(!dir.join("overlap").exists(), "{overlap}");
        succeeds(&cluster, &["schedule", "pause", overlap]).await;
        succeeds(&cluster, &["schedule", "backfill", overlap, "--cancel"]).await;
        let backfill = &finished(&cluster, overlap).await["backfill"];
        assert!(backfill["cancelled"] == true && backfill["failed"] == 0, "{backfill}");
        until("no task of the schedule is left", SOON, async || {
            let listed = ["task", "list", "--schedule", overlap, "--state", "queued,running", "-o", "json"];
            succeeds(&cluster, &listed).await.json()["tasks"].get(0).is_none().then_some(())
        })
        .await;
        // The cancelled run may have left both.
        let _ = (fs::remove_dir(dir.join("lock")), fs::remove_file(dir.join("overlap")));
    }
}

#[tokio::test]
async fn a_waiting_backfill_run_absorbs_no_other_run_and_repetitions_do_not_accumulate() {
    let cluster = Cluster::start(1).await;
    let config = "job.slow.step.all.command = ['sleep', '600']\n\
        [schedule.unique]\ncron = '@yearly'\nkind = 'report'\nworker = true\nunique = 'report'\n\
        [schedule.slow]\ncron = '@yearly'\njob = 'slow'\noverlap = 'forbid'";
    apply(&cluster, config).await;
    let tasks = async |schedule: &str| {
        succeeds(&cluster, &["task", "list", "--schedule", schedule, "-o", "json"]).await.json()["tasks"]
            .take()
    };
    let backfill = async |schedule: &str| {
        succeeds(&cluster, &["schedule", "backfill", schedule, "--from", "2020-01-01", "--to", "2020-01-01"])
            .await;
        until("the run exists", SOON, async || Some(tasks(schedule).await[0]["id"].as_str()?.to_owned()))
            .await
    };
    backfill("unique").await;
    succeeds(&cluster, &["schedule", "trigger", "unique"]).await;
    assert_eq!(tasks("unique").await.as_array().unwrap().len(), 2);

    let run = backfill("slow").await;
    let again = ["job", "run", "slow", "--again", &run];
    succeeds(&cluster, &again).await;
    for command in [again, ["schedule", "trigger", "slow", "--again", &run]] {
        cluster.cli(&command).await.refused(2, &["already repeating", "use taskd schedule backfill"]);
    }

    let file = cluster.dir.path().join("renamed.toml");
    fs::write(&file, config.replace("schedule.slow", "schedule.renamed")).unwrap();
    succeeds(&cluster, &["config", "apply", file.to_str().unwrap(), "--remove"]).await;
    let renamed = cluster.cli(&again).await;
    assert!(renamed.stderr.contains("no longer runs this job"), "{renamed:?}");
}

#[tokio::test]
async fn cancelling_the_tasks_of_a_schedule_tells_how_to_stop_its_backfill() {
    let cluster = Cluster::start(1).await;
    apply(&cluster, "schedule.slow = { cron = '@yearly', command = ['sleep', '600'] }").await;
    succeeds(&cluster, &["schedule", "backfill", "slow", "--from", "2010-01-01", "--to", "2020-01-01"]).await;
    let (cancel, hint) = (["task", "cancel", "--schedule", "slow", "--yes"], "backfill slow --cancel");
    let cancelled = succeeds(&cluster, &cancel).await;
    assert!(cancelled.stderr.contains(hint), "{cancelled:?}");
    succeeds(&cluster, &["schedule", "backfill", "slow", "--cancel"]).await;
    finished(&cluster, "slow").await;
    assert!(!succeeds(&cluster, &cancel).await.stderr.contains(hint));
}

#[tokio::test]
async fn a_schedule_cannot_hide_the_caller_from_a_gate_without_self_approval() {
    let cluster = Cluster::start(1).await;
    let config = "job.ship.step.approve = { signal = 'go', self_approval = false }\n\
        schedule.ship = { cron = '@yearly', job = 'ship' }";
    apply(&cluster, config).await;
    let backfill = ["schedule", "backfill", "ship", "--from", "2020-01-01", "--to", "2020-01-01"];
    for command in [&["schedule", "trigger", "ship"][..], &backfill] {
        let rejected = cluster.cli(command).await;
        assert!(rejected.stderr.contains("use taskd job run ship"), "{rejected:?}");
    }
}
