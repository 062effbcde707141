//! Maintenance jobs with cleanups, workspaces, worker steps and gates, which operators disturb and resume during the faults.
//!
//! `jobs.toml` defines the jobs. Their commands and handlers write one history together with the [operators](operator) and
//! the [`reboots`], and [`check`] evaluates it.

pub(crate) mod check;
mod operator;
mod reboots;

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::Scope;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use checkers::journal;
use harness::cluster::Host;
use harness::{Client, Daemon, Interrupt};
use tooling::workspace::Workspace;

pub(super) use self::check::Report;
use self::operator::Operator;
pub(super) use self::reboots::Shutdown;
use super::query;
use crate::lab::{HEALTHY, Lab, PEOPLE};
use crate::tasks::{GIVE_UP, STUCK};

/// Pause between two changes of the configuration.
const CHANGE_EVERY: Duration = Duration::from_secs(5);
/// Pause between two reboots after the other faults, in which the affected runs finish.
const REBOOT_EVERY: Duration = Duration::from_secs(20);

/// The files and the configuration of the maintenance jobs.
#[derive(Debug)]
pub(super) struct Maintenance {
    dir: PathBuf,
    client: Client,
    /// The rest of the cluster configuration.
    base: String,
}

/// The Python worker, which is killed when it is dropped.
#[derive(Debug)]
pub(super) struct Worker {
    process: Daemon,
    command: Command,
}

impl Maintenance {
    /// Applies the first configuration, and starts a Python worker.
    pub(super) fn start(lab: &mut Lab, base: String) -> Result<(Self, Worker)> {
        let dir = lab.dir.join("maintenance");
        for name in ["resumed", "workspaces"] {
            fs::create_dir_all(dir.join(name))?;
        }
        fs::write(dir.join("step.sh"), include_str!("step.sh"))?;
        fs::write(dir.join("history"), "")?;
        // A failed suite keeps only the files at the top.
        fs::hard_link(dir.join("history"), lab.dir.join("maintenance.records"))?;
        // A Unix socket is reachable from every network namespace, and needs no token.
        let mut urls = Vec::new();
        for node in &mut lab.nodes {
            let socket = lab.dir.join(format!("{}.sock", node.name));
            node.configure(&|config| config.set_quoted("node.socket", &socket))?;
            node.use_boot_id()?;
            node.stop()?;
            node.start()?;
            urls.push(format!("unix:{}", socket.display()));
        }
        if let Err(last) = lab.healthy(0, 4 * HEALTHY)? {
            bail!("the cluster is not healthy after its nodes have restarted: {last}");
        }
        let maintenance = Self { dir, client: lab.client.clone(), base };
        let applied = lab.interrupt.until(STUCK, || Ok(maintenance.apply(0)?.then_some(())))?;
        applied
            .with_context(|| format!("failed to apply {}", maintenance.dir.join("cluster.toml").display()))?;

        let (root, mut command) = (Workspace::load()?.root, Host::on(&lab.net, PEOPLE).command("env"));
        command
            .args("python3 -B -m taskd_worker run maintenance:app".split(' '))
            .current_dir(root.join("tests/workers/apps"));
        command.env("PYTHONPATH", root.join("clients/python/src")).env("TASKD_URL", urls.join(","));
        command.env("SUITE_RECORDS", maintenance.dir.join("history"));
        let mut process = Daemon::new("worker", lab.dir.join("worker.log"));
        process.start(&mut command)?;
        Ok((maintenance, Worker { process, command }))
    }

    /// Kills the worker while it runs a step, and starts another. Call this after the other faults, because the step waits for the
    /// worker's lease to expire.
    pub(super) fn kill_worker(&self, worker: &mut Worker, interrupt: &Interrupt) -> Result<()> {
        let is_of_worker = |line: &&str| ["silence ", " migrate "].iter().any(|step| line.contains(step));
        let is_busy = || {
            let history = self.history()?;
            Ok(history.lines().rfind(is_of_worker).filter(|line| line.ends_with(" start")).map(drop))
        };
        if interrupt.until(GIVE_UP, is_busy)?.is_some() {
            worker.process.kill()?;
            self.record("- - ! killed")?;
            worker.process.start(&mut worker.command)?;
        }
        Ok(())
    }

    /// Applies a version of the jobs. Returns false if the cluster has not acknowledged it.
    fn apply(&self, version: u32) -> Result<bool> {
        let jobs = include_str!("jobs.toml")
            .replace("@DIR@", &self.dir.to_string_lossy())
            .replace("@VERSION@", &version.to_string())
            .replace("@ODD@", if version % 2 == 1 { "" } else { "# " });
        let path = self.dir.join("cluster.toml");
        fs::write(&path, format!("{}\n{jobs}", self.base))?;
        Ok(query(&self.client, &["config", "apply", &path.to_string_lossy()]).is_some())
    }

    /// Starts an operator for each job, and a thread that changes the configuration. After `stop`, each operator still completes its
    /// run, unless `abort` is set. Returns a function that waits for the threads.
    pub(super) fn spawn<'scope>(
        &'scope self,
        scope: &'scope Scope<'scope, '_>,
        seed: u64,
        [stop, abort]: [&'scope Interrupt; 2],
    ) -> impl FnOnce() -> Result<()> {
        let operators = check::JOBS
            .iter()
            .map(|job| scope.spawn(move || Operator::new(self, job.name, seed, abort).run(stop)));
        let mut threads: Vec<_> = operators.collect();
        threads.push(scope.spawn(move || {
            for version in (1..).take_while(|_| stop.sleep(CHANGE_EVERY).is_ok()) {
                if self.apply(version)? {
                    self.record("- - ! configured")?;
                }
            }
            Ok(())
        }));
        || threads.into_iter().try_for_each(|thread| thread.join().ok().context("an operator panicked")?)
    }

    /// Appends a line to the history, in one write.
    fn record(&self, line: &str) -> Result<()> {
        let mut history = File::options().append(true).open(self.dir.join("history"))?;
        Ok(history.write_all(format!("\t{line}\n").as_bytes())?)
    }

    fn history(&self) -> Result<String> {
        Ok(journal::plain_text(&fs::read_to_string(self.dir.join("history"))?))
    }

    /// Returns the latest workspace of a run, if it still exists.
    fn workspace(&self, run: &str) -> Option<PathBuf> {
        let path = fs::read_to_string(self.dir.join("workspaces").join(run)).ok()?;
        let is_in_lab = |path: &&Path| self.dir.parent().is_some_and(|lab| path.starts_with(lab));
        Some(Path::new(path.trim())).filter(is_in_lab).filter(|path| path.exists()).map(Path::to_owned)
    }

    /// Waits until every category has occurred, because a short suite may end its faults before that. Reboots nodes if necessary.
    pub(super) fn await_coverage(&self, lab: &mut Lab) -> Result<()> {
        let (interrupt, mut rebooted) = (lab.interrupt.clone(), Instant::now());
        let is_covered = || {
            interrupt.sleep(Duration::from_secs(1))?;
            let missing: Vec<_> = check::check(&self.history()?, "").missing().collect();
            if missing.contains(&check::REBOOT_FAILURES) && rebooted.elapsed() >= REBOOT_EVERY {
                self.reboot(lab, Shutdown::PowerCut)?;
                rebooted = Instant::now();
            }
            Ok(missing.is_empty().then_some(()))
        };
        interrupt.until(2 * GIVE_UP, is_covered).map(drop)
    }

    /// Checks the history after the operators have finished. `notices` are the messages that a target has accepted.
    pub(super) fn check(&self, notices: &str, interrupt: &Interrupt) -> Result<Report> {
        let mut report = check::check(&self.history()?, notices);
        let missing: Vec<_> =
            report.missing().map(|what| format!("Unexercised: there were no {what}")).collect();
        report.violations.extend(missing);
        let leaked = || report.succeeded.iter().find_map(|run| self.workspace(run));
        interrupt.until(STUCK, || Ok(leaked().is_none().then_some(())))?;
        let leak =
            leaked().map(|path| format!("Leak: {} remains after its run has succeeded", path.display()));
        report.violations.extend(leak);
        Ok(report)
    }
}
