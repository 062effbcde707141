//! Failsafe mode: one long [`outage`] of ZooKeeper, and many short [`runs`] that combine an outage with other faults
//! and with changes of the set of machines.
//!
//! Both use the network and the observer of [`crate::vips`], and the checker of [`checkers::tasks`].

mod change;
mod machines;
mod operator;
mod outage;
mod plan;
mod run;
mod site;

use std::fs;
use std::path::Path;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use failpoints::Bug;
use harness::{Interrupt, lock};

use self::change::Change;
pub(crate) use self::operator::names;
use self::plan::Plan;
use self::run::{COUNTS, Outcome};
use crate::batch::copy_logs;
use crate::node::Program;
use crate::pace;
use crate::tasks::{Options, TaskResults, in_scratch_dir};

/// The default upper bound on concurrent runs. A run mostly waits, but [`pace`] admits fewer for a debug build.
const LABS: usize = 16;
/// The number of runs from which each of the [`COUNTS`] must be positive.
const REPRESENTATIVE: usize = 50;

/// Stops all servers of an ensemble for `length`, and checks that neither a client of a virtual IP nor a task notices.
///
/// # Errors
/// The cluster cannot be started, or the run is [interrupted](crate::Interrupted).
pub fn outage(options: &Options, length: Duration) -> Result<TaskResults> {
    in_scratch_dir(options, &|_, program, dir, interrupt| outage::run(length, program, dir, interrupt))
}

/// Runs `options.tasks` clusters with consecutive seeds, and prints a line for each. With `plants_bug`, the nodes accept promises
/// from a majority, and the only possible violation is that the checks fail to detect this.
///
/// # Errors
/// The daemon cannot be copied, or the run is [interrupted](crate::Interrupted).
pub fn runs(options: &Options, labs: Option<usize>, plants_bug: bool) -> Result<TaskResults> {
    let mut options = options.clone();
    if plants_bug {
        options.failpoints = format!("plant:{}", Bug::MajorityPromise.name());
    }
    in_scratch_dir(&options, &|options, program, dir, interrupt| {
        let (begun, queue, outcomes) = (Instant::now(), Mutex::new(0..options.tasks), Mutex::new(Vec::new()));
        // The lock is held while waiting, so that runs start one at a time.
        let next = || {
            let mut queue = lock(&queue);
            queue.next().filter(|_| pace::admit(interrupt).is_ok())
        };
        let work = || {
            while let Some(number) = next() {
                let outcome = one(options, number, program, dir, (interrupt, plants_bug));
                lock(&outcomes).push(outcome);
            }
        };
        thread::scope(|scope| {
            for _ in 0..labs.unwrap_or(LABS).clamp(1, options.tasks.max(1)) {
                scope.spawn(work);
            }
        });
        interrupt.check()?;
        Ok(summarize(&outcomes.into_inner().unwrap_or_default(), plants_bug, begun.elapsed()))
    })
}

/// Runs one seed, and retains its logs if it fails unexpectedly. A cluster that cannot be set up counts as a violation.
fn one(
    options: &Options,
    number: usize,
    program: &Program,
    scratch: &Path,
    (interrupt, plants_bug): (&Interrupt, bool),
) -> (Plan, Outcome) {
    let seed = options.seed.wrapping_add(number as u64);
    let (plan, name) = (Plan::new(seed), format!("seed-{seed}"));
    let dir = scratch.join(&name);
    let outcome = fs::create_dir(&dir)
        .map_err(Into::into)
        .and_then(|()| run::run(&plan, number, &dir, program, interrupt));
    let mut outcome = outcome
        .unwrap_or_else(|error| Outcome { violations: vec![format!("{error:#}")], ..Outcome::default() });
    if interrupt.is_set() {
        return (plan, outcome);
    }
    if plan.is_undisturbed() && !outcome.kept_everything {
        outcome.notes.push("did not keep everything during the outage alone".to_owned());
    }
    if options.keep_logs.is_some() || !plants_bug && !outcome.violations.is_empty() {
        let logs =
            crate::Options { keep_logs: options.keep_logs.clone(), ..crate::Options::default() }.logs();
        outcome.notes.extend(copy_logs(&dir, &logs.join(name)).err().map(|error| format!("{error:#}")));
    }
    // The scratch directory is removed in the end in any case.
    let _ = removal::remove(&dir);
    let violations: String = outcome.violations.iter().map(|text| format!("\n  VIOLATION: {text}")).collect();
    println!("seed {seed}: {plan}: counts {:?}; {}{violations}", outcome.counts, outcome.notes.join("; "));
    outcome.violations.iter_mut().for_each(|text| *text = format!("seed {seed}: {text}"));
    (plan, outcome)
}

fn summarize(runs: &[(Plan, Outcome)], plants_bug: bool, took: Duration) -> TaskResults {
    let count = |is: &dyn Fn(&Plan, &Outcome) -> bool| {
        runs.iter().filter(|(plan, outcome)| is(plan, outcome)).count()
    };
    let mut violations: Vec<_> = runs.iter().flat_map(|(_, outcome)| outcome.violations.clone()).collect();
    let mut table = String::new();
    for (index, name) in COUNTS.iter().enumerate() {
        let total: usize = runs.iter().map(|(_, outcome)| outcome.counts[index]).sum();
        table += &format!("{total:>5} {name}, in {} runs\n", count(&|_, outcome| outcome.counts[index] > 0));
        if total == 0 && runs.len() >= REPRESENTATIVE {
            violations.push(format!("the runs had no {name}"));
        }
    }
    let changes =
        Change::ALL.map(|change| format!("{} {change:?}", count(&|plan, _| plan.change == Some(change))));
    table += &format!("runs that changed the set of machines: {}\n", changes.join(", ").to_lowercase());
    let (doubled, overlapped) = (count(&|_, it| it.has_double_address), count(&|_, it| it.has_overlap));
    if plants_bug {
        violations.clear();
        if doubled == 0 || overlapped == 0 {
            violations.push(
                "the planted bug must cause both an address on two nodes and overlapping attempts".to_owned(),
            );
        }
    }
    table += &format!(
        "{} of {} runs that began with a total outage alone kept every service and attempt during it\n\
         {} runs ({} on ZooKeeper) in {took:.0?}: {doubled} with an address on two nodes, {overlapped} with overlapping attempts; {}",
        count(&|plan, outcome| plan.is_undisturbed() && outcome.kept_everything),
        count(&|plan, _| plan.is_undisturbed()),
        runs.len(),
        count(&|plan, _| plan.has_zookeeper),
        if plants_bug && violations.is_empty() {
            "the planted bug is detected".to_owned()
        } else {
            format!("{} violations", violations.len())
        },
    );
    TaskResults { violations, table }
}
