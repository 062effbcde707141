//! Task protections disabled: the checker of `tests/faults` finds a violation in the history that the tasks' own processes record,
//! and finds none without the bug.

use std::path::PathBuf;

use crate::support::{Cluster, Node, NodeConfig, SOON, run_at};
use checkers::tasks::{Evidence, Job, Lost, Report, Rule, SCRIPT, ScheduleView, View, check};
use harness::{Disk, until};
use serde_json::Value;

/// Maximum number of rounds in which tasks are sent to a node whose disk has just become full.
const ROUNDS: usize = 5;
const TASKS_PER_ROUND: usize = 6;
/// The error of an attempt that has hit the full disk.
const FULL: &str = "No space left on device";

/// A cluster whose tasks write a history.
struct Watched {
    cluster: Cluster,
    script: PathBuf,
    history: PathBuf,
}

impl Watched {
    /// Starts every node, each with the same bug.
    async fn start(mut cluster: Cluster, bug: &str) -> Self {
        for node in &mut cluster.nodes {
            node.spawn_with_failpoints(bug);
        }
        cluster.healthy(cluster.nodes.len()).await;
        let dir = cluster.dir.path();
        let (script, history) = (dir.join("attempt.sh"), dir.join("history"));
        std::fs::write(&script, SCRIPT).unwrap();
        Self { cluster, script, history }
    }

    /// Returns the command of a job, with the arguments that the script expects.
    fn command(&self, job: &Job) -> Vec<String> {
        let ours = [&self.script, &self.history].map(|path| path.to_str().unwrap().to_owned());
        let more = [job.name.clone(), job.stalls.to_string(), job.fails.to_string()];
        let mode = if job.stubborn { "stubborn" } else { "-" }.to_owned();
        ["--".to_owned(), "sh".to_owned()].into_iter().chain(ours).chain(more).chain([mode]).collect()
    }

    fn history(&self) -> String {
        std::fs::read_to_string(&self.history).unwrap_or_default()
    }

    async fn says(&self, what: &str) {
        until(what, SOON, async || self.history().lines().any(|line| line.contains(what)).then_some(()))
            .await;
    }

    /// Returns the newest tasks of the cluster.
    async fn views(&self) -> Vec<View> {
        let page = self.cluster.cli(&["task", "list", "--limit", "1000", "-o", "json"]).await;
        serde_json::from_value(page.json()["tasks"].clone()).unwrap()
    }

    async fn judged(&self, jobs: &[Job], acknowledged: &str, schedules: &[ScheduleView]) -> Report {
        let history = format!("{}{acknowledged}", self.history());
        let report = check(Evidence { jobs, history: &history, views: &self.views().await, schedules });
        eprintln!("{report}");
        report
    }
}

fn clean(report: &Report) {
    assert!(report.violations.is_empty() && report.runs > 0, "without the bug: {report}");
}

/// Cancels a task that ignores SIGTERM, while another waits for its lock.
async fn cancelled_with_a_lock(bug: &str) -> Report {
    let cluster = Cluster::embedded(|config| {
        config.set("tasks.kill_grace", "\"2s\"");
        config.set("node.slots", "4");
    });
    let watched = Watched::start(cluster, bug).await;
    let limits = vec![("disk".to_owned(), 1)];
    let (name, stubborn) = ("first".to_owned(), true);
    let first = Job { name, stubborn, stalls: 200, limits, cancel_after_ms: Some(0), ..Job::default() };
    let second = Job { name: "second".to_owned(), limits: first.limits.clone(), ..Job::default() };
    let mut acknowledged = String::new();
    let mut ids = Vec::new();
    for job in [&first, &second] {
        let command = watched.command(job);
        let mut args = vec!["--name", &job.name, "--lock", "disk"];
        args.extend(command.iter().map(String::as_str));
        let id = watched.cluster.submit(&args).await;
        watched.says("S ").await;
        acknowledged += &format!("A {} {id}\n", job.name);
        ids.push(id);
    }
    assert_eq!(watched.cluster.cli(&["task", "cancel", &ids[0]]).await.code, 0);
    watched.cluster.reaches(&ids[1], &["succeeded"]).await;
    watched.cluster.reaches(&ids[0], &["cancelled"]).await;
    watched.judged(&[first, second], &acknowledged, &[]).await
}

#[tokio::test]
#[ignore = "long: checks the tests with a planted bug"]
async fn finds_planted_early_unlock() {
    clean(&cancelled_with_a_lock("").await);
    let report = cancelled_with_a_lock("plant:early-unlock").await;
    assert!(report.breaks(Rule::KeyOverfull), "{report}");
}

/// Submits tasks to a leader that is cut off from the coordination service, while its lease is still valid.
async fn submitted_to_the_cut_off(bug: &str) -> Report {
    let longer = |config: &mut NodeConfig| {
        config.set("coordination.session_timeout", "\"6s\"");
        config.set("tasks.heartbeat", "\"200ms\"");
    };
    let (cluster, proxies) = Cluster::behind_proxies(3, longer).await;
    let watched = Watched::start(cluster, bug).await;
    let before = Job { name: "before".to_owned(), ..Job::default() };
    let command = watched.command(&before);
    let mut args = vec!["--name", "before"];
    args.extend(command.iter().map(String::as_str));
    let id = watched.cluster.submit(&args).await;
    watched.cluster.reaches(&id, &["succeeded"]).await;
    let mut acknowledged = format!("A before {id}\n");

    let (old, _) = watched.cluster.leader(&watched.cluster.nodes[0]).await;
    let place = watched.cluster.nodes.iter().position(|node: &Node| node.id == old).unwrap();
    let address = watched.cluster.node(&old).address.clone();
    proxies[place].blackhole();
    let submit = ["task", "submit", "--name", "meanwhile", "--submit-timeout", "8s", "--kind", "noop"];
    let ran = run_at(&address, &submit).await;
    if ran.code == 0 {
        acknowledged += &format!("A meanwhile {}\n", ran.stdout.trim());
    }
    let witness = &watched.cluster.nodes[(place + 1) % 3];
    until("another one leads", SOON, async || {
        let status = witness.status().await?;
        (status["leader"]["node"] != *old && status["leader"]["serving"] == true).then_some(())
    })
    .await;
    proxies[place].heal();
    watched.cluster.healthy(3).await;
    // Acknowledged tasks that exist reach a final state; the checker reports those that do not exist.
    until("everything is final", SOON, async || {
        watched.views().await.iter().all(View::is_final).then_some(())
    })
    .await;
    watched.judged(&[before], &acknowledged, &[]).await
}

#[tokio::test]
#[ignore = "long: checks the tests with a planted bug"]
async fn finds_planted_ack_uncommitted() {
    clean(&submitted_to_the_cut_off("").await);
    let report = submitted_to_the_cut_off("plant:ack-uncommitted").await;
    assert!(report.breaks(Rule::Lost), "{report}");
}

/// Runs a schedule that ticks every second across a handover.
async fn ticks_through_a_handover(bug: &str) -> Report {
    let watched = Watched::start(Cluster::prepare(2, |_| ()).await, bug).await;
    let beat = Job { name: "beat".to_owned(), ..Job::default() };
    let command = watched.command(&beat);
    let mut args = vec!["schedule", "add", "beat", "--cron", "* * * * * *", "--misfire", "all"];
    args.extend(command.iter().map(String::as_str));
    let added = watched.cluster.cli(&args).await;
    assert_eq!(added.code, 0, "{added:?}");
    let shown = async || {
        let ran = watched.cluster.cli(&["schedule", "show", "beat", "-o", "json"]).await;
        if ran.code == 0 { ran.json() } else { Value::default() }
    };
    let ticked = async |count: u64| {
        let counted = |shown: &Value| shown["counts"]["tasks"].as_u64().is_some_and(|tasks| tasks >= count);
        until("some ticks have come", SOON, async || counted(&shown().await).then_some(())).await;
    };
    ticked(4).await;
    let before = shown().await["counts"]["tasks"].as_u64().unwrap();
    let ran = watched.cluster.cli(&["cluster", "handover"]).await;
    assert_eq!(ran.code, 0, "{ran:?}");
    ticked(before + 6).await;
    let paused = watched.cluster.cli(&["schedule", "pause", "beat", "-o", "json"]).await;
    assert_eq!(paused.code, 0, "{paused:?}");
    until("everything is final", SOON, async || {
        watched.views().await.iter().all(View::is_final).then_some(())
    })
    .await;
    let schedule: ScheduleView = serde_json::from_value(shown().await).unwrap();
    let schedule = ScheduleView { every_s: 1, all: true, ..schedule };
    watched.judged(&[], "", &[schedule]).await
}

#[tokio::test]
#[ignore = "long: checks the tests with a planted bug"]
async fn finds_planted_tick_twice() {
    clean(&ticks_through_a_handover("").await);
    let report = ticks_through_a_handover("plant:tick-twice").await;
    assert!(report.breaks(Rule::TickTwice), "{report}");
}

/// Sends tasks that fail if lost to a node whose disk is full. Returns `None` if such a disk cannot be mounted.
async fn on_a_full_disk(bug: &str) -> Option<Report> {
    let cluster = Cluster::prepare(2, |_| ()).await;
    let disk = Disk::mount_or_skip(&cluster.node("n2").data_dir, 2048)?;
    let watched = Watched::start(cluster, bug).await;
    let (mut jobs, mut acknowledged) = (Vec::new(), String::new());
    // An idle node may detect the full disk before a task does, in which case the round is repeated.
    for round in 0..ROUNDS {
        // The pause makes the tasks start together, right after the disk is full.
        let ran = watched.cluster.cli(&["cluster", "pause"]).await;
        assert_eq!(ran.code, 0, "{ran:?}");
        for place in 0..TASKS_PER_ROUND {
            let job = Job { name: format!("j{round}-{place}"), lost: Lost::Fail, ..Job::default() };
            let command = watched.command(&job);
            let mut args = vec!["--name", &job.name, "--on-lost", "fail"];
            args.extend(command.iter().map(String::as_str));
            acknowledged += &format!("A {} {}\n", job.name, watched.cluster.submit(&args).await);
            jobs.push(job);
        }
        disk.fill().unwrap();
        let ran = watched.cluster.cli(&["cluster", "resume"]).await;
        assert_eq!(ran.code, 0, "{ran:?}");
        until("everything is final", SOON, async || {
            watched.views().await.iter().all(View::is_final).then_some(())
        })
        .await;
        let hit = |view: &View| view.attempts.iter().any(|attempt| attempt.end.to_string().contains(FULL));
        if watched.views().await.iter().any(hit) {
            return Some(watched.judged(&jobs, &acknowledged, &[]).await);
        }
        disk.free().unwrap();
        watched.cluster.healthy(2).await;
    }
    panic!("no task met the full disk in {ROUNDS} rounds");
}

#[tokio::test]
#[ignore = "long: checks the tests with a planted bug"]
async fn finds_planted_charge_node_faults() {
    let Some(report) = on_a_full_disk("").await else { return };
    clean(&report);
    let report = on_a_full_disk("plant:charge-node-faults").await.unwrap();
    assert!(report.breaks(Rule::Charged), "{report}");
}
