//! Plays faults on one cluster, from its start to its orderly end.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use checkers::history::{self, Timing};
use harness::{Interrupt, trace};
use nix::sys::signal::Signal;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tooling::workspace::Profile;

use crate::Options;
use crate::kind::{FaultSchedule, Plan};
use crate::lab::Lab;
use crate::lateness::{Lateness, Pass, WAIT_FACTOR};
use crate::load::Load;
use crate::node::Program;
use crate::noise::Noise;
use crate::report::{FaultResults, name};
use crate::round::{self, Outcome};
use crate::time::{between, boot_ns};

/// The fence of an attempt whose node stays silent (10 s), and what is queued behind it.
const FINAL: Duration = Duration::from_secs(60);
/// An effect every half a second is usual.
const PRAISED: Duration = Duration::from_secs(1);
/// Between two faults: a moment of work.
const PEACE: Duration = Duration::from_millis(300);
/// The offset of the number of a batch that repeats faults from the number of their first batch.
const REPEAT_OFFSET: usize = 10_000;

/// Faults for one cluster.
#[derive(Clone, Debug)]
pub(crate) struct Batch {
    /// Number of the batch, from 1.
    pub(crate) number: usize,
    pub(crate) faults: usize,
    pub(crate) timing: Timing,
    /// The daemon's profile.
    pub(crate) profile: Profile,
    /// The inconclusive faults of another batch, which are played instead of random ones.
    pub(crate) repeated: Vec<Plan>,
}

impl Batch {
    pub(crate) fn lateness(&self) -> Lateness {
        let pass = if self.repeated.is_empty() { Pass::First } else { Pass::Repeat };
        Lateness::for_profile(pass, self.profile)
    }

    /// Returns the batch that repeats the inconclusive faults of this one, if there are any.
    pub(crate) fn repetition(&self, repeated: Vec<Plan>) -> Option<Self> {
        let (number, faults) = (self.number + REPEAT_OFFSET, repeated.len());
        (faults > 0).then_some(Self { number, faults, timing: self.timing, profile: self.profile, repeated })
    }
}

/// Plays a batch, and returns the results and a batch of the inconclusive faults, if any. `scratch` is a folder of its own.
pub(crate) fn run(
    batch: &Batch,
    options: &Options,
    program: &Program,
    scratch: &Path,
    noise: &Noise,
    interrupt: &Interrupt,
) -> Result<(FaultResults, Option<Batch>)> {
    let number = batch.number;
    let dir = scratch.join(number.to_string());
    fs::create_dir_all(&dir).with_context(|| format!("failed to create {}", dir.display()))?;
    let begun = Instant::now();
    let mut results = FaultResults::default();
    let played = Lab::start(number, &dir, program, batch.timing, interrupt).and_then(|lab| {
        println!(
            "lab {number}: up after {:.1} s; {} faults, T = {:?}, tick {:?}, margin {:?}",
            begun.elapsed().as_secs_f64(),
            batch.faults,
            batch.timing.timeout,
            batch.timing.tick,
            batch.timing.margin
        );
        play(lab, batch, options, noise, &mut results)
    });
    if played.is_err() || !results.violations().is_empty() || options.keep_logs.is_some() {
        keep(&dir, &options.logs().join(number.to_string()))?;
    }
    // The whole scratch folder goes in the end; this one is large, and there may be many.
    let _ = removal::remove(&dir);
    Ok((results, batch.repetition(played?)))
}

/// Returns the faults that were inconclusive.
fn play(
    mut lab: Lab,
    batch: &Batch,
    options: &Options,
    noise: &Noise,
    results: &mut FaultResults,
) -> Result<Vec<Plan>> {
    let seed = options.seed.wrapping_mul(1_000_003).wrapping_add(batch.number as u64);
    let mut random = StdRng::seed_from_u64(seed);
    let mut schedule = FaultSchedule::new(options.kinds());
    let mut load = Load::start(&lab.client, &lab.dir, seed)?;
    let mut known = BTreeSet::new();
    let (mut inconclusive, mut last_conclusive) = (Vec::new(), None);
    for fault in 1..=batch.faults {
        lab.interrupt.sleep(PEACE)?;
        let place = format!("seed {} lab {} fault {fault}", options.seed, batch.number);
        let mut lateness = batch.lateness();
        let leader = match round::healthy(&mut lab, 0, noise, &mut lateness)? {
            Ok(health) => health.leader,
            Err(last) => {
                results.close(&place, &[format!("not healthy before the fault: {last}")], 0, 0, 0);
                break;
            }
        };
        let plan = batch.repeated.get(fault - 1).cloned();
        let plan = plan.unwrap_or_else(|| schedule.deal(lab.timing.timeout, &mut random));
        let begun = Instant::now();
        let outcome = round::play(&mut lab, &plan, leader, noise, &mut lateness, &mut known)
            .with_context(|| format!("{place}: {plan:?}"))?;
        println!("{}", line(batch.number, fault, &outcome, begun.elapsed()));
        for violation in &outcome.violations {
            println!("  VIOLATION at {}: {violation}", boot_ns());
        }
        results.add(&outcome, &format!("{place} ({}: {})", name(plan.kind), outcome.what));
        last_conclusive = (!outcome.is_inconclusive).then(|| plan.clone());
        inconclusive.extend(outcome.is_inconclusive.then_some(plan));
    }
    // The end of a batch is repeated with the fault that preceded it.
    if finish(lab, &mut load, batch, options, noise, &mut known, results)?.is_inconclusive() {
        inconclusive.extend(last_conclusive);
    }
    Ok(inconclusive)
}

/// Ends a batch: every acknowledged task becomes final, every node stops, nothing is left, and the histories are checked once
/// more.
fn finish(
    mut lab: Lab,
    load: &mut Load,
    batch: &Batch,
    options: &Options,
    noise: &Noise,
    known: &mut BTreeSet<String>,
    results: &mut FaultResults,
) -> Result<Lateness> {
    let (mut wrong, mut lateness) = (Vec::new(), batch.lateness());
    let (acknowledged, failed) = load.finish();
    let (mut tasks, over_ns) = (None, boot_ns());
    let all_final = || {
        let Ok(known) = lab.client.tasks() else { return Ok(None) };
        let unfinished = known.iter().filter(|task| !task.is_final()).count();
        tasks = Some(known);
        Ok((unfinished == 0).then_some(()))
    };
    if lab.interrupt.until(FINAL * WAIT_FACTOR, all_final)?.is_some() {
        let (took, lost) = (between(over_ns, boot_ns()), noise.within(over_ns, boot_ns()));
        wrong.extend(lateness.check_latency("finishing all tasks", took, FINAL, lost));
    } else {
        wrong.push(format!("not every task is final {:?} after the last fault", FINAL * WAIT_FACTOR));
    }
    match (load.trace.read(), &tasks) {
        (Ok(runs), Some(tasks)) => wrong.extend(trace::check(&runs, tasks, &acknowledged)),
        (Ok(_), None) => wrong.push("the tasks could not be listed, and were not checked".to_owned()),
        (Err(error), _) => wrong.push(format!("{error:#}")),
    }
    let (at_ns, told) = (boot_ns(), Instant::now());
    for node in lab.nodes.iter().filter(|node| node.runs()) {
        node.signal(Signal::SIGTERM)?;
    }
    for node in lab.nodes.iter_mut().filter(|node| node.runs()) {
        let stopped = node.wait(at_ns, told)?;
        wrong.extend(round::wrong_stop(&node.name, &stopped, noise, &mut lateness));
        if !stopped.status.is_some_and(|status| status.success()) {
            wrong.push(format!("{} ended with {:?} in the end", node.name, stopped.status));
        }
        results.stop(stopped.took);
    }
    let report = history::check(&lab.histories(), lab.timing);
    wrong.extend(report.violations.iter().map(ToString::to_string).filter(|text| known.insert(text.clone())));
    for violation in &wrong {
        println!("  VIOLATION in the end of lab {}: {violation}", batch.number);
    }
    println!(
        "lab {}: down; {} tasks acknowledged, {} of them succeeded, submissions that failed by exit code: {failed:?}",
        batch.number,
        acknowledged.len(),
        tasks.iter().flatten().filter(|task| task.state == "succeeded").count(),
    );
    let place = format!("seed {} lab {}, in the end", options.seed, batch.number);
    results.close(&place, &wrong, acknowledged.len() as u64, report.effects, report.epochs);
    Ok(lateness)
}

fn line(lab: usize, fault: usize, outcome: &Outcome, took: Duration) -> String {
    let mut text = format!(
        "lab {lab} #{fault:<3} {:<16} {}: leader back after {:.2} s",
        name(outcome.kind),
        outcome.what,
        outcome.back.as_secs_f64()
    );
    for (node, stopped) in &outcome.stops {
        let how = stopped.status.map_or("killed".to_owned(), |status| status.to_string());
        text += &format!("; {node} stopped after {:.2} s ({how})", stopped.took.as_secs_f64());
    }
    for ended in &outcome.ended {
        text += &format!("; {ended}");
    }
    if outcome.praised > PRAISED {
        text += &format!(
            "; its status said healthy {:.1} s before a leader served",
            outcome.praised.as_secs_f64()
        );
    }
    if outcome.is_inconclusive {
        text += "; inconclusive";
    }
    text + &format!(" ({:.1} s)", took.as_secs_f64())
}

/// Copies what people read: not ZooKeeper's own data, nor the output of tasks.
pub(crate) fn keep(from: &Path, to: &Path) -> Result<()> {
    copy_logs(from, to)?;
    println!("logs and histories: {}", to.display());
    Ok(())
}

/// Copies the files of a cluster's directory and the logs of its ZooKeeper servers.
pub(crate) fn copy_logs(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to).with_context(|| format!("failed to create {}", to.display()))?;
    for entry in fs::read_dir(from)?.flatten() {
        let (path, file) = (entry.path(), entry.file_name());
        if path.is_file() {
            fs::copy(&path, to.join(&file))?;
        } else if path.join("zoo.cfg").is_file() && path.join("log").is_file() {
            fs::copy(path.join("log"), to.join(format!("{}.log", file.to_string_lossy())))?;
        }
    }
    Ok(())
}
