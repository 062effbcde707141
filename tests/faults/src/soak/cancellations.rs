//! Cancels runs of the job suite's maintenance jobs, or lets them time out, and checks that each setup is undone or reported.

use std::fs::{self, File, Permissions};
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use harness::{Daemon, Interrupt, lock};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::checks::{Counts, complete_lines};
use super::loads::Loads;
use super::sdks::{CURRENT, Sdks};
use crate::tasks::pipelines::maintenance::check;
use crate::tasks::pipelines::query;

pub(super) const JOBS: [&str; 3] = ["backup", "rolling", "fleet"];
/// The categories of the checker that must keep occurring.
const COUNTS: [&str; 4] =
    ["cancels with a cleanup", "timeouts with a cleanup", "forced cancels", "worker cleanups"];
/// The rules that apply only at the end, when all runs have finished and all notifications are delivered.
const FINAL_RULES: [&str; 2] = ["Unfinished", "NotUndone"];
/// The pause between two runs of a job.
const PAUSE: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const WITHIN: Duration = Duration::from_secs(240);

/// The way in which a run is ended. A step of each run hangs until then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    Cancel,
    Timeout,
    /// A cancellation that skips the cleanups.
    ForcedCancel,
}

/// The files and the configuration of the jobs.
#[derive(Debug)]
pub(super) struct Cancellations {
    /// The cluster configuration of the jobs.
    pub(super) config: String,
    history: PathBuf,
}

impl Cancellations {
    /// Creates the files of the steps, which run as an unprivileged user.
    pub(super) fn prepare(top: &Path) -> Result<Self> {
        let dir = top.join("maintenance");
        let (history, workspaces) = (dir.join("history"), dir.join("workspaces"));
        fs::create_dir_all(&workspaces)?;
        fs::set_permissions(&workspaces, Permissions::from_mode(0o777))?;
        fs::write(dir.join("step.sh"), include_str!("../tasks/pipelines/maintenance/step.sh"))?;
        fs::write(&history, "")?;
        fs::set_permissions(&history, Permissions::from_mode(0o666))?;
        fs::hard_link(&history, top.join("maintenance.records"))?;
        let config = include_str!("../tasks/pipelines/maintenance/jobs.toml")
            .replace("@DIR@", &dir.to_string_lossy())
            .replace("@VERSION@", "0")
            .replace("@ODD@", "");
        Ok(Self { config, history })
    }

    /// Starts the worker of the jobs' worker steps. Dropping the returned process kills it.
    pub(super) fn start_worker(&self, sdks: &Sdks) -> Result<Daemon> {
        let (mut worker, mut command) = (sdks.daemon("maintenance-worker"), sdks.command(CURRENT, "python3"));
        command.args("-m taskd_worker run maintenance:app --processes 1".split(' '));
        worker.start(command.env("SUITE_RECORDS", &self.history))?;
        Ok(worker)
    }

    /// Starts and ends one run of `job` after another until `stop` is set. Only `abort` abandons the current run.
    pub(super) fn operate(
        &self,
        job: &str,
        loads: &Loads,
        seed: u64,
        [stop, abort]: [&Interrupt; 2],
    ) -> Result<()> {
        let mut random = StdRng::seed_from_u64(seed ^ job.len() as u64);
        let endings = [Ending::Cancel, Ending::Timeout, Ending::ForcedCancel].into_iter().cycle();
        for (number, ending) in endings.enumerate().take_while(|_| stop.sleep(PAUSE).is_ok()) {
            let timeout = if ending == Ending::Timeout { "4s" } else { "10m" };
            let key = format!("{job}-{number}");
            let line = format!(
                "task submit --job {job} --param hang=true --run-timeout {timeout} --idempotency-key {key}"
            );
            let id = &abort.poll(&format!("the submission of {key}"), WITHIN, || {
                abort.sleep(POLL_INTERVAL)?;
                let task = query(&loads.client, &line.split(' ').collect::<Vec<_>>());
                Ok(task.and_then(|task| task["id"].as_str().map(str::to_owned)))
            })?;
            abort.sleep(Duration::from_millis(random.random_range(0..3_000)))?;
            let mut cancel = (ending != Ending::Timeout).then(|| vec!["task", "cancel", id]);
            if ending == Ending::ForcedCancel {
                self.record(&format!("{id} {job} ! force"))?;
                cancel = Some(vec!["task", "cancel", "--skip-cleanup", id]);
            }
            let run = abort.poll(&format!("the end of run {id}"), WITHIN, || {
                cancel.take_if(|args| query(&loads.client, args).is_some());
                abort.sleep(POLL_INTERVAL)?;
                Ok(lock(&loads.history).tasks.get(id).cloned())
            })?;
            let note = run.note.unwrap_or_default().replace('\n', " ");
            self.record(&format!("{id} {job} ! end {} {note}", run.state))?;
            // The cluster is degraded, and retains the run, until the setup is acknowledged.
            if note.contains("was not undone") && run.state != "cancelled" {
                abort.poll(&format!("the acknowledgment of run {id}"), WITHIN, || {
                    abort.sleep(POLL_INTERVAL)?;
                    Ok(query(&loads.client, &["task", "ack", id]))
                })?;
            }
        }
        Ok(())
    }

    /// Appends a line to the history, in one write.
    fn record(&self, line: &str) -> Result<()> {
        let mut history = File::options().append(true).open(&self.history)?;
        Ok(history.write_all(format!("\t{line}\n").as_bytes())?)
    }

    /// Returns the counts and the violations. `notices` are the messages that a notification target has accepted.
    pub(super) fn check(&self, notices: &str, is_final: bool) -> Result<(Counts, Vec<String>)> {
        Ok(evaluate(&complete_lines(&self.history)?, notices, is_final))
    }
}

fn evaluate(history: &str, notices: &str, is_final: bool) -> (Counts, Vec<String>) {
    let mut report = check::check(history, notices);
    report.violations.retain(|text| is_final || !FINAL_RULES.iter().any(|rule| text.starts_with(rule)));
    let summary = report.summary();
    let count = |name: &str| summary.split(", ").find_map(|it| it.strip_suffix(name)?.trim().parse().ok());
    (COUNTS.map(|name| (name, count(name).unwrap_or(0))).into(), report.violations)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cancelled_run_must_undo_its_setup() {
        let [setup, cleanup, end] =
            ["R backup stop n1 0 done\n", "R backup start n1 0 done\n", "R backup ! end cancelled \n"];
        let (counts, violations) = evaluate(&[setup, cleanup, end].concat(), "", true);
        assert_eq!((counts[0], counts[1].1, violations.len()), (("cancels with a cleanup", 1), 0, 0));
        assert!(evaluate(&[setup, end].concat(), "", true).1[0].starts_with("NotUndone"));
        assert!(evaluate(setup, "", true).1[0].starts_with("Unfinished"));
        assert_eq!(evaluate(setup, "", false).1, [""; 0]);
    }
}
