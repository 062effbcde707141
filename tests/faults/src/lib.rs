//! A cluster of real processes in network namespaces, hundreds of faults, and what came of them.
//!
//! ```text
//!            ┌──────────────── a bridge, in a namespace, too ────────────────┐
//!      z1 z2 z3  Debian's ZooKeeper      n1 n2 n3  taskd serve      people: submissions, cluster status
//! ```
//!
//! Each host is a network namespace with processes of its own; a fault is a rule of nftables there, a signal, a missing
//! route, a wall clock that is off, a full disk, a missing program, a copied data directory. While the faults go on, tasks are submitted all the time. Afterwards
//!
//! - the histories that the nodes wrote are judged ([`checkers::history`]): safety, which no load of the machine excuses;
//! - the time until a leader served is measured from the *cause's end*, which is the fault itself while a majority of
//!   ZooKeeper and a healthy node remain; else when ZooKeeper had a leader again; else, for a fault that leaves nobody
//!   without it, the healing. A node that hears nothing, and is heard, keeps its session until its client gives the
//!   connection up after 2 T / 3: that is the cause's end then. A leader with a wrong clock goes on leading, and hands over
//!   seconds later: the time counts from there. Where ZooKeeper elects anew although the fault would not have it to, as on a
//!   machine that stood still, its election is a cause of its own, and is printed. The bound is T + tick + 0.5 s. A fault
//!   that misses it on a loaded machine is inconclusive, and is repeated alone (`lateness`);
//! - every stop, at random moments within faults, ends within 5 s and leaves no process;
//! - every acknowledged task becomes final, and no two attempts of one overlap.

#![expect(rustdoc::private_intra_doc_links, reason = "each suite's overview links to its private modules")]

mod act;
pub mod archive;
mod batch;
pub mod failsafe;
mod files;
mod installed;
mod kind;
mod lab;
mod lateness;
mod load;
mod machine;
mod node;
mod noise;
pub mod ordinary;
mod pace;
pub mod planted;
pub mod progress;
mod report;
mod round;
pub mod soak;
pub mod tasks;
mod time;
pub mod vips;
mod watch;
pub mod years;

use std::collections::VecDeque;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use checkers::history::Timing;
use clap::ValueEnum;
use harness::{Interrupt, lock, process};
use nix::sched::{CloneFlags, unshare};
use tooling::workspace::Profile;

use crate::batch::Batch;
use crate::node::Program;
use crate::noise::Noise;

pub use harness::Interrupted;
pub use kind::Kind;
pub use report::FaultResults;

/// Options of the faults in a network.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The daemon, built with fault injection
    pub taskd: PathBuf,
    /// True if the daemon is a debug build, which may miss latency bounds on a loaded machine
    pub dev: bool,
    /// Number of faults
    pub faults: usize,
    /// Seed of everything that is drawn
    pub seed: u64,
    /// Inject only these kinds
    pub only: Vec<Kind>,
    /// Clusters at a time
    pub labs: usize,
    /// Faults on one cluster before it is taken down and a new one starts
    pub batch: usize,
    /// Number of clusters with ZooKeeper's defaults, T = 4 s and tick 2 s; the others have 2 s and 500 ms
    pub default_timing: usize,
    /// Switch something on in every node, as in `plant:no-lease`: with a planted bug the run has to fail
    pub failpoints: String,
    /// Keep logs and histories here, not only after a violation
    pub keep_logs: Option<PathBuf>,
    /// Folder of the clusters' data while they run [default: /dev/shm if it is there]
    pub scratch: Option<PathBuf>,
}

impl Options {
    /// The kinds to draw from.
    pub(crate) fn kinds(&self) -> &[Kind] {
        if self.only.is_empty() { Kind::value_variants() } else { &self.only }
    }

    fn scratch(&self) -> PathBuf {
        let memory = Path::new("/dev/shm");
        let base = self.scratch.clone();
        base.unwrap_or_else(|| if memory.is_dir() { memory.to_owned() } else { std::env::temp_dir() })
            .join(format!("faults-{}", std::process::id()))
    }

    /// Returns the folder in which logs are kept.
    pub(crate) fn logs(&self) -> PathBuf {
        let ours = || std::env::temp_dir().join(format!("faults-{}-logs", std::process::id()));
        self.keep_logs.clone().unwrap_or_else(ours)
    }
}

/// Reason why this machine cannot inject the faults, if it cannot.
pub fn missing() -> Option<String> {
    if !nix::unistd::geteuid().is_root() {
        return Some("network namespaces need root".to_owned());
    }
    // In a thread of its own: this process stays where it is.
    if !thread::spawn(|| unshare(CloneFlags::CLONE_NEWNET).is_ok()).join().unwrap_or_default() {
        return Some("this root may not create network namespaces (a container?)".to_owned());
    }
    let works = |program: &str, arg: &str| {
        let mut command = Command::new(program);
        process::run(command.arg(arg), "").is_ok()
    };
    for (program, arg, package) in
        [("ip", "-V", "iproute2"), ("nft", "-v", "nftables"), ("setpriv", "--version", "util-linux")]
    {
        if !works(program, arg) {
            return Some(format!("{program} is missing: apt-get install {package}"));
        }
    }
    if let Some(reason) = harness::missing() {
        return Some(reason);
    }
    harness::faketime().is_none().then(|| "libfaketime is missing: apt-get install libfaketime".to_owned())
}

/// Runs all faults.
///
/// # Errors
/// A cluster could not be brought up or taken down, or somebody pressed Ctrl-C ([`Interrupted`]).
pub fn run(options: &Options) -> Result<FaultResults> {
    let interrupt = Interrupt::install()?;
    machine::sweep();
    let scratch = options.scratch();
    fs::create_dir_all(&scratch).with_context(|| format!("failed to create {}", scratch.display()))?;
    // Another build in the same folder must not swap the program under the clusters.
    let taskd = scratch.join("taskd");
    fs::copy(&options.taskd, &taskd)
        .with_context(|| format!("failed to copy {}", options.taskd.display()))?;
    let faketime = Some(harness::faketime().context("libfaketime has gone")?);
    let failpoints = options.failpoints.clone();
    let program = Program { taskd, failpoints, faketime, retention: None, holds_addresses: false };
    let noise = Noise::start();
    let done = batches(options, &interrupt, &|batch| {
        if !batch.repeated.is_empty() {
            pace::admit_repetition(&format!("{} faults, in lab {}", batch.faults, batch.number), &interrupt)?;
        }
        batch::run(batch, options, &program, &scratch, &noise, &interrupt)
    });
    if let Err(error) = removal::remove(&scratch) {
        eprintln!("warning: failed to remove {}: {error}", scratch.display());
    }
    done
}

/// Plays a batch, and returns its results and the batch that repeats its inconclusive faults.
type Play<'a> = &'a (dyn Fn(&Batch) -> Result<(FaultResults, Option<Batch>)> + Sync);

/// Plays all batches concurrently, and then the repetitions one at a time.
fn batches(options: &Options, interrupt: &Interrupt, play: Play<'_>) -> Result<FaultResults> {
    let queue = Mutex::new(deal(options));
    let (results, failure) = (Mutex::new(FaultResults::default()), Mutex::new(None));
    let repeats = Mutex::new(Vec::new());
    thread::scope(|scope| {
        for _ in 0..options.labs.max(1) {
            // The processes of a cluster end with the thread that started them.
            scope.spawn(|| {
                // Not locked while a batch is played.
                let next = || lock(&queue).pop_front();
                while let Some(batch) = next() {
                    match play(&batch) {
                        Ok((part, repeat)) => {
                            lock(&results).merge(part);
                            lock(&repeats).extend(repeat);
                        }
                        Err(error) => {
                            // The others end, too.
                            interrupt.set();
                            lock(&failure)
                                .get_or_insert(error.context(format!("lab {} failed", batch.number)));
                        }
                    }
                }
            });
        }
    });
    if let Some(error) = failure.into_inner().unwrap_or_default() {
        return Err(error);
    }
    let mut results = results.into_inner().unwrap_or_default();
    for batch in repeats.into_inner().unwrap_or_default() {
        let (part, _) = play(&batch).with_context(|| format!("lab {} failed", batch.number))?;
        results.merge(part);
    }
    Ok(results)
}

/// Splits the faults into clusters.
fn deal(options: &Options) -> VecDeque<Batch> {
    let quick = Timing {
        timeout: Duration::from_secs(2),
        margin: Duration::from_millis(600),
        tick: Duration::from_millis(500),
    };
    let default = Timing {
        timeout: Duration::from_secs(4),
        margin: Duration::from_millis(2_100),
        tick: Duration::from_secs(2),
    };
    let clusters = options.faults.div_ceil(options.batch.max(1)).max(options.labs.min(options.faults));
    // Faults last longer where T does: those clusters get half as many, and all end at about the same time.
    let weights: Vec<usize> =
        (0..clusters).map(|index| if index < options.default_timing { 1 } else { 2 }).collect();
    let total: usize = weights.iter().sum();
    let before = |index: usize| options.faults * weights[..index].iter().sum::<usize>() / total.max(1);
    (0..clusters)
        .map(|index| Batch {
            number: index + 1,
            faults: before(index + 1) - before(index),
            timing: if index < options.default_timing { default } else { quick },
            profile: Profile::from_dev_flag(options.dev),
            repeated: Vec::new(),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;
    use rand::rngs::StdRng;

    use super::*;
    use crate::kind::FaultSchedule;

    #[test]
    fn an_inconclusive_fault_is_repeated_alone_and_the_repetition_decides() {
        let s = Duration::from_secs;
        let options = Options { faults: 3, labs: 3, batch: 1, ..Options::default() };
        let plan = FaultSchedule::new(options.kinds()).deal(s(2), &mut StdRng::seed_from_u64(1));
        // Each row has the durations of the first pass and the repetition in lab 1, the batches, and the violation.
        let rows: [(_, _, &[_], _); 4] = [
            (3, 9, &[1, 2, 3], None),
            (9, 3, &[1, 2, 3, 10_001], None),
            (9, 4, &[1, 2, 3, 10_001], Some("lab 10001: late when repeated alone")),
            (99, 3, &[1, 2, 3], Some("lab 1: a failover took 99")),
        ];
        for (first, repetition, expected, violation) in rows {
            let finished = Mutex::new(Vec::new());
            let play = |batch: &Batch| {
                let took = match batch.number {
                    1 => first,
                    2 | 3 => 3,
                    _ => {
                        assert_eq!(
                            lock(&finished).len(),
                            3,
                            "the repetition must run after all other batches"
                        );
                        repetition
                    }
                };
                let (mut lateness, mut results) = (batch.lateness(), FaultResults::default());
                let late = lateness.check("a failover", s(took), s(3), s(60));
                results.close(&format!("lab {}", batch.number), late.as_slice(), 0, 0, 0);
                lock(&finished).push(batch.number);
                let inconclusive = lateness.is_inconclusive().then(|| plan.clone());
                Ok((results, batch.repetition(inconclusive.into_iter().collect())))
            };
            let results = batches(&options, &Interrupt::default(), &play).unwrap();
            lock(&finished).sort_unstable();
            assert_eq!(*lock(&finished), expected);
            let found = results.violations();
            assert_eq!(found.len(), usize::from(violation.is_some()), "{found:?}");
            assert!(violation.is_none_or(|text| found[0].starts_with(text)), "{found:?}");
        }
    }

    #[test]
    fn every_fault_is_dealt_to_some_cluster() {
        for (faults, labs, clusters) in [(500, 2, 10), (40, 2, 2), (1, 2, 1), (101, 1, 3)] {
            let line = format!("{faults} faults in {labs} labs");
            let batches = deal(&Options { faults, labs, batch: 50, default_timing: 1, ..Options::default() });
            assert_eq!(batches.len(), clusters, "{line}");
            assert_eq!(batches.iter().map(|batch| batch.faults).sum::<usize>(), faults, "{line}");
            assert_eq!(batches.iter().filter(|batch| batch.timing.timeout.as_secs() == 4).count(), 1);
        }
    }
}
