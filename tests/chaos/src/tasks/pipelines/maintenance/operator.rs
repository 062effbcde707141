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
use crate::tasks::{GIVE_UP, STUCK, purged};

/// Pause between two queries of a run.
const POLL_EVERY: Duration = Duration::from_millis(600);
/// The duration of a drain.
const DRAIN_FOR: Duration = Duration::from_secs(4);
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
    None,
}

const DISTURBANCES: [Disturbance; 6] = [
    Disturbance::Cancel,
    Disturbance::Timeout,
    Disturbance::ForcedCancel,
    Disturbance::Wipe,
    Disturbance::Drain,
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
        let status = self.until(&format!("the end of run {id}"), || {
            if !matches!(disturbance, Disturbance::None | Disturbance::Timeout)
                && let Some(node) = self.node_of_setup(id)?
            {
                self.abort.sleep(delay)?;
                self.disturb(id, std::mem::replace(&mut disturbance, Disturbance::None), &node)?;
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

    fn disturb(&self, id: &str, disturbance: Disturbance, node: &str) -> Result<()> {
        match disturbance {
            Disturbance::Cancel | Disturbance::Wipe => _ = self.ask(&["task", "cancel", id]),
            Disturbance::ForcedCancel => {
                self.record(id, "force")?;
                self.ask(&["task", "cancel", "--skip-cleanup", id]);
            }
            Disturbance::Drain => {
                if self.ask(&["node", "drain", node]).is_some() {
                    self.record(id, "drain")?;
                }
                self.abort.sleep(DRAIN_FOR)?;
                self.until(&format!("the end of the drain of {node}"), || {
                    Ok(self.ask(&["node", "undrain", node]))
                })?;
            }
            Disturbance::Timeout | Disturbance::None => {}
        }
        Ok(())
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
        let client = &self.site.client;
        let (code, text) = process::ask(&mut client.command(&client.addresses, args), STUCK)?;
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
