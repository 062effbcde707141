//! Thousands of tasks while everything is done to their cluster, and a checker of what came of them.
//!
//! ```text
//!        workload   ── submit, lose replies, cancel, wait ──► n1 n2 n3 ──► tasks' processes
//!        │                                                  ▲ trouble          │
//!        └────────────────► history (facts): one file, in the order of writing ◄
//!                                        │
//!                          jobs ──► check ◄── what taskd says in the end
//! ```
//!
//! The checker ([`check`]) is a function of what was asked for ([`checkers::tasks::Job`]), of what the processes themselves wrote down, and of
//! what taskd says. It runs on the lab of this crate, so that ZooKeeper is an ensemble of three, of which one can be killed
//! while the others go on, and all of them, while no node is; a keeper could only be killed as a whole.
//!
//! What it excuses: attempts of a task with `requeue-now` and without a key may overlap, since that policy promises no more;
//! and without PID namespaces, a task whose shim *and* daemon are killed is killed by nobody. Here everybody has them.

mod fault;
pub mod pipelines;
mod purged;
pub(crate) mod workload;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use checkers::history::{self, Timing};
use checkers::tasks::{Evidence, ScheduleView, View, check};
use harness::{Client, Interrupt, POLL, lock, process};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::Deserialize;

use crate::lab::Lab;
use crate::lateness::{Lateness, Pass, WAIT_FACTOR};
use crate::node::Program;
use crate::noise::Noise;
use crate::time::{between, boot_ns};
use crate::{machine, pace};

use fault::FaultSchedule;
use workload::{Shared, Workload};

pub use fault::Fault;

const TIMING: Timing = Timing {
    timeout: Duration::from_secs(2),
    margin: Duration::from_millis(600),
    tick: Duration::from_millis(500),
};
/// No task may take longer than this from the last fault on, beyond what its own job takes.
const STUCK: Duration = Duration::from_secs(30);
/// Time that the longest chain of jobs takes by itself: delays, pauses between attempts, and the attempts.
const OWN_WORK: Duration = Duration::from_secs(20);
/// After that nothing is waited for any more.
const GIVE_UP: Duration = Duration::from_secs(240);
/// Between two faults, at the most.
const PEACE_MS_MAX: u64 = 3_000;
/// Tasks that are looked at between two faults, the newest first.
const LISTED: &str = "1500";
/// Name, seconds between ticks, and options of each schedule.
const SCHEDULES: [(&str, u64, &[&str]); 3] = [
    ("every-second", 1, &["--misfire", "all"]),
    ("skipping", 2, &["--misfire", "skip", "--misfire-grace", "1s", "--overlap", "forbid"]),
    ("replacing", 2, &["--misfire", "once", "--misfire-grace", "3s", "--overlap", "replace"]),
];

/// Options of the faults under thousands of tasks.
#[derive(Clone, Debug)]
pub struct Options {
    /// The daemon, built with fault injection
    pub taskd: PathBuf,
    /// Number of tasks, or of runs for [`pipelines`] and [`crate::failsafe`]
    pub tasks: usize,
    /// Seed of everything that is drawn
    pub seed: u64,
    /// Number of finished tasks, failed tasks and outputs that the nodes retain [default: all]
    pub retention: Option<usize>,
    /// Inject only these faults
    pub only: Vec<Fault>,
    /// Switch something on in every node, as in `plant:early-unlock`: with a planted bug the run has to fail
    pub failpoints: String,
    /// Keep logs and histories here, not only after a violation
    pub keep_logs: Option<PathBuf>,
}

impl Options {
    /// Returns the options of a suite that has its own workload, and needs only a scratch directory with the daemon.
    pub fn of(taskd: &Path, keep_logs: Option<&Path>) -> Self {
        Self {
            taskd: taskd.to_owned(),
            keep_logs: keep_logs.map(Path::to_owned),
            seed: 0,
            tasks: 0,
            retention: None,
            only: Vec::new(),
            failpoints: String::new(),
        }
    }
}

/// Results of a run.
#[derive(Debug, Default)]
pub struct TaskResults {
    pub(crate) violations: Vec<String>,
    pub(crate) table: String,
}

impl TaskResults {
    /// Returns all violations.
    pub fn violations(&self) -> &[String] {
        &self.violations
    }

    /// Returns the figures, for people.
    pub fn table(&self) -> &str {
        &self.table
    }
}

/// Runs the tasks and judges.
///
/// # Errors
/// The cluster could not be brought up or taken down, or somebody pressed Ctrl-C ([`Interrupted`](crate::Interrupted)).
pub fn run(options: &Options) -> Result<TaskResults> {
    repeated_if_late(options, play)
}

/// Runs a suite whose only case is the whole run, and repeats it if it is inconclusive.
fn repeated_if_late(
    options: &Options,
    play: fn(&Options, &Program, &Path, &Interrupt, &mut Lateness) -> Result<TaskResults>,
) -> Result<TaskResults> {
    let lateness = RefCell::new(Lateness::new(Pass::First));
    let play: Suite<'_> = &|options, program, dir, interrupt| {
        play(options, program, dir, interrupt, &mut lateness.borrow_mut())
    };
    let results = in_scratch_dir(options, play)?;
    if !results.violations.is_empty() || !lateness.replace(Lateness::new(Pass::Repeat)).is_inconclusive() {
        return Ok(results);
    }
    in_scratch_dir(options, &|options, program, dir, interrupt| {
        pace::admit_repetition(&format!("seed {}", options.seed), interrupt)?;
        play(options, program, dir, interrupt)
    })
}

/// A suite, which receives its temporary directory.
type Suite<'a> = &'a dyn Fn(&Options, &Program, &Path, &Interrupt) -> Result<TaskResults>;

/// Runs a suite in a temporary directory, and keeps the logs if it fails.
pub(crate) fn in_scratch_dir(options: &Options, play: Suite<'_>) -> Result<TaskResults> {
    let interrupt = Interrupt::install()?;
    machine::sweep();
    let memory = Path::new("/dev/shm");
    let base = if memory.is_dir() { memory.to_owned() } else { std::env::temp_dir() };
    let dir = base.join(format!("faults-{}", std::process::id()));
    fs::create_dir_all(&dir).with_context(|| format!("failed to create {}", dir.display()))?;
    // Another build in the same folder must not swap the program under the cluster.
    let taskd = dir.join("taskd");
    let copied = fs::copy(&options.taskd, &taskd);
    copied.with_context(|| format!("failed to copy {}", options.taskd.display()))?;
    let faketime = Some(harness::faketime().context("libfaketime has gone")?);
    let failpoints = options.failpoints.clone();
    let program =
        Program { taskd, failpoints, faketime, retention: options.retention, holds_addresses: false };
    let played = play(options, &program, &dir, &interrupt);
    let wrong = !played.as_ref().is_ok_and(|results| results.violations.is_empty());
    if wrong || options.keep_logs.is_some() {
        let ours = || std::env::temp_dir().join(format!("faults-{}-logs", std::process::id()));
        let _ = fs::remove_file(dir.join("taskd"));
        crate::batch::keep(&dir, &options.keep_logs.clone().unwrap_or_else(ours))?;
    }
    if let Err(error) = removal::remove(&dir) {
        eprintln!("warning: failed to remove {}: {error}", dir.display());
    }
    played
}

fn play(
    options: &Options,
    program: &Program,
    dir: &Path,
    interrupt: &Interrupt,
    lateness: &mut Lateness,
) -> Result<TaskResults> {
    let noise = Noise::start();
    let begun = Instant::now();
    let say = |text: &str| println!("{:>7.1} s  {text}", begun.elapsed().as_secs_f64());
    let mut lab = Lab::start(1, dir, program, TIMING, interrupt)?;
    say("up: three nodes, three ZooKeeper servers");
    let mut workload = Workload::start(&lab.client, dir, options.seed, options.tasks)?;
    for (name, every_s, more) in SCHEDULES {
        // Some of them are not over when the next tick comes.
        let stalls = if name == "replacing" { 6 } else { 0 };
        add_schedule(&lab, &workload.shared, (name, every_s), stalls, more)?;
    }
    let lister = options.retention.map(|_| purged::Lister::start(&lab.client, &workload.shared));
    let mut violations = Vec::new();
    let mut faults: BTreeMap<String, u64> = BTreeMap::new();
    let mut random = StdRng::seed_from_u64(options.seed);
    let mut schedule = FaultSchedule::new(&options.only);
    while !workload.shared.is_done() {
        let Some(leader) = leader(&lab, &noise, lateness, &mut violations)? else { break };
        lab.interrupt.sleep(Duration::from_millis(random.random_range(500..PEACE_MS_MAX)))?;
        list(&lab.client, &workload.shared);
        let fault = schedule.deal(&mut random);
        workload.shared.turns.fetch_add(1, Ordering::Relaxed);
        let what = fault.play(&mut lab, leader, &mut random, &mut violations)?;
        *faults.entry(fault.name()).or_default() += 1;
        workload.shared.turns.fetch_add(1, Ordering::Relaxed);
        say(&format!(
            "{}: {what}; {} acknowledged",
            fault.name(),
            workload.shared.acknowledged.load(Ordering::Relaxed)
        ));
        for node in &mut lab.nodes {
            // The last rung, which a long pause may lead to; its init system starts it again.
            if let Some(status) = node.runs().then(|| node.ended()).transpose()?.flatten() {
                say(&format!("{} had ended ({status}) and is started again", node.name));
                node.start()?;
            }
        }
    }
    let healed_ns = boot_ns();
    say("the last fault is over, and nobody submits any more");
    let drained = drained(&mut lab, &mut workload, healed_ns, &mut violations)?;
    let lost = noise.within(healed_ns, boot_ns());
    violations.extend(lateness.check("Stuck: finishing all tasks", drained, STUCK + OWN_WORK, lost));
    say(&format!("everything is over {drained:.1?} after the last fault"));
    if let Some(lister) = lister {
        drop(lister);
        let (purged, all) = purged::audit(&lab.client, &workload.shared, &mut violations)?;
        say(&format!("{purged} of {all} tasks are purged, and their final states were compared"));
    }
    let schedules = SCHEDULES.iter().map(|(name, every_s, options)| {
        let all = options.contains(&"all");
        shown(&lab, name).map(|view| ScheduleView { every_s: *every_s, all, ..view })
    });
    let schedules = schedules.collect::<Result<Vec<_>>>()?;
    let (jobs, views) = (workload.shared.jobs(), workload.shared.views());
    let history = fs::read_to_string(&workload.shared.ledger.path)?;
    let report = check(Evidence { jobs: &jobs, history: &history, views: &views, schedules: &schedules });
    violations.extend(report.violations.iter().map(ToString::to_string));
    let led = history::check(&lab.histories(), TIMING);
    violations.extend(led.violations.iter().map(ToString::to_string));
    let count: u64 = faults.values().sum();
    let shared = &workload.shared;
    let table = format!(
        "seed {}: {report}\nfaults: {faults:?}\n{count} faults, {} epochs, {} replies lost on purpose, calls that failed by exit \
         code: {:?}\nthe last task was over {drained:.1?} after the last fault; {:.0} s in all",
        options.seed,
        led.epochs,
        shared.lost_replies.load(Ordering::Relaxed),
        lock(&shared.failed),
        begun.elapsed().as_secs_f64(),
    );
    if report.acknowledged < options.tasks && violations.is_empty() {
        violations.push(format!("only {} of {} tasks were acknowledged", report.acknowledged, options.tasks));
    }
    let summary = format!(
        "{} tasks, {count} faults under {} leaders in {:.0} s, {} violations",
        report.acknowledged,
        led.epochs,
        begun.elapsed().as_secs_f64(),
        violations.len()
    );
    Ok(TaskResults { violations, table: format!("{table}\n{summary}") })
}

/// Waits for a leader and returns its index. Adds a violation if there is none in time.
fn leader(
    lab: &Lab,
    noise: &Noise,
    lateness: &mut Lateness,
    violations: &mut Vec<String>,
) -> Result<Option<usize>> {
    let from = boot_ns();
    loop {
        lab.interrupt.check()?;
        let status = lab.client.status().ok();
        let took = between(from, boot_ns());
        let led = status.as_ref().and_then(|status| status.leader.as_ref().filter(|leader| leader.serving));
        if let Some(led) = led
            && let Some(index) = lab.nodes.iter().position(|node| node.name == led.node)
        {
            violations.extend(lateness.check(
                "Stuck: the election of a leader",
                took,
                STUCK,
                noise.within(from, boot_ns()),
            ));
            return Ok(Some(index));
        }
        if took > STUCK * WAIT_FACTOR {
            violations.push(format!("Stuck: no node has led for {took:.0?} without a fault"));
            return Ok(None);
        }
        std::thread::sleep(POLL);
    }
}

/// Adds a schedule whose commands run for `stalls` fifths of a second.
pub(crate) fn add_schedule(
    lab: &Lab,
    shared: &Shared,
    (name, every_s): (&str, u64),
    stalls: u32,
    more: &[&str],
) -> Result<()> {
    let cron = if every_s == 1 { "* * * * * *".to_owned() } else { format!("*/{every_s} * * * * *") };
    let (script, history) = (shared.script.to_string_lossy(), shared.ledger.path.to_string_lossy());
    let mut args = vec!["schedule", "add", name, "--cron", &cron];
    args.extend(more);
    let mut command = lab.client.command(&lab.client.addresses, &args);
    command.args(["--", "sh"]).args([&*script, &*history, name, &stalls.to_string(), "0", "-"]);
    process::run(&mut command, "").map(drop)
}

/// Pauses a schedule, and what it says of itself then.
pub(crate) fn shown(lab: &Lab, name: &str) -> Result<ScheduleView> {
    let mut command = lab.client.command(&lab.client.addresses, &["schedule", "show", name, "-o", "json"]);
    let (_, text) = process::ask(&mut command, STUCK).context("the schedules cannot be read")?;
    serde_json::from_str(&text).with_context(|| format!("what is this? {text}"))
}

#[derive(Deserialize)]
struct Page {
    tasks: Vec<View>,
}

/// Looks at the newest tasks.
fn list(client: &Client, shared: &Shared) {
    let mut command = client.command(&client.addresses, &["task", "list", "--limit", LISTED, "-o", "json"]);
    let answer = process::ask(&mut command, Duration::from_secs(20));
    // A look may meet a moment without a leader; the next one finds the same.
    let page = answer.and_then(|(_, text)| serde_json::from_str::<Page>(&text).ok());
    if let Some(page) = page {
        shared.seen(page.tasks);
    }
}

/// Waits until everything is over; how long that took from the last fault on.
fn drained(
    lab: &mut Lab,
    workload: &mut Workload,
    healed_ns: u64,
    violations: &mut Vec<String>,
) -> Result<Duration> {
    for (name, ..) in SCHEDULES {
        let paused = lab.interrupt.until(GIVE_UP, || {
            let args = ["schedule", "pause", name];
            let mut command = lab.client.command(&lab.client.addresses, &args);
            Ok(process::ask(&mut command, STUCK).filter(|(code, _)| *code == 0))
        })?;
        if paused.is_none() {
            bail!("schedule {name} cannot be paused");
        }
    }
    let mut late = false;
    loop {
        lab.interrupt.check()?;
        list(&lab.client, &workload.shared);
        let open = workload.shared.open();
        for view in &open {
            // Too old for the list, or purged.
            let mut command =
                lab.client.command(&lab.client.addresses, &["task", "show", &view.id, "-o", "json"]);
            let found = match process::ask(&mut command, STUCK) {
                Some((purged::NOT_FOUND, _)) => {
                    purged::final_states(&lab.client, &[&view.id]).unwrap_or_default()
                }
                answer => answer.and_then(|(_, text)| serde_json::from_str(&text).ok()).into_iter().collect(),
            };
            workload.shared.seen(found);
        }
        let open = workload.shared.open();
        let took = between(healed_ns, boot_ns());
        if open.is_empty() && workload.is_over() {
            return Ok(took);
        }
        if !late && took > (STUCK + OWN_WORK) * WAIT_FACTOR {
            late = true;
            for view in open.iter().take(10) {
                let args = ["task", "why", &view.id];
                let mut command = lab.client.command(&lab.client.addresses, &args);
                let why = process::ask(&mut command, STUCK).map(|(_, text)| text).unwrap_or_default();
                let name = view.spec.name.as_deref().unwrap_or_default();
                violations.push(format!(
                    "Stuck: {name} ({}) is {} {took:.0?} after the last fault: {}",
                    view.id,
                    view.state,
                    why.trim()
                ));
            }
        }
        if took > GIVE_UP {
            violations.push(format!("Stuck: the workload has not finished {took:.0?} after the last fault"));
            workload.give_up();
            return Ok(took);
        }
        lab.interrupt.sleep(Duration::from_millis(300))?;
    }
}
