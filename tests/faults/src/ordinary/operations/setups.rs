//! Drains and reboots of a node on which a pipeline is between its setup and its cleanup.

use std::fs;
use std::path::PathBuf;

use anyhow::{Result, ensure};

use super::machines::{bring_back, power_on, shut_down};
use crate::ordinary::day::Day;

/// Drains a node without a deadline, which lets its pipeline finish, and then with one, which stops another pipeline.
pub(super) fn drain(day: &mut Day<'_>) -> Result<()> {
    let name = &day.name(day.holder(0)?);
    day.run(&["node", "drain", name])?;
    expect_state(day, name, "draining")?;
    day.application.release(name)?;
    day.wait(|day| expect_state(day, name, "drained"))?;
    if !day.application.is_cleaned_up(name)? {
        day.violation(&format!("{name} is drained, but a run has yet to undo its setup there"));
    }
    day.run(&["node", "undrain", name])?;

    let snapshot = Snapshot::begin(day, name)?;
    day.run(&["node", "drain", name, "--deadline", "2s"])?;
    day.wait(|day| expect_state(day, name, "drained"))?;
    snapshot.expect_effects(&STOPPED)?;
    day.await_run(
        &snapshot.run,
        "failed",
        &format!("node {name} was drained while step mount was in effect"),
    )?;
    day.run(&["node", "undrain", name])?;
    snapshot.resume(day)
}

/// Reboots a machine although its maintenance is still waiting for a pipeline, which must not continue without its setup.
pub(super) fn reboot_early(day: &mut Day<'_>) -> Result<()> {
    let node = day.holder(1)?;
    let name = &day.name(node);
    let snapshot = Snapshot::begin(day, name)?;
    day.vacating(node, |day| day.run(&["maintenance", "enter", name, "--no-wait"]).map(drop))?;
    day.application.release(name)?;
    day.wait(|day| {
        let is_cleaned_up = day.application.is_cleaned_up(name)?;
        let attempts = day.query(&["node", "show", name])?["attempts"].take();
        ensure!(is_cleaned_up && attempts == 1, "{name} still has other work");
        Ok(())
    })?;
    let status = day.attempt(&["maintenance", "status", name])?.stdout;
    if !status.contains(&snapshot.run) {
        day.violation(&format!("the maintenance does not wait for run {}: {status}", snapshot.run));
    }
    shut_down(day, node)?;
    power_on(day, node)?;
    day.await_run(&snapshot.run, "failed", &format!("node {name} rebooted while step mount was in effect"))?;
    snapshot.expect_effects(&STOPPED)?;
    bring_back(day, node)?;
    snapshot.resume(day)
}

fn expect_state(day: &Day<'_>, node: &str, expected: &str) -> Result<()> {
    let state = day.query(&["node", "show", node])?["state"].take();
    ensure!(state == expected, "{node} is {state} instead of {expected}");
    Ok(())
}

/// The effects of a run of `snapshot` that is stopped during its copy.
const STOPPED: [&str; 3] = ["setup", "start", "cleanup"];

/// A run of the job `snapshot`. It has a ledger of its own, because resuming it repeats effects.
#[derive(Debug)]
struct Snapshot {
    run: String,
    ledger: PathBuf,
}

impl Snapshot {
    /// Starts a run on a node, and waits for its copy, which is held.
    fn begin(day: &mut Day<'_>, node: &str) -> Result<Self> {
        let ledger = day.create_dir("ledger")?;
        let run =
            day.start_run("snapshot", &[&format!("ledger={}", ledger.display()), &format!("place={node}")])?;
        let this = Self { run, ledger };
        day.wait(|_| this.expect_effects(&["setup", "start"]))?;
        Ok(this)
    }

    /// Resumes the stopped run, which must repeat its setup.
    fn resume(&self, day: &mut Day<'_>) -> Result<()> {
        fs::create_dir(self.ledger.join("release"))?;
        fs::write(self.ledger.join("release/snapshot.all"), "")?;
        day.run(&["task", "retry", &self.run])?;
        day.await_run(&self.run, "succeeded", "")?;
        self.expect_effects(&[&STOPPED[..], &["setup", "start", "end", "cleanup"]].concat())
    }

    fn expect_effects(&self, expected: &[&str]) -> Result<()> {
        let text = fs::read_to_string(self.ledger.join("effects"))?;
        let found: Vec<_> = text.lines().map(|line| line.trim_start_matches("snapshot ")).collect();
        ensure!(found == expected, "run {} has the effects {found:?} instead of {expected:?}", self.run);
        Ok(())
    }
}
