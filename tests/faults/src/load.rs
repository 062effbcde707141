//! A light load while the faults go on: tasks through any node, and what became of them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::Result;
use harness::trace::Trace;
use harness::{Client, Interrupt, lock, process};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

/// Tasks that are submitted at once.
const SUBMITTERS: u64 = 2;
/// Between two of one submitter, at the most.
const PAUSE_MS_MAX: u64 = 700;
/// A submission outlives any fault.
const PATIENCE: Duration = Duration::from_secs(60);

/// The submitters. Dropping this ends them.
#[derive(Debug)]
pub(crate) struct Load {
    stop: Interrupt,
    acknowledged: Arc<Mutex<BTreeSet<String>>>,
    failed: Arc<Mutex<BTreeMap<i32, u64>>>,
    threads: Vec<JoinHandle<()>>,
    pub(crate) trace: Trace,
}

impl Load {
    pub(crate) fn start(client: &Client, dir: &Path, seed: u64) -> Result<Self> {
        let trace = Trace::create(dir)?;
        let mut load = Self {
            stop: Interrupt::default(),
            acknowledged: Arc::default(),
            failed: Arc::default(),
            threads: Vec::new(),
            trace: trace.clone(),
        };
        for n in 0..SUBMITTERS {
            let (client, trace, stop) = (client.clone(), trace.clone(), load.stop.clone());
            let (acknowledged, failed) = (Arc::clone(&load.acknowledged), Arc::clone(&load.failed));
            let mut random = StdRng::seed_from_u64(seed.wrapping_add(n));
            load.threads.push(thread::spawn(move || {
                while stop.sleep(Duration::from_millis(random.random_range(50..PAUSE_MS_MAX))).is_ok() {
                    let mut addresses = client.addresses.clone();
                    addresses.shuffle(&mut random);
                    // Mostly short ones, and some that outlive a failover.
                    let stalls = if random.random_ratio(1, 8) {
                        random.random_range(10..25)
                    } else {
                        random.random_range(0..4)
                    };
                    let patience = format!("{}s", PATIENCE.as_secs());
                    let mut command =
                        client.command(&addresses, &["task", "submit", "--submit-timeout", &patience]);
                    command.arg("--").args(trace.argv(stalls, None));
                    match process::ask(&mut command, PATIENCE + Duration::from_secs(20)) {
                        Some((0, id)) => drop(lock(&acknowledged).insert(id.trim().to_owned())),
                        other => *lock(&failed).entry(other.map_or(-1, |(code, _)| code)).or_default() += 1,
                    }
                }
            }));
        }
        Ok(load)
    }

    /// Ends the submitting; the ids that were acknowledged, and how many submissions failed, by exit code.
    pub(crate) fn finish(&mut self) -> (BTreeSet<String>, BTreeMap<i32, u64>) {
        self.stop.set();
        for thread in self.threads.drain(..) {
            // A panic there has been printed; what is missing then shows up as such.
            let _ = thread.join();
        }
        (lock(&self.acknowledged).clone(), lock(&self.failed).clone())
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.finish();
    }
}
