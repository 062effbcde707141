//! Runs of jobs, through the command line.

use harness::until;
use serde_json::json;

use super::row;
use crate::support::{Cluster, Ran, SOON, lines};

const PIPELINE: &str = r#"
    [job.backup]
    description = "Copy a volume"
    params.dir = { description = "Working directory" }
    params.volume = "v1"
    step.list = { command = ["sh", "-c", 'echo list >>"$TASKD_PARAM_DIR/ran"; printf "a\nb\nc\n" >"$TASKD_RESULT_FILE"'] }
    step.report = { command = ["sh", "-c", 'cat "$TASKD_INPUTS_FILE"'], after = ["copy"] }
    step.alert = { command = ["echo", "alerting"], after = { copy = "failure" } }

    [job.backup.step.copy]
    after = ["list"]
    for_each = "{steps.list}"
    parallel = 1
    command = ["sh", "-c", '''
        cd "$TASKD_PARAM_DIR"; echo "$2" >>ran; echo "copying $1 $2"
        [ "$2" != b ] || [ -e fixed ] || { printf '\033[2Jdisk full\n'; exit 7; }
        printf %s "$2-done" >"$TASKD_RESULT_FILE"
    ''', "sh", "{volume}", "{item}"]
"#;

const SLOW: &str = r#"
    [job.slow]
    params.seconds = 600
    step.nap = { command = ["sleep", "{seconds}"] }
    step.next = { command = ["sh", "-c", 'echo "$TASKD_SCHEDULE"'], after = { nap = "always" } }
"#;

pub(crate) async fn apply(cluster: &Cluster, text: &str) {
    let path = cluster.dir.path().join("cluster.toml");
    std::fs::write(&path, text).unwrap();
    succeeds(cluster, &["config", "apply", path.to_str().unwrap()]).await;
}

pub(super) async fn succeeds(cluster: &Cluster, args: &[&str]) -> Ran {
    let ran = cluster.cli(args).await;
    assert_eq!(ran.code, 0, "{args:?}: {ran:?}");
    ran
}

/// Returns the state of each step, in the order of the definition.
pub(super) async fn states(cluster: &Cluster, run: &str) -> Vec<String> {
    let run = succeeds(cluster, &["job", "status", run, "-o", "json"]).await.json();
    run["steps"].as_array().unwrap().iter().map(|step| step["state"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_pipeline_resumes_at_the_failed_item() {
    let cluster = Cluster::start(1).await;
    apply(&cluster, PIPELINE).await;
    let dir = cluster.dir.path();
    let shown = succeeds(&cluster, &["job", "show", "backup"]).await.stdout;
    assert_eq!(row(&shown, "dir")[1..3], ["string", "(required)"]);
    cluster.cli(&["job", "run", "backup"]).await.refused(2, &["dir"]);

    let param = format!("dir={}", dir.display());
    let ran =
        cluster.cli(&["job", "run", "backup", "--param", &param, "--param", "volume=$v 2", "--wait"]).await;
    let id = ran.stdout.trim();
    ran.refused(7, &["copy[1] b failed", "\n  disk full\n", &format!("taskd task retry {id}")]);
    assert!(!ran.stderr.contains('\x1b'), "{ran:?}");
    assert_eq!(row(&ran.stderr, "copy")[1..3], ["failed", "2/3"]);
    assert_eq!(states(&cluster, id).await, ["succeeded", "skipped", "succeeded", "failed"]);
    let logs = succeeds(&cluster, &["job", "logs", id, "copy", "--item", "2"]).await;
    assert_eq!(logs.stdout, "copying $v 2 c\n");
    cluster.cli(&["job", "logs", id, "report"]).await.refused(4, &["has not run"]);
    assert!(succeeds(&cluster, &["task", "logs", id]).await.stdout.contains("alert: alerting\n"));

    for (filter, count) in [(&[][..], 1), (&["--job", "backup"], 1), (&["--run", id], 5), (&["--steps"], 6)] {
        let page = succeeds(&cluster, &[&["task", "list", "-o", "json"], filter].concat()).await.json();
        assert_eq!(page["tasks"].as_array().unwrap().len(), count, "{filter:?}: {page:#}");
        assert!(filter.len() == 2 || page["total"] == count, "{filter:?}: {page:#}");
    }
    succeeds(&cluster, &["task", "ack", id, "--reason", "known"]).await;
    assert_eq!(cluster.task(id).await["acknowledged"]["reason"], "known");

    std::fs::write(dir.join("fixed"), "").unwrap();
    succeeds(&cluster, &["task", "retry", id]).await;
    let resumed = succeeds(&cluster, &["job", "status", id, "--wait"]).await;
    assert_eq!(
        [row(&resumed.stdout, "report")[1], row(&resumed.stdout, "alert")[1]],
        ["succeeded", "skipped"]
    );
    assert_eq!(lines(&dir.join("ran")), ["list", "a", "b", "c", "b"]);
    let inputs = succeeds(&cluster, &["job", "logs", id, "report"]).await.json();
    assert_eq!(inputs, json!({ "copy": ["a-done", "b-done", "c-done"] }));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_is_scheduled_cancelled_and_timed_out_as_a_whole() {
    let cluster = Cluster::start(1).await;
    apply(&cluster, SLOW).await;
    let add = ["schedule", "add", "often", "--cron", "* * * * * *", "--job", "slow", "--param", "seconds=0"];
    succeeds(&cluster, &add).await;
    let scheduled = until("the schedule starts a run", SOON, async || {
        let runs = succeeds(&cluster, &["job", "runs", "slow", "-o", "json"]).await.json();
        runs["runs"][0]["id"].as_str().map(str::to_owned)
    })
    .await;
    succeeds(&cluster, &["schedule", "remove", "often"]).await;
    assert_eq!(succeeds(&cluster, &["job", "logs", &scheduled, "next", "-f"]).await.stdout, "often\n");

    let id = cluster.submit(&["--job", "slow"]).await;
    until("the first step starts", SOON, async || {
        (states(&cluster, &id).await[0] == "running").then_some(())
    })
    .await;
    succeeds(&cluster, &["task", "cancel", &id]).await;
    cluster.cli(&["job", "status", &id, "--wait"]).await.refused(125, &["cancelled"]);
    assert_eq!(states(&cluster, &id).await, ["cancelled", "cancelled"]);

    let late = cluster.cli(&["job", "run", "slow", "--timeout", "300ms", "--wait", "-o", "json"]).await;
    late.refused(125, &["timed_out"]);
    assert_eq!(late.json()["steps"][1]["tasks"], json!([]), "no step starts after a timeout");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bulk_cancel_selects_what_the_same_filter_lists() {
    let cluster = Cluster::start(1).await;
    apply(&cluster, SLOW).await;
    let run = cluster.submit(&["--job", "slow"]).await;
    until("the first step starts", SOON, async || {
        (states(&cluster, &run).await[0] == "running").then_some(())
    })
    .await;
    cluster.submit(&["--", "sleep", "600"]).await;
    for (filter, count) in
        [(&["--kind", "exec"][..], 1), (&["--kind", "exec", "--steps"], 2), (&["--job", "slow"], 1)]
    {
        let page = succeeds(&cluster, &[&["task", "list", "-o", "json"], filter].concat()).await.json();
        assert_eq!(page["tasks"].as_array().unwrap().len(), count, "{filter:?}");
        let cancel = [&["task", "cancel", "--dry-run", "-o", "json"], filter].concat();
        assert_eq!(succeeds(&cluster, &cancel).await.json()["matched"], count, "{filter:?}");
    }
    let preview = succeeds(&cluster, &["task", "cancel", "--kind", "exec", "--dry-run"]).await;
    assert!(preview.stderr.contains("not selected: 1 task in runs"), "{preview:?}");
    let done = succeeds(&cluster, &["task", "cancel", "--kind", "exec", "--yes", "-o", "json"]).await.json();
    assert_eq!(done["done"], 1);
    assert_eq!(states(&cluster, &run).await, ["running", "pending"]);
    succeeds(&cluster, &["task", "cancel", "--job", "slow", "--yes"]).await;
    cluster.reaches(&run, &["cancelled"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_name_of_a_job_selects_its_latest_run() {
    let cluster = Cluster::start(1).await;
    // The second name is also a valid prefix of an ID.
    let jobs = ["greet", "decade"];
    let definition =
        |job| format!("[job.{job}]\nparams.word = 'a'\nstep.say.command = ['echo', '{{word}}']\n");
    apply(&cluster, &jobs.map(definition).concat()).await;
    for job in jobs {
        cluster.cli(&["job", "status", job]).await.refused(4, &[&format!("taskd job run {job}")]);
        succeeds(&cluster, &["job", "run", job, "--wait"]).await;
        let latest = succeeds(&cluster, &["job", "run", job, "--param", "word=latest"]).await.stdout;
        let status = succeeds(&cluster, &["job", "status", job, "--wait", "-o", "json"]).await.json();
        assert_eq!(status["task"]["id"], latest.trim());
        assert_eq!(succeeds(&cluster, &["job", "logs", job, "say"]).await.stdout, "latest\n");
        assert_eq!(succeeds(&cluster, &["job", "logs", job]).await.stdout, "say: latest\n");
    }
    cluster.cli(&["job", "status", "gret"]).await.refused(4, &["gret"]);
}
