//! An upgrade from a release to the current binary and a rollback, without downtime.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use checkers::tasks::{Evidence, Job, Report, SCRIPT, ScheduleView, View, check};
use harness::until;
use serde_json::{Value, json};

use super::release::Release;
use super::stored::Stored;
use crate::support::node::TASKD;
use crate::support::{Cluster, SOON, run_release};

/// Number of node restarts: three for the upgrade and three for the rollback.
const RESTARTS: usize = 6;

/// Returns the number of tasks, and the seconds between two ticks.
fn size() -> (usize, u64) {
    if std::env::var("TASKD_UPGRADE_FULL").as_deref() == Ok("1") { (1_002, 10) } else { (102, 1) }
}

fn since_1970_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

/// Waits until the Unix time `at`, which is at most `within_s` seconds away.
async fn second(at: u64, within_s: u64) {
    until("a second", SOON + Duration::from_secs(within_s), async || (since_1970_s() >= at).then_some(()))
        .await;
}

/// A cluster under load, whose tasks record their own executions.
struct Load {
    cluster: Cluster,
    script: PathBuf,
    history: PathBuf,
    jobs: Vec<Job>,
    acknowledged: String,
}

impl Load {
    /// Returns the command of a job, with the arguments that the checker's script expects.
    fn command(&self, job: &str, stalls: usize) -> Vec<String> {
        let files = [&self.script, &self.history].map(|path| path.to_str().unwrap().to_owned());
        let more = [job.to_owned(), stalls.to_string(), "0".to_owned(), "-".to_owned()];
        ["sh".to_owned()].into_iter().chain(files).chain(more).collect()
    }

    /// Submits `count` more tasks, of up to 0.6 s, with the command line `program`.
    async fn submit(&mut self, program: &Path, count: usize) {
        let first = self.jobs.len();
        let mut lines = String::new();
        for n in first..first + count {
            let name = format!("task-{n}");
            let line = json!({ "name": name, "ref": name, "command": self.command(&name, n % 4) });
            lines += &format!("{line}\n");
            self.jobs.push(Job { name, stalls: u32::try_from(n % 4).unwrap(), ..Job::default() });
        }
        let file = self.cluster.dir.path().join("batch.jsonl");
        std::fs::write(&file, lines).unwrap();
        let batch = ["task", "submit", "--batch", file.to_str().unwrap(), "-o", "json"];
        let address = self.cluster.addresses();
        let ran = run_release(program, &[&batch[..], &["--addr", &address]].concat()).await;
        assert_eq!(ran.code, 0, "{ran:?}");
        for task in ran.json()["tasks"].as_array().unwrap() {
            let (name, id) = (task["ref"].as_str().unwrap(), task["id"].as_str().unwrap());
            self.acknowledged += &format!("A {name} {id}\n");
        }
    }

    async fn views(&self) -> Vec<View> {
        let page = self.cluster.cli(&["task", "list", "--limit", "10000", "-o", "json"]).await;
        serde_json::from_value(page.json()["tasks"].clone()).unwrap()
    }

    /// Waits until all tasks have finished, and runs the checker.
    async fn judged(&self, every_s: u64) -> Report {
        let paused = self.cluster.cli(&["schedule", "pause", "ticks", "-o", "json"]).await;
        assert_eq!(paused.code, 0, "{paused:?}");
        let views = until("every task has ended", SOON * 2, async || {
            let views = self.views().await;
            views.iter().all(View::is_final).then_some(views)
        })
        .await;
        let shown = self.cluster.cli(&["schedule", "show", "ticks", "-o", "json"]).await;
        let schedule: ScheduleView = serde_json::from_value(shown.json()).unwrap();
        let schedules = [ScheduleView { every_s, all: true, ..schedule }];
        let history = std::fs::read_to_string(&self.history).unwrap() + &self.acknowledged;
        check(Evidence { jobs: &self.jobs, history: &history, views: &views, schedules: &schedules })
    }
}

#[tokio::test]
#[ignore = "long: slow scenario"]
async fn a_cluster_is_upgraded_and_goes_back_under_load() {
    let (tasks, every_s) = size();
    for release in Release::all() {
        let (old, new) = (release.program(), PathBuf::from(TASKD));
        let mut cluster = Cluster::prepare(3, |_| ()).await;
        for node in &mut cluster.nodes {
            node.program = old.clone();
        }
        let cluster = cluster.started().await;
        let (script, history) = (cluster.dir.path().join("attempt.sh"), cluster.dir.path().join("history"));
        std::fs::write(&script, SCRIPT).unwrap();
        let mut load = Load { cluster, script, history, jobs: Vec::new(), acknowledged: String::new() };
        let cron = format!("*/{every_s} * * * * *");
        let command = load.command("ticks", 1);
        let mut add =
            vec!["schedule", "add", "ticks", "--cron", &cron, "--misfire", "all", "--name", "ticks", "--"];
        add.extend(command.iter().map(String::as_str));
        let added = load.cluster.cli(&add).await;
        assert_eq!(added.code, 0, "{added:?}");

        for restart in 0..RESTARTS {
            let (from, to) = if restart < 3 { (&old, &new) } else { (&new, &old) };
            // Each restart has its own tick, which is due within a second of the stop.
            let tick = (since_1970_s() / every_s + 1) * every_s;
            second(tick - 1, every_s).await;
            // Some tasks run on the node when it is stopped, and some are submitted while it is down.
            load.submit(from, tasks / RESTARTS / 2).await;
            let (status, _) = load.cluster.nodes[restart % 3].stop().await;
            assert_eq!(status.code(), Some(0), "the stop of a node");
            load.submit(to, tasks / RESTARTS - tasks / RESTARTS / 2).await;
            load.cluster.nodes[restart % 3].program = to.clone();
            load.cluster.nodes[restart % 3].spawn();
            load.cluster.healthy(3).await;
            second(tick, 1).await;
        }
        let report = load.judged(every_s).await;
        eprintln!("{report}");
        let mut broken: Vec<_> = report.violations.iter().map(ToString::to_string).collect();
        let succeeded = report.states.get("succeeded").copied().unwrap_or_default();
        let ended: usize = report.states.values().sum();
        if succeeded != ended {
            broken.push(format!(
                "{} of {ended} tasks did not succeed: {:?}",
                ended - succeeded,
                report.states
            ));
        }
        let all =
            usize::try_from(report.ticks.0).unwrap() >= RESTARTS && report.acknowledged == load.jobs.len();
        assert!(all, "each restart has its tick, and every task is acknowledged: {report}");
        let upgrade = |broken: String| format!("in an upgrade from it to this state and back, {broken}");
        release.keeps_working(&broken.into_iter().map(upgrade).collect::<Vec<_>>());
    }
}

#[tokio::test]
#[cfg_attr(not(target_arch = "x86_64"), ignore = "the released program is for x86-64")]
async fn a_command_outlives_an_upgrade_and_the_way_back() {
    check_command_survives([Release::oldest(), Release::previous()].into()).await;
}

#[tokio::test]
#[ignore = "long: starts three nodes for each release"]
async fn command_outlives_an_upgrade_from_every_release() {
    check_command_survives(Release::all()).await;
}

/// With `--on-stop leave`, one command keeps running under the released and the current daemon.
async fn check_command_survives(releases: Vec<Release>) {
    for release in releases {
        let Some(old) = release.program_or_skip() else { continue };
        let mut stored = Stored::unpack(&release, &old);
        let leave = ("TASKD_TASKS__ON_STOP".to_owned(), "leave".to_owned());
        stored.cluster.nodes[0].environment.extend([leave]);
        stored.start(&release, false).await;
        let gate = stored.cluster.dir.path().join("gate");
        let script = format!("echo begins; until [ -e {} ]; do sleep 0.05; done; echo ends", gate.display());
        let id = stored.cluster.submit(&["--", "sh", "-c", &script]).await;
        stored.cluster.reaches(&id, &["running"]).await;
        for program in [PathBuf::from(TASKD), old] {
            assert_eq!(stored.cluster.nodes[0].stop().await.0.code(), Some(0));
            stored.cluster.nodes[0].program = program;
            stored.start(&release, false).await;
        }
        std::fs::write(&gate, "").unwrap();
        let task: Value = stored.cluster.reaches(&id, &["succeeded", "failed", "lost", "dead"]).await;
        let output = stored.cluster.cli(&["task", "logs", &id]).await.stdout;
        if task["state"] != "succeeded" || task["attempt_count"] != 1 || output != "begins\nends\n" {
            release.keeps_working(&[format!(
                "with --on-stop leave a command does not outlive an upgrade: {task:#} {output}"
            )]);
        }
    }
}
