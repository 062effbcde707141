//! Tasks that are submitted and run all the time, the epoch, and the virtual IP: what a change of the encryption must not touch.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use harness::client::{Leader, Submission};
use harness::trace::{self, Trace};
use harness::{Client, Interrupt, lock};

use super::address::Address;
use super::lab::{Lab, NODES};

/// Start of the names of all tasks, and what each of them is given. Neither must be read on the network.
pub(super) const NAME: &str = "quarterly-ledger";
pub(super) const PAYLOAD: &str = "account=4711-0815";
/// Pause between two submissions of one submitter.
const PAUSE: Duration = Duration::from_millis(150);
/// A submission waits for a leader no longer.
const ACCEPTED: Duration = Duration::from_secs(20);
/// Time for the last tasks to end.
const FINAL: Duration = Duration::from_secs(30);

#[derive(Default)]
struct Seen {
    accepted: BTreeSet<String>,
    failed: Vec<String>,
}

/// The submitters. Dropping this ends them.
pub(super) struct Load {
    trace: Trace,
    seen: Arc<Mutex<Seen>>,
    /// Each submitter's machine, and how to end the submitter.
    threads: Vec<(&'static str, Interrupt, JoinHandle<()>)>,
    leader: Leader,
    address: Address,
}

impl Load {
    /// Submits tasks on every node.
    pub(super) fn start(lab: &Lab, leader: Leader) -> Result<Self> {
        let trace = Trace::create(&lab.path(""))?;
        let address = Address::watch(lab)?;
        let mut load = Self { trace, seen: Arc::default(), threads: Vec::new(), leader, address };
        for node in NODES {
            load.submit(node, lab.client(node));
        }
        Ok(load)
    }

    /// Submits tasks from `host` too.
    pub(super) fn submit(&mut self, host: &'static str, client: Client) {
        let (trace, seen, stop) = (self.trace.clone(), Arc::clone(&self.seen), Interrupt::default());
        let stopped = stop.clone();
        let submitter = thread::spawn(move || {
            for number in 0_u32.. {
                // Mostly short ones, and some that live through several steps.
                let mut argv = trace.argv(if number % 8 == 7 { 30 } else { number % 4 }, None);
                argv.extend([String::new(), PAYLOAD.to_owned()]);
                match client.submit(&Submission { name: format!("{NAME}-{number}"), argv }, ACCEPTED) {
                    Ok(id) => drop(lock(&seen).accepted.insert(id)),
                    Err(error) => lock(&seen).failed.push(format!("{error:#}")),
                }
                if stopped.sleep(PAUSE).is_err() {
                    break;
                }
            }
        });
        self.threads.push((host, stop, submitter));
    }

    /// Submits no more tasks from `host`.
    pub(super) fn leave(&mut self, host: &str) {
        self.end(|submitter| submitter == host);
    }

    /// Returns the number of tasks that were accepted until now.
    pub(super) fn accepted(&self) -> usize {
        lock(&self.seen).accepted.len()
    }

    /// Checks that every submission was accepted, that no attempt ran beside or after another one, that the leader and its epoch
    /// are the same, and that the virtual IP has not moved.
    pub(super) fn undisturbed(&self, lab: &Lab) -> Result<()> {
        let Seen { failed, .. } = &*lock(&self.seen);
        ensure!(failed.is_empty(), "{} submissions failed: {}", failed.len(), failed.join("; "));
        self.address.has_stayed(lab)?;
        let overlaps = trace::overlaps(&self.trace.read()?);
        ensure!(overlaps.is_empty(), "{}", overlaps.join("; "));
        let leader = lab.client(NODES[0]).leader()?;
        ensure!(leader.as_ref() == Some(&self.leader), "{:?} led, and now {leader:?}", self.leader);
        Ok(())
    }

    /// Ends the submitting, waits for the last task, and compares what the tasks' processes wrote down with what the cluster says:
    /// each task has run once, and succeeded. Returns their number.
    pub(super) fn finish(mut self, lab: &Lab) -> Result<usize> {
        self.undisturbed(lab)?;
        self.end(|_| true);
        let ids = lock(&self.seen).accepted.clone();
        let client = lab.client(NODES[0]);
        lab.wait("the end of every task", FINAL, |_| Ok(client.unfinished(&ids)?.is_empty()))?;
        let (runs, tasks) = (self.trace.read()?, client.tasks()?);
        let mut wrong = trace::explain(&runs, &tasks, &ids).violations;
        let unsuccessful = tasks.iter().filter(|task| task.state != "succeeded");
        wrong.extend(unsuccessful.map(|task| format!("task {} is {}", task.id, task.state)));
        // An attempt whose start was lost with its connection has not run, and another one follows.
        let mut ran: Vec<_> = runs.iter().map(|run| &run.task).collect();
        ran.sort();
        if !ran.into_iter().eq(&ids) {
            wrong.push(format!("{} tasks were accepted, and {} attempts have run", ids.len(), runs.len()));
        }
        if wrong.is_empty() { Ok(ids.len()) } else { bail!("{}", wrong.join("\n  ")) }
    }

    fn end(&mut self, chosen: impl Fn(&str) -> bool) {
        let ending: Vec<_> = self.threads.extract_if(.., |(name, ..)| chosen(name)).collect();
        ending.iter().for_each(|(_, stop, _)| stop.set());
        for (_, _, thread) in ending {
            // A panic there has been printed; what is missing then shows up as such.
            let _ = thread.join();
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.end(|_| true);
    }
}
