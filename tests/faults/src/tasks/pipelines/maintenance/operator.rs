//! An operator who starts one run of a job after another, disturbs it, and resumes it.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use harness::{Interrupt, process};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::Maintenance;
use super::check::JOBS;
use crate::tasks::pipelines::query;
use crate::tasks::{GIVE_UP, STUCK, View, purged};

/// Pause between two queries of a run.
const POLL_EVERY: Duration = Duration::from_millis(600);
/// The duration of a drain.
const DRAIN_FOR: Duration = Duration::from_secs(4);
/// The value of `node.slots` in the lab.
const SLOTS: &str = "8";
/// Number of times that one run is resumed.
const RESUMES_MAX: u64 = 3;

/// An action that follows the start of a run's first setup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disturbance {
    Cancel,
    /// A step hangs until the run's timeout.
    Timeout,
    /// A cancellation that skips the cleanups.
    ForcedCancel,
    /// A cancellation, after which the workspace is deleted.
    Wipe,
    /// A drain of the setup's node.
    Drain,
    /// A drain of that node whose deadline passes immediately.
    Deadline,
    /// A cancellation while another task occupies all slots of that node.
    FullSlots,
    None,
}

const DISTURBANCES: [Disturbance; 8] = [
    Disturbance::Cancel,
    Disturbance::Timeout,
    Disturbance::ForcedCancel,
    Disturbance::Wipe,
    Disturbance::Drain,
    Disturbance::FullSlots,
    Disturbance::Deadline,
    Disturbance::None,
];

/// The state of a run according to the cluster.
#[derive(Debug)]
struct Status {
    state: String,
    /// The reason for the state, or `?` if the run has been purged.
    note: String,
    /// The number of resumptions. Not set if the run has been purged.
    round: Option<u64>,
    awaits_approval: bool,
}

#[derive(Debug)]
pub(super) struct Operator<'a> {
    site: &'a Maintenance,
    job: &'static str,
    random: StdRng,
    abort: &'a Interrupt,
    resumes: usize,
}

impl<'a> Operator<'a> {
    pub(super) fn new(site: &'a Maintenance, job: &'static str, seed: u64, abort: &'a Interrupt) -> Self {
        Self { site, job, random: StdRng::seed_from_u64(seed ^ job.len() as u64), abort, resumes: 0 }
    }

    /// Plays the disturbances in turn until `stop` is set. Each job begins with another one.
    pub(super) fn run(mut self, stop: &Interrupt) -> Result<()> {
        let first = JOBS.iter().rev().position(|job| job.name == self.job).unwrap_or(0);
        for (number, disturbance) in DISTURBANCES.into_iter().cycle().enumerate().skip(first) {
            if stop.is_set() {
                break;
            }
            self.play(number, disturbance)?;
        }
        Ok(())
    }

    fn play(&mut self, number: usize, disturbance: Disturbance) -> Result<()> {
        let key = format!("{}-{number}", self.job);
        let mut args = vec!["task", "submit", "--job", self.job, "--idempotency-key", &key];
        if disturbance == Disturbance::Timeout {
            args.extend(["--param", "hang=true", "--run-timeout", "8s"]);
        }
        let id = &self.until(&format!("the submission of {key}"), || Ok(self.ask(&args)))?;
        let mut status = self.follow(id, disturbance)?;
        if let Some(path) = self.site.workspace(id).filter(|_| disturbance == Disturbance::Wipe) {
            // The node may be removing it too.
            let _ = removal::remove(path);
        }
        fs::write(self.site.dir.join("resumed").join(id), "")?;
        while let Some(round) =
            status.round.filter(|round| *round < RESUMES_MAX && status.state != "succeeded")
        {
            self.resume(id, round, &status.note, disturbance)?;
            status = self.follow(id, Disturbance::None)?;
        }
        Ok(())
    }

    /// Waits for the end of a round and records it. Disturbs and approves the run meanwhile.
    fn follow(&mut self, id: &str, mut disturbance: Disturbance) -> Result<Status> {
        let delay = Duration::from_millis(self.random.random_range(0..400));
        let mut blocker = None;
        let status = self.until(&format!("the end of run {id}"), || {
            if !matches!(disturbance, Disturbance::None | Disturbance::Timeout)
                && let Some(node) = self.node_of_setup(id)?
            {
                self.abort.sleep(delay)?;
                blocker = self.disturb(id, std::mem::replace(&mut disturbance, Disturbance::None), &node)?;
            }
            // Only cleanups can start on the full node, so a lost request would leave the run waiting.
            if blocker.is_some() {
                self.ask(&["task", "cancel", id]);
            }
            let Some(status) = self.status(id) else { return Ok(None) };
            if status.awaits_approval {
                self.record(id, "approve")?;
                self.ask(&["task", "signal", id, "switch"]);
            }
            Ok(Some(status)
                .filter(|it| ["succeeded", "failed", "cancelled", "timed_out"].contains(&&*it.state)))
        })?;
        self.record(id, &format!("end {} {}", status.state, status.note))?;
        if let Some(blocker) = &blocker {
            self.until(&format!("the end of task {blocker}"), || {
                self.ask(&["task", "cancel", blocker]);
                Ok(self.has_finished(blocker).then_some(()))
            })?;
        }
        Ok(status)
    }

    /// Returns the node of the run's first setup, once that has started.
    fn node_of_setup(&self, id: &str) -> Result<Option<String>> {
        let setups = JOBS.iter().filter(|job| job.name == self.job).flat_map(|job| job.setups);
        let prefixes: Vec<_> = setups.map(|setup| format!("{id} {} {} ", self.job, setup.name)).collect();
        let history = self.site.history()?;
        let rest = history.lines().find_map(|line| prefixes.iter().find_map(|it| line.strip_prefix(it)));
        Ok(rest.and_then(|rest| rest.split(' ').next()).map(str::to_owned))
    }

    /// Disturbs a run, and returns the task that fills the node's slots, if there is one.
    fn disturb(&self, id: &str, disturbance: Disturbance, node: &str) -> Result<Option<String>> {
        match disturbance {
            Disturbance::Cancel | Disturbance::Wipe => _ = self.ask(&["task", "cancel", id]),
            Disturbance::ForcedCancel => {
                self.record(id, "force")?;
                self.ask(&["task", "cancel", "--skip-cleanup", id]);
            }
            Disturbance::FullSlots => return self.fill_slots(id, node).map(Some),
            Disturbance::Drain | Disturbance::Deadline => {
                let mut args = vec!["node", "drain", node];
                args.extend((disturbance == Disturbance::Deadline).then_some("--deadline=100ms"));
                if self.ask(&args).is_some() {
                    self.record(id, "drain")?;
                }
                self.abort.sleep(DRAIN_FOR)?;
                self.until(&format!("the end of the drain of {node}"), || {
                    Ok(self.ask(&["node", "undrain", node]))
                })?;
            }
            Disturbance::Timeout | Disturbance::None => {}
        }
        Ok(None)
    }

    /// Submits a task that occupies all slots of a node until it is cancelled, waits for its start, and returns its ID.
    fn fill_slots(&self, id: &str, node: &str) -> Result<String> {
        let line = format!(
            "task submit --slots {SLOTS} --priority 100 --require node={node} --idempotency-key slots-{id}"
        );
        let args: Vec<_> = line.split(' ').collect();
        let (record, history) = (format!("{id} {} ! full {node}", self.job), self.site.dir.join("history"));
        let script = format!("echo '\t{record}' >>'{}'; exec sleep 600", history.display());
        let task = self.until(&format!("the submission of a task for all slots of {node}"), || {
            Ok(self.ask_with(&args, &["--", "sh", "-c", &script]))
        })?;
        self.until(&format!("the start of task {task}"), || {
            Ok((self.site.history()?.contains(&record) || self.has_finished(&task)).then_some(()))
        })?;
        Ok(task)
    }

    fn has_finished(&self, id: &str) -> bool {
        purged::final_states(&self.site.client, &[id]).is_ok_and(|views| views.iter().any(View::is_final))
    }

    /// Resumes a run whose round `round` has finished with `note`, and waits until the cluster shows that.
    fn resume(&mut self, id: &str, round: u64, note: &str, disturbance: Disturbance) -> Result<()> {
        let setup = JOBS.iter().find(|job| job.name == self.job).map_or("", |job| job.setups[0].name);
        let option: &[&str] = match self.resumes % 3 {
            _ if note.contains("--start-over") => &["--start-over"],
            _ if disturbance == Disturbance::Wipe => &[],
            0 => &["--current-definition"],
            1 => &["--from", setup],
            _ => &[],
        };
        self.resumes += 1;
        self.record(id, &format!("resume {}", option.join(" ")))?;
        let command = if option.is_empty() { ["task", "retry", id] } else { ["job", "resume", id] };
        self.until(&format!("the resumption of run {id}"), || {
            // A request without a response may have taken effect.
            Ok(match self.status(id).map(|status| status.round) {
                Some(current) if current != Some(round) => Some(()),
                Some(_) => self.ask(&[&command[..], option].concat()).map(drop),
                None => None,
            })
        })
    }

    /// Returns `None` if the cluster does not respond.
    fn status(&self, id: &str) -> Option<Status> {
        let Some(run) = query(&self.site.client, &["job", "status", id]) else {
            let view =
                purged::final_states(&self.site.client, &[id]).ok()?.pop().filter(|view| view.is_purged())?;
            return Some(Status {
                state: view.state,
                note: "?".to_owned(),
                round: None,
                awaits_approval: false,
            });
        };
        let is_open_gate =
            |step: &serde_json::Value| step["step"]["name"] == "approve" && step["state"] == "running";
        Some(Status {
            state: run["task"]["state"].as_str()?.to_owned(),
            note: run["task"]["note"].as_str().unwrap_or_default().replace('\n', " "),
            round: Some(run["round"].as_u64()?),
            awaits_approval: run["steps"].as_array()?.iter().any(is_open_gate),
        })
    }

    /// Returns the output of a command, or `None` if it fails, as it can during a fault.
    fn ask(&self, args: &[&str]) -> Option<String> {
        self.ask_with(args, &[])
    }

    /// Like [`ask`](Self::ask), with arguments that follow all options.
    fn ask_with(&self, args: &[&str], last: &[&str]) -> Option<String> {
        let client = &self.site.client;
        let (code, text) = process::ask(client.command(&client.addresses, args).args(last), STUCK)?;
        (code == 0).then(|| text.trim().to_owned())
    }

    fn record(&self, id: &str, event: &str) -> Result<()> {
        self.site.record(&format!("{id} {} ! {event}", self.job))
    }

    fn until<T>(&self, what: &str, mut ready: impl FnMut() -> Result<Option<T>>) -> Result<T> {
        let begun = Instant::now();
        while begun.elapsed() < GIVE_UP {
            if let Some(found) = ready()? {
                return Ok(found);
            }
            self.abort.sleep(POLL_EVERY)?;
        }
        bail!("Stuck: timed out after {GIVE_UP:?} waiting for {what}")
    }
}
