//! Progress while a fault lasts: a matrix of partial failures, each longer than the fence and on a cluster of its own.
//!
//! ```text
//!   case ──► lab (site, network, disk)  ◄── user: submits tasks, requests the status
//!    │                                        │
//!    └─► oracle ──► rules ◄──────────────── record ◄── histories of tasks and nodes
//! ```
//!
//! The oracle and the rules are pure functions. A case mostly waits, so many run concurrently.

mod case;
mod delay;
mod disk;
mod lab;
mod network;
mod oracle;
mod play;
mod record;
mod report;
mod rules;
mod site;
mod user;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use failpoints::Bug;
use harness::{Interrupt, lock};

use self::case::{Case, Peer};
use self::lab::Lab;
use self::play::Outcome;
pub use self::report::ProgressResults;
use self::rules::Rule;
use self::site::Site;
pub(crate) use self::user::SCRIPT;
use crate::batch::copy_logs;
use crate::lateness::Pass;
use crate::noise::Noise;
use crate::pace;

/// The sample: for each rule of the product, the bug that disables it, and the case and the check that detect the bug.
const SAMPLE: [(Bug, &str, Rule); 7] = [
    (Bug::RestartFence, "power/follower/handovers", Rule::Fence),
    (Bug::IgnoreUnreachable, "leader-followers/both/drop", Rule::Survival),
    (Bug::IgnoreStall, "leader-zookeeper/out/mtu", Rule::Progress),
    (Bug::IgnoreTlsState, "tls/leader/denied", Rule::Exclusion),
    (Bug::KeepUnconfirmedStarts, "follower-nodes/in/firewall", Rule::Progress),
    (Bug::NoQuarantine, "follower-nodes/in/firewall", Rule::Progress),
    (Bug::HideStall, "nodes-zookeeper/out/mtu", Rule::Status),
];
/// Default upper bound on concurrent cases. On a small machine, [`pace`] admits fewer.
const LABS_MAX: usize = 32;

/// Options of the progress suite.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The daemon, built with fault injection
    pub taskd: PathBuf,
    /// Run only the cases whose names match one of these patterns
    pub only: Vec<String>,
    /// Run only the sample, with a shorter fence
    pub sample: bool,
    /// Run each case of the sample with the bug that it has to detect
    pub each_bug: bool,
    /// Use the keeper instead of ZooKeeper
    pub keeper: bool,
    /// Upper bound on concurrent cases
    pub labs: Option<usize>,
    /// Failpoints of every node, as in `plant:hide-stall`
    pub failpoints: String,
    /// Keep the logs of all cases here, not only those of failed cases
    pub keep_logs: Option<PathBuf>,
}

impl Options {
    /// Returns `tasks.fence_after`.
    fn fence(&self) -> Duration {
        Duration::from_secs(if self.sample || self.each_bug { 15 } else { 30 })
    }

    fn trials(&self) -> Result<Vec<Trial>> {
        let mut trials = Vec::new();
        if self.sample || self.each_bug {
            for (bug, name, rule) in SAMPLE {
                let case = Case::named(name).with_context(|| format!("there is no case {name}"))?;
                trials.push(Trial { case, bug: self.each_bug.then_some((bug, rule)) });
            }
            trials.dedup();
        } else {
            trials.extend(Case::all().into_iter().map(|case| Trial { case, bug: None }));
        }
        for pattern in &self.only {
            let is_known = trials.iter().any(|trial| trial.case.matches(pattern));
            ensure!(is_known, "no case matches {pattern:?}; --list prints their names");
        }
        trials.retain(|trial| self.only.is_empty() || self.only.iter().any(|only| trial.case.matches(only)));
        Ok(trials)
    }
}

/// One run of a case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Trial {
    case: Case,
    /// The injected bug, and the rule that has to fail.
    bug: Option<(Bug, Rule)>,
}

/// Describes the selected cases with their expectations, and the combinations that the matrix omits.
///
/// # Errors
/// A pattern matches no case.
pub fn list(options: &Options) -> Result<String> {
    let trials = options.trials()?;
    let cases = trials.iter().map(|trial| format!("{:<36} {}\n", trial.case, oracle::expect(trial.case)));
    let omitted = Case::combinations().filter(|_| trials.len() == Case::all().len());
    let omitted = omitted.filter_map(|case| Some(format!("{case:<36} omitted: {}\n", case.redundancy()?)));
    Ok(cases.chain(omitted).collect())
}

/// Runs the selected cases and prints a line for each. A case that cannot be set up counts as a violation.
///
/// # Errors
/// A pattern matches no case, the daemon cannot be copied, or the run is [interrupted](crate::Interrupted).
pub fn run(options: &Options) -> Result<ProgressResults> {
    let trials = options.trials()?;
    let interrupt = Interrupt::install()?;
    crate::machine::sweep();
    let places = crate::Options { keep_logs: options.keep_logs.clone(), ..crate::Options::default() };
    let (scratch, logs) = (places.scratch(), places.logs());
    fs::create_dir_all(&scratch).with_context(|| format!("failed to create {}", scratch.display()))?;
    // A concurrent build must not replace the binary under the clusters.
    let copy = Options { taskd: scratch.join("taskd"), ..options.clone() };
    let copied = fs::copy(&options.taskd, &copy.taskd);
    let results = copied.with_context(|| format!("failed to copy {}", options.taskd.display())).map(|_| {
        Suite { options: &copy, scratch: &scratch, logs: &logs, noise: Noise::start(), interrupt: &interrupt }
            .run(&trials)
    });
    if let Err(error) = removal::remove(&scratch) {
        eprintln!("warning: failed to remove {}: {error}", scratch.display());
    }
    interrupt.check()?;
    results
}

/// The state that all labs share.
struct Suite<'a> {
    options: &'a Options,
    scratch: &'a Path,
    logs: &'a Path,
    noise: Noise,
    interrupt: &'a Interrupt,
}

impl Suite<'_> {
    fn run(&self, trials: &[Trial]) -> ProgressResults {
        let labs = self.options.labs.unwrap_or(LABS_MAX).clamp(1, trials.len().max(1));
        println!("{} cases, up to {labs} at a time; times are seconds since the fault began", trials.len());
        println!("{}", report::HEADER);
        let (begun, queue) = (Instant::now(), Mutex::new(trials.iter().enumerate()));
        let results = Mutex::new(ProgressResults::default());
        let next = || {
            // The lock is held while waiting, so that cases are admitted one at a time.
            let mut queue = lock(&queue);
            let next = queue.next()?;
            let admitted = if trials.len() > SAMPLE.len() {
                pace::admit(self.interrupt)
            } else {
                self.interrupt.check()
            };
            admitted.ok().map(|()| next)
        };
        let work = || {
            let mut site = None;
            while let Some((number, trial)) = next() {
                let outcome = self.trial(number, trial, Pass::First, &mut site);
                if !self.interrupt.is_set() {
                    println!("{}", lock(&results).add(trial, &outcome));
                }
            }
        };
        thread::scope(|scope| {
            for _ in 0..labs {
                scope.spawn(work);
            }
        });
        let mut results = results.into_inner().unwrap_or_default();
        for (number, trial) in (trials.len()..).zip(results.inconclusive()) {
            if pace::admit_repetition(&trial.to_string(), self.interrupt).is_err() {
                break;
            }
            println!("{}", results.add(&trial, &self.trial(number, &trial, Pass::Repeat, &mut None)));
        }
        results.finish(begun.elapsed(), self.logs)
    }

    /// Runs a trial on the site in `spare` or on a new one. Leaves the site there unless the fault may still be in effect.
    fn trial(&self, number: usize, trial: &Trial, pass: Pass, spare: &mut Option<Site>) -> Result<Outcome> {
        let mut options = self.options.clone();
        if let Some((bug, _)) = trial.bug {
            options.failpoints = format!("plant:{}", bug.name());
        }
        let site = match spare.take().filter(|site| site.suits(trial.case)) {
            Some(site) => site,
            None => Site::start(number, trial.case, &options, self.scratch, self.interrupt)?,
        };
        let outcome = site.net.on(Peer::Client.name(), || {
            let name = format!("case-{number}");
            let mut lab = Lab::prepare(&name, trial.case, &options, &site, self.scratch, self.interrupt)?;
            let outcome = play::play(trial.case, &mut lab, options.fence(), &self.noise, pass);
            let passed = outcome.as_ref().is_ok_and(|outcome| trial.passed(outcome));
            if options.keep_logs.is_some() || !passed && !self.interrupt.is_set() {
                let logs = self.logs.join(trial.to_string().replace(['/', ' '], "_"));
                [lab.cluster.dir(), site.dir.path()].into_iter().try_for_each(|dir| copy_logs(dir, &logs))?;
            }
            outcome
        })??;
        *spare = Some(site);
        Ok(outcome)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sample_runs_each_case_once_or_once_per_bug() {
        let count = |options: Options| options.trials().map(|trials| trials.len()).ok();
        assert_eq!(count(Options { sample: true, ..Options::default() }), Some(6));
        assert_eq!(count(Options { each_bug: true, ..Options::default() }), Some(7));
        assert_eq!(
            count(Options { only: vec!["disk/*".into(), "tls/*".into()], ..Options::default() }),
            Some(8)
        );
        assert_eq!(count(Options { only: vec!["disk".into()], ..Options::default() }), None);
    }
}
