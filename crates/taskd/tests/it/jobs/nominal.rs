//! The nominal date and time of scheduled and manual runs.

use std::fs;

use harness::until;
use serde_json::Value;

use super::runs::{apply, succeeds};
use crate::released::release::Release;
use crate::support::node::TASKD;
use crate::support::{Cluster, SOON, lines};

/// Returns a job that records its variables and its parameter, and fails until the file `fixed` exists.
fn job(cluster: &Cluster) -> String {
    let script = "echo $TASKD_DATE $TASKD_LOCAL_TIME $TASKD_TZ $1 >>seen; test -e fixed";
    format!(
        "[job.report]\nparams.day = {{ from = 'date' }}\nlock = ['report-{{day}}']\n\
         step.write = {{ cwd = {:?}, command = ['sh', '-c', '{script}', 'sh', '{{day}}'] }}\n",
        cluster.dir.path()
    )
}

fn schedule(name: &str, zone: &str) -> String {
    format!("[schedule.{name}]\ncron = '30 23 * * *'\ntz = '{zone}'\npaused = true\njob = 'report'\n")
}

/// Waits until the job's latest run has finished with this state, and returns its task.
async fn latest_run(cluster: &Cluster, state: &str) -> Value {
    let run = until("the run has finished", SOON, async || {
        let runs = succeeds(cluster, &["job", "runs", "report", "-o", "json"]).await.json();
        Some(runs["runs"][0].clone()).filter(|run| run["state"] == state)
    });
    cluster.task(run.await["id"].as_str().unwrap()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_keeps_its_date_after_a_change_of_zone_and_leader() {
    let cluster = Cluster::start(2).await;
    let dir = cluster.dir.path();
    apply(&cluster, &(job(&cluster) + &schedule("nightly", "America/Nuuk"))).await;
    // The last hour of this day is skipped, so the run is due on 30 March, both in Nuuk and in UTC.
    succeeds(&cluster, &["schedule", "backfill", "nightly", "--from", "2025-03-29", "--to", "2025-03-29"])
        .await;
    let run = latest_run(&cluster, "failed").await;
    let id = run["id"].as_str().unwrap();

    apply(&cluster, &(job(&cluster) + &schedule("nightly", "Asia/Tokyo"))).await;
    succeeds(&cluster, &["cluster", "handover"]).await;
    fs::write(dir.join("fixed"), "").unwrap();
    succeeds(&cluster, &["task", "retry", id]).await;
    latest_run(&cluster, "succeeded").await;
    let again = ["job", "run", "report", "--again", id, "--wait"];
    succeeds(&cluster, &again).await;
    succeeds(&cluster, &[&again[..], &["--param", "day=2024-02-29"]].concat()).await;
    let days = ["2025-03-29", "2025-03-29", "2025-03-29", "2024-02-29"];
    let expected = days.map(|day| format!("2025-03-29 2025-03-29T23:30:00 America/Nuuk {day}"));
    assert_eq!(lines(&dir.join("seen")), expected);
    let shown = succeeds(&cluster, &["job", "status", id]).await.stdout;
    assert!(shown.contains("2025-03-29 23:30:00 America/Nuuk"), "{shown}");
    let listed = succeeds(&cluster, &["job", "runs", "report"]).await.stdout;
    assert_eq!(listed.matches("(date 2025-03-29)").count(), 3, "{listed}");
    assert_eq!(
        succeeds(&cluster, &["job", "runs", "-o", "json"]).await.json()["runs"][2]["date"],
        "2025-03-29"
    );
    let invalid = cluster.cli(&["job", "run", "report", "--param", "day=2025-02-29"]).await;
    invalid.refused(2, &["parameter day", "expected a date"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manual_run_has_the_current_time_in_the_zone_of_its_schedules() {
    let cluster = Cluster::start(1).await;
    let dir = cluster.dir.path();
    fs::write(dir.join("fixed"), "").unwrap();
    let (east, west) = ("Pacific/Kiritimati", "Pacific/Pago_Pago");
    let (one, other) = (schedule("east", east), schedule("west", west));
    let (run, trigger) = (["job", "run", "report"], ["schedule", "trigger", "west"]);
    let both = format!("{one}{other}");
    let moved = schedule("east", west) + &other;
    for (schedules, command, zone) in [
        ("", run, "UTC"),
        (&one, run, east),
        (&both, run, "UTC"),
        (&both, trigger, west),
        (&moved, run, west),
    ] {
        apply(&cluster, &(job(&cluster) + schedules)).await;
        succeeds(&cluster, &command).await;
        let task = latest_run(&cluster, "succeeded").await;
        let time = cron::local_date_time(task["submitted_ms"].as_u64().unwrap(), zone).unwrap();
        let date = &time[..10];
        assert_eq!(lines(&dir.join("seen")).pop(), Some(format!("{date} {time} {zone} {date}")));
        if command == trigger {
            let shown = succeeds(&cluster, &["schedule", "show", "west"]).await.stdout;
            assert!(shown.lines().last().unwrap().contains(&format!("  {date}")), "{shown}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cleanups_and_failure_hooks_have_the_date_of_their_run() {
    let cluster = Cluster::start(1).await;
    let seen = cluster.dir.path().join("seen");
    let record = |who: &str| format!("echo {who} $TASKD_LOCAL_TIME $TASKD_TZ >>{}", seen.display());
    let job = format!(
        "[job.report]\nstep.set-up = {{ command = ['false'], on_failure = '{}' }}\n\
         step.undo = {{ command = ['sh', '-c', '{}'], undoes = 'set-up' }}\n",
        record("hook"),
        record("cleanup")
    );
    apply(&cluster, &(job + &schedule("nightly", "Asia/Tokyo"))).await;
    succeeds(&cluster, &["schedule", "backfill", "nightly", "--from", "2025-03-29", "--to", "2025-03-29"])
        .await;
    let mut found =
        until("both have run", SOON, async || Some(lines(&seen)).filter(|it| it.len() == 2)).await;
    found.sort();
    assert_eq!(found, ["cleanup", "hook"].map(|who| format!("{who} 2025-03-29T23:30:00 Asia/Tokyo")));
}

#[tokio::test]
#[cfg_attr(not(target_arch = "x86_64"), ignore = "the released program is for x86-64")]
async fn a_command_that_reads_the_date_causes_a_warning_until_the_upgrade_is_finished() {
    let release = Release::all().into_iter().find(|release| release.level() == 6).unwrap();
    let Some(old) = release.program_or_skip() else { return };
    let mut cluster = Cluster::embedded(|_| ());
    cluster.node_mut("n1").program = old;
    cluster = cluster.started().await;
    assert!(cluster.node_mut("n1").stop().await.0.success());
    cluster.node_mut("n1").program = TASKD.into();
    cluster = cluster.started().await;

    let file = cluster.dir.path().join("cluster.toml");
    let warns = async |variable: &str| {
        let text = format!("schedule.s = {{ cron = '@yearly', command = ['sh', '-c', 'echo ${variable}'] }}");
        fs::write(&file, text).unwrap();
        let mut warned = Vec::new();
        for command in ["diff", "apply"] {
            let ran = cluster.cli(&["config", command, file.to_str().unwrap()]).await;
            assert!(command == "diff" || ran.code == 0, "{ran:?}");
            warned.push(ran.stderr.contains(&format!("a command reads {variable}")));
        }
        warned
    };
    assert_eq!(warns("TASKD_DATE").await, [true; 2]);
    assert_eq!(warns("TASKD_TICK").await, [false; 2]);
    succeeds(&cluster, &["cluster", "finish-upgrade"]).await;
    until("the warning has ended", SOON, async || (warns("TASKD_DATE").await == [false; 2]).then_some(()))
        .await;
}
