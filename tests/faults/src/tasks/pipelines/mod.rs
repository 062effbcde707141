//! Scheduled pipelines with fan-out, failure handlers, resumed runs and notifications, under the faults of the task suite.
//!
//! `cluster.toml` defines the job, and `step.sh` is the command of every step. [`check`] evaluates the history that the steps write.
//! The jobs of [`maintenance`] run in the same cluster.

pub(crate) mod check;
pub(crate) mod maintenance;
pub(crate) mod receiver;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use checkers::{history, journal};
use harness::{Client, Interrupt, lock, process};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value;

use self::check::Evidence;
use self::maintenance::{Maintenance, Shutdown};
use self::receiver::Receiver;
use super::fault::FaultSchedule;
use super::{GIVE_UP, Options, PEACE_MS_MAX, STUCK, ScheduleView, TIMING, TaskResults, purged};
use crate::lab::{Lab, PEOPLE_ADDRESS};
use crate::lateness::Lateness;
use crate::node::Program;
use crate::noise::Noise;

/// The schedules of `cluster.toml`: the name, the period in seconds, and whether every tick must have a run.
const SCHEDULES: [(&str, u64, bool); 2] = [("every-tick", 2, true), ("serial", 3, false)];
/// The number of other faults before each reboot.
const FAULTS_PER_REBOOT: usize = 4;

/// Injects faults until [`Options::tasks`] runs have started, and checks the outcome.
///
/// # Errors
/// The cluster cannot be started or queried, or the suite is [interrupted](crate::Interrupted).
pub fn run(options: &Options) -> Result<TaskResults> {
    super::repeated_if_late(options, play)
}

fn play(
    options: &Options,
    program: &Program,
    dir: &Path,
    interrupt: &Interrupt,
    lateness: &mut Lateness,
) -> Result<TaskResults> {
    let begun = Instant::now();
    let mut lab = Lab::start(1, dir, program, TIMING, interrupt)?;
    let webhook = Receiver::bind(&lab, PEOPLE_ADDRESS, receiver::http)?;
    let mail = Receiver::bind(&lab, PEOPLE_ADDRESS, receiver::smtp)?;
    let (maintenance, mut worker) = Maintenance::start(&mut lab, prepare(dir, &webhook, &mail)?)?;
    let client = lab.client.clone();

    let (mut violations, resumed) = (Vec::new(), Mutex::default());
    let (stop_resuming, stop_receiving) = (Interrupt::default(), Interrupt::default());
    let (faults, schedules, states) = thread::scope(|scope| {
        let _stop = StopOnDrop([&stop_resuming, &stop_receiving]);
        scope.spawn(|| webhook.serve(options.seed, &stop_receiving));
        scope.spawn(|| mail.serve(!options.seed, &stop_receiving));
        let resumer = scope.spawn(|| resume(&client, dir, &resumed, &stop_resuming));
        let join_operators = maintenance.spawn(scope, options.seed, [&stop_resuming, &stop_receiving]);
        let faults = inject(&mut lab, &maintenance, options, lateness, &mut violations)?;
        if violations.is_empty() {
            maintenance.kill_worker(&mut worker, interrupt)?;
            maintenance.await_coverage(&mut lab)?;
        }
        stop_resuming.set();
        violations.extend(join_operators().err().map(|error| format!("{error:#}")));
        // A panic has already been printed.
        let _ = resumer.join();
        let schedules = pause(&lab)?;
        let states = drain(&lab, schedules.iter().map(|schedule| schedule.counts.tasks).sum())?;
        if interrupt.until(GIVE_UP, || Ok(is_delivered(&client).then_some(())))?.is_none() {
            violations.push(format!("Stuck: notifications are still pending after {GIVE_UP:?}"));
        }
        anyhow::Ok((faults, schedules, states))
    })?;

    let (webhook, mail) = (lock(&webhook.inbox), lock(&mail.inbox));
    let evidence = Evidence {
        history: journal::plain_text(&fs::read_to_string(dir.join("history"))?),
        states,
        resumed: lock(&resumed).clone(),
        schedules,
        inboxes: [("webhook", webhook.accepted.clone()), ("SMTP server", mail.accepted.clone())],
    };
    let report = check::check(&evidence);
    let leadership = history::check(&lab.histories(), TIMING);
    let maintained = maintenance.check(&webhook.accepted, interrupt)?;
    let summary = maintained.summary();
    violations.extend(report.violations.into_iter().chain(maintained.violations));
    violations.extend(leadership.violations.iter().map(ToString::to_string));
    let table = format!(
        "seed {}: the webhook refused {} deliveries, and the SMTP server {}\nmaintenance: {summary}\n{} runs with {} tasks ({} failed, {} resumed), \
         {faults} faults under {} leaders in {:.0} s, {} violations",
        options.seed,
        webhook.refused,
        mail.refused,
        report.runs,
        report.tasks,
        report.failed,
        evidence.resumed.len(),
        leadership.epochs,
        begun.elapsed().as_secs_f64(),
        violations.len(),
    );
    Ok(TaskResults { violations, table })
}

/// Creates the files of the steps in `dir`, and returns the cluster configuration.
pub(crate) fn prepare(dir: &Path, webhook: &Receiver, mail: &Receiver) -> Result<String> {
    fs::create_dir_all(dir.join("resumed"))?;
    fs::write(dir.join("step.sh"), include_str!("step.sh"))?;
    fs::write(dir.join("history"), "")?;
    Ok(include_str!("cluster.toml")
        .replace("@DIR@", &dir.to_string_lossy())
        .replace("@WEBHOOK@", &webhook.address.to_string())
        .replace("@SMTP@", &mail.address.to_string()))
}

/// Stops the threads of a scope, also after an error.
pub(crate) struct StopOnDrop<'a, const N: usize>(pub(crate) [&'a Interrupt; N]);

impl<const N: usize> Drop for StopOnDrop<'_, N> {
    fn drop(&mut self) {
        self.0.into_iter().for_each(Interrupt::set);
    }
}

/// Injects one fault or reboot at a time until enough runs have started, and returns the number of faults.
fn inject(
    lab: &mut Lab,
    maintenance: &Maintenance,
    options: &Options,
    lateness: &mut Lateness,
    violations: &mut Vec<String>,
) -> Result<usize> {
    let (noise, mut random) = (Noise::start(), StdRng::seed_from_u64(options.seed));
    let mut schedule = FaultSchedule::new(&options.only);
    let (mut faults, mut runs, mut progressed) = (0_usize, 0, Instant::now());
    while runs < options.tasks {
        let Some(leader) = super::leader(lab, &noise, lateness, violations)? else { break };
        if progressed.elapsed() >= GIVE_UP {
            violations.push("Stuck: the cluster starts no runs".to_owned());
            break;
        }
        lab.interrupt.sleep(Duration::from_millis(random.random_range(500..PEACE_MS_MAX)))?;
        let fault = schedule.deal(&mut random);
        let description = fault.play(lab, leader, &mut random, violations)?;
        faults += 1;
        let started = started_runs(&lab.dir)?.len();
        if started > runs {
            (runs, progressed) = (started, Instant::now());
        }
        println!("{}: {description}; {runs} runs", fault.name());
        for node in &mut lab.nodes {
            // A node can exit after a long pause, and relies on its service manager to restart it.
            if node.runs() && node.ended()?.is_some() {
                node.start()?;
            }
        }
        if faults.is_multiple_of(FAULTS_PER_REBOOT) {
            let shutdown = if random.random_ratio(1, 2) { Shutdown::Graceful } else { Shutdown::PowerCut };
            if let Some(node) = maintenance.reboot(lab, shutdown)? {
                println!("reboot: {node} ({shutdown:?})");
            }
        }
    }
    Ok(faults)
}

/// Resumes about half of the failed runs until `stop` is set, and records the acknowledged retries.
pub(crate) fn resume(client: &Client, dir: &Path, resumed: &Mutex<BTreeSet<String>>, stop: &Interrupt) {
    while stop.sleep(Duration::from_secs(1)).is_ok() {
        let list = query(client, &["job", "runs", "pipeline"]).unwrap_or_default();
        let failed = list["runs"].as_array().into_iter().flatten().filter(|run| run["state"] == "failed");
        for id in failed.filter_map(|run| run["id"].as_str()).filter(|id| *id < "8") {
            if !lock(resumed).contains(id)
                && fs::write(dir.join("resumed").join(id), "").is_ok()
                && query(client, &["task", "retry", id]).is_some()
            {
                lock(resumed).insert(id.to_owned());
            }
        }
    }
}

/// Pauses the schedules and returns their counters.
pub(crate) fn pause(lab: &Lab) -> Result<Vec<ScheduleView>> {
    let mut schedules = Vec::new();
    for (name, every_s, all) in SCHEDULES {
        let paused = lab.interrupt.until(GIVE_UP, || Ok(query(&lab.client, &["schedule", "pause", name])))?;
        paused.with_context(|| format!("failed to pause schedule {name}"))?;
        schedules.push(ScheduleView { every_s, all, ..super::shown(lab, name)? });
    }
    Ok(schedules)
}

/// Waits until `count` runs have finished, and returns their states. The checker reports any that are missing.
fn drain(lab: &Lab, count: u64) -> Result<BTreeMap<String, String>> {
    let mut states = BTreeMap::new();
    lab.interrupt.until(GIVE_UP, || {
        let mut open = started_runs(&lab.dir)?;
        open.retain(|id| !states.contains_key(id));
        for id in &open {
            lab.interrupt.check()?;
            let views = purged::final_states(&lab.client, &[id]).unwrap_or_default();
            states.extend(views.into_iter().map(|view| (view.id, view.state)));
        }
        Ok((open.is_empty() && states.len() as u64 >= count).then_some(()))
    })?;
    Ok(states)
}

fn started_runs(dir: &Path) -> Result<BTreeSet<String>> {
    let history = journal::plain_text(&fs::read_to_string(dir.join("history"))?);
    Ok(history.lines().filter_map(|line| Some(line.split_once(' ')?.0.to_owned())).collect())
}

pub(crate) fn is_delivered(client: &Client) -> bool {
    let list = query(client, &["notify", "list"]).unwrap_or_default();
    list["targets"].as_array().is_some_and(|targets| targets.iter().all(|target| target["pending"] == 0))
}

/// Returns the JSON output of a command, or `None` if it fails, as it can during a fault.
pub(crate) fn query(client: &Client, args: &[&str]) -> Option<Value> {
    let (code, text) = process::ask(client.command(&client.addresses, args).args(["-o", "json"]), STUCK)?;
    serde_json::from_str(&text).ok().filter(|_| code == 0)
}
