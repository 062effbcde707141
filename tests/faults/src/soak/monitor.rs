//! Observes a run: samples the resources, runs the checks every minute, and detects workloads that have stopped.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Result;
use harness::{Interrupt, lock};

use super::checks::{self, Counts, Schedules};
use super::leaders::Leaders;
use super::loads::Loads;
use super::resources::Resources;
use super::workers::Workers;
use crate::installed::journal::Journal;
use crate::installed::{self, Site};
use crate::vips::observer::Observer;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// The number of minutes without progress at which a workload has stopped. It exceeds the longest fault, the recovery from it, and
/// the longest backoff of a notification.
const IDLE_MINUTES_MAX: u32 = 3;

/// The observations of a run.
#[derive(Debug)]
pub(super) struct Monitor<'a> {
    pub(super) leaders: Leaders,
    pub(super) resources: Mutex<Resources>,
    pub(super) faults: AtomicUsize,
    loads: &'a Loads,
    journal: &'a Journal,
    eyes: Arc<Observer>,
    daemons: Mutex<Vec<Option<i32>>>,
    /// The number of samples at which all virtual IPs had a holder.
    held: AtomicUsize,
}

impl<'a> Monitor<'a> {
    pub(super) fn new(site: &Site, loads: &'a Loads, journal: &'a Journal, length: Duration) -> Result<Self> {
        let resources = Mutex::new(Resources::create(&site.lab.dir, &site.ground, length)?);
        let (leaders, faults, daemons, held) = Default::default();
        Ok(Self { leaders, resources, faults, loads, journal, eyes: Arc::clone(&site.eyes), daemons, held })
    }

    /// Records the current process IDs of the daemons and the Rust workers.
    pub(super) fn follow(&self, site: &Site, workers: &Workers) {
        *lock(&self.daemons) = site.lab.nodes.iter().map(|node| node.pid()).collect();
        lock(&self.resources).workers = workers.rust_pids();
    }

    /// Samples the resources until `stop` is set.
    pub(super) fn sample(&self, stop: &Interrupt) {
        while stop.sleep(SAMPLE_INTERVAL).is_ok() {
            let (at, daemons) = (self.journal.elapsed(), lock(&self.daemons).clone());
            self.held.fetch_add(usize::from(installed::is_held(&self.eyes)), Ordering::Relaxed);
            let sampled = lock(&self.resources).sample(at, &daemons, self.leaders.current());
            self.journal.tolerate("sample the resources", sampled);
        }
    }

    /// Reads the archive and paces the commands until `stop` is set.
    pub(super) fn read_archive(&self, stop: &Interrupt) {
        while stop.sleep(READ_INTERVAL).is_ok() {
            self.loads.pace_commands(self.journal.elapsed());
            let read = lock(&self.loads.history).read(&self.loads.dir, self.journal);
            self.journal.tolerate("read the archive", read);
        }
    }

    /// Checks the evidence and prints a line every minute, until `stop` is set. `is_complete` is set once all workloads run.
    pub(super) fn report(&self, is_complete: &Interrupt, stop: &Interrupt) {
        let (mut progress, journal) = (Progress::default(), self.journal);
        while stop.sleep(Duration::from_secs(60 - journal.elapsed().as_secs() % 60)).is_ok() {
            let Some(counts) = journal.tolerate("check the evidence", self.check(None)) else { continue };
            for name in if is_complete.is_set() { progress.stalled(&counts) } else { Vec::new() } {
                let minute = journal.elapsed().as_secs() / 60;
                journal.violation(format!(
                    "Stalled: no new {name} in the {IDLE_MINUTES_MAX} minutes before minute {minute}"
                ));
            }
            let [memory, descriptors, disk] = ["memory (MiB)", "descriptors", "data directory (MiB)"]
                .map(|what| lock(&self.resources).levels.latest(&format!("n1 {what}")));
            journal.say(&format!(
                "{}; n1: {memory:.1} MiB, {descriptors} descriptors, {disk:.1} MiB on disk; {} violations",
                self.describe(&counts),
                journal.count()
            ));
        }
    }

    /// Checks the evidence, and returns the work of each workload.
    pub(super) fn check(&self, end: Option<&Schedules>) -> Result<Counts> {
        let mut counts = checks::check(self.loads, &self.eyes, end, self.journal)?;
        counts.push(("responses of a leader", self.leaders.claims()));
        counts.push(("samples with all virtual IPs", self.held.load(Ordering::Relaxed)));
        Ok(counts)
    }

    /// Summarizes the faults and the work.
    pub(super) fn describe(&self, counts: &Counts) -> String {
        let sum = |suffix: &str| {
            counts.iter().filter(|(name, _)| name.ends_with(suffix)).map(|(_, count)| count).sum::<usize>()
        };
        let sum_of_sdks = |what| sum(&format!("{what} in Python")) + sum(&format!("{what} in TypeScript"));
        format!(
            "{} faults, {} terms, {} commands, {} ticks, {} worker tasks, {} runs, {} notifications, \
             {} cancelled runs, {} recoveries from a backlog, {} crashing handlers, {} outbox rows, {} workflows, \
             {} messages, {} children, {} Celery calls, {} large values, {} streams, {} live logs, \
             {} resumed functions, {} archived",
            self.faults.load(Ordering::Relaxed),
            self.leaders.terms(),
            sum("commands") + sum("outputs"),
            sum("ticks"),
            sum("tasks"),
            sum("runs"),
            sum("events"),
            sum("with a cleanup") + sum("forced cancels"),
            sum("from a backlog"),
            sum("crashing handlers"),
            sum("outbox rows"),
            sum("workflows"),
            sum("messages"),
            sum("children"),
            sum(" acks") + sum("Celery retries") + sum("Celery chains") + sum("Celery chords"),
            sum_of_sdks("large values"),
            sum_of_sdks("complete streams") + sum_of_sdks("complete streams of steps"),
            sum_of_sdks("live logs"),
            sum_of_sdks("resumed functions"),
            sum("archived"),
        )
    }
}

/// The count of each workload, and the number of minutes for which it has not changed.
#[derive(Debug, Default)]
struct Progress(BTreeMap<&'static str, (usize, u32)>);

impl Progress {
    /// Records the counts of one minute, and returns the workloads that have just reached [`IDLE_MINUTES_MAX`].
    fn stalled(&mut self, counts: &Counts) -> Vec<&'static str> {
        let mut stalled = Vec::new();
        for &(name, count) in counts {
            let idle =
                self.0.get(name).filter(|(before, _)| *before == count).map_or(0, |(_, idle)| idle + 1);
            self.0.insert(name, (count, idle));
            stalled.extend((idle == IDLE_MINUTES_MAX).then_some(name));
        }
        stalled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_workload_that_stops_is_reported_once() {
        let mut progress = Progress::default();
        let minutes =
            (0..10).map(|minute| vec![("steady", minute), ("slow", minute / 3), ("stopped", minute.min(4))]);
        let stalled: Vec<_> = minutes.flat_map(|counts| progress.stalled(&counts)).collect();
        assert_eq!(stalled, ["stopped"]);
    }
}
