//! Runs the application in `tests/workers/ordinary`: its database, its deployments, and the program that checks its work.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Daemon, Interrupt, Network, process};
use nix::sys::signal::Signal;
use serde::Deserialize;

use super::Tools;
use super::day::WITHIN;
use crate::installed::Site;
use crate::vips::ground::{CLIENT, FOREIGN};

/// The host of the worker whose tasks have a disconnect tolerance. Everything else runs on [`CLIENT`].
pub(super) const REMOTE: &str = FOREIGN;
/// The kind of the workflow that is suspended on purpose, which degrades the cluster while the work is held.
pub(super) const SUSPENDED: &str = "shop.suspended";
/// The flags of all workers. A deployment waits for long tasks, as it must for those with `on_lost = fail`.
const WORKER: &str = "-m taskd_worker run ordinary.shop:app --pool process --shutdown-timeout 10m";
/// The deadline of the checks of one round, each of which has its own deadline.
const CHECK_WITHIN: Duration = Duration::from_secs(300);

/// The result of `python -m ordinary`.
#[derive(Debug, Deserialize)]
pub(super) struct Verdict {
    pub(super) kinds: usize,
    /// An error for each kind of work that was harmed.
    pub(super) harm: Vec<String>,
    /// The effects that have occurred twice since the start of the run.
    pub(super) repeated: Vec<String>,
}

/// The application's processes. Dropping this kills them, and removing the network kills their children.
#[derive(Debug)]
pub(super) struct Application {
    /// The processes of the running deployments, oldest first.
    deployments: Vec<Vec<Daemon>>,
    database: Daemon,
    deployed: usize,
    round: usize,
    environment: Vec<(&'static str, String)>,
    /// The token of the latest deployment.
    token: String,
    python: PathBuf,
    dir: PathBuf,
    net: Arc<Network>,
    interrupt: Interrupt,
}

impl Application {
    /// Copies the programs, so that an edit does not change them during the run, and starts the database.
    pub(super) fn start(site: &Site, tools: &Tools) -> Result<Self> {
        let dir = site.lab.dir.clone();
        let mut copy = Command::new("cp");
        copy.args([
            "-r",
            "tests/workers/ordinary",
            "tests/workers/harness",
            "clients/python/src/taskd_worker",
        ]);
        process::run(copy.arg("tests/workers/ordinary/command.sh").arg(&dir).current_dir(&tools.root), "")?;
        fs::create_dir(dir.join("release"))?;
        for ledger in ["effects", "orders"].map(|name| dir.join(name)) {
            fs::write(&ledger, "")?;
            fs::set_permissions(ledger, Permissions::from_mode(0o666))?;
        }
        let paths = [
            ("PYTHONPATH", dir.clone()),
            // PostgreSQL's data is then removed with the run's directory.
            ("TMPDIR", dir.clone()),
            ("SUITE_DIRECTORY", dir.clone()),
            ("SUITE_TASKD", site.command_line()),
            ("SUITE_CERT", site.credentials.operator()),
            ("TASKD_CA_FILE", site.credentials.http_certificate()),
        ];
        let mut environment = Vec::from(paths.map(|(name, path)| (name, path.display().to_string())));
        environment.extend([("TASKD_URL", site.urls()), ("SUITE_ADDR", site.lab.client.addresses.join(","))]);
        let mut this = Self {
            deployments: Vec::new(),
            database: Daemon::new("database", dir.join("database.log")),
            deployed: 0,
            round: 0,
            environment,
            token: String::new(),
            python: tools.python.clone(),
            dir,
            net: Arc::clone(&site.lab.net),
            interrupt: site.lab.interrupt.clone(),
        };
        let mut command = this.command(CLIENT, "-m ordinary.database");
        this.database.start(command.arg(tools.postgres.path("")).arg(this.dir.join("postgres.log")))?;
        let ready = wait_for(&mut this.database, "ready ", 1, &this.interrupt)?;
        this.environment.push(("SUITE_DATABASE", ready.trim_start_matches("ready ").to_owned()));
        Ok(this)
    }

    fn command(&self, host: &str, line: &str) -> Command {
        let mut command = self.net.command(host, &self.python);
        command.args(line.split(' ')).current_dir(&self.dir).env_remove("PYTHONDONTWRITEBYTECODE");
        command.envs(self.environment.iter().cloned()).env("TASKD_BEARER", &self.token);
        command
    }

    /// Starts a web server and two workers beside the running ones, and waits until they are connected.
    pub(super) fn deploy(&mut self, token: &str) -> Result<()> {
        token.clone_into(&mut self.token);
        self.deployed += 1;
        let mut processes = Vec::new();
        for (role, host, flags) in [
            ("web", CLIENT, None),
            ("worker", CLIENT, Some("--queue default --concurrency 6")),
            ("remote", REMOTE, Some("--queue remote --concurrency 1 --no-relay")),
        ] {
            let name = format!("{role}-{}", self.deployed);
            let line =
                flags.map_or("-m ordinary.web".to_owned(), |flags| format!("{WORKER} {flags} --name {name}"));
            let mut process = Daemon::new(&name, self.dir.join(format!("{name}.log")));
            process.start(self.command(host, &line).env("SUITE_WORKER", &name))?;
            processes.push(process);
        }
        for process in &mut processes {
            wait_for(process, "is connected", 1, &self.interrupt)?;
        }
        self.deployments.push(processes);
        Ok(())
    }

    /// Stops the oldest deployment. Its long tasks continue for `linger`, and then finish.
    pub(super) fn retire(&mut self, linger: Duration) -> Result<()> {
        self.check_running()?;
        let processes = self.deployments.remove(0);
        processes.iter().try_for_each(|process| process.signal(Signal::SIGTERM))?;
        self.interrupt.sleep(linger)?;
        processes.iter().try_for_each(|process| self.release(process.name()))?;
        for mut process in processes {
            let what = format!("the exit of {}", process.name());
            let status = self.interrupt.poll(&what, WITHIN, || process.ended())?;
            ensure!(status.success(), "{} exited ({status}): {}", process.name(), process.last_words());
        }
        Ok(())
    }

    fn check_running(&mut self) -> Result<()> {
        self.deployments.iter_mut().flatten().chain([&mut self.database]).try_for_each(check_running)
    }

    pub(super) fn restart_database(&mut self) -> Result<()> {
        let starts = fs::read_to_string(self.database.log())?.matches("ready ").count();
        self.database.signal(Signal::SIGHUP)?;
        wait_for(&mut self.database, "ready ", starts + 1, &self.interrupt).map(drop)
    }

    /// Returns the number of effects so far that end with `event`.
    pub(super) fn count(&self, event: &str) -> Result<usize> {
        Ok(fs::read_to_string(self.dir.join("effects"))?.lines().filter(|line| line.ends_with(event)).count())
    }

    /// Returns true if the round's pipeline on a node has run its cleanup.
    pub(super) fn is_cleaned_up(&self, node: &str) -> Result<bool> {
        Ok(self.count(&format!("r{}.pipeline.{node} cleanup", self.round))? > 0)
    }

    /// Lets the held work on a node or a worker finish.
    pub(super) fn release(&self, place: &str) -> Result<()> {
        Ok(fs::write(self.dir.join(format!("release/r{}.{place}", self.round)), "")?)
    }

    /// Begins a new round with one piece of each kind of work that the feature level permits.
    pub(super) fn begin(&mut self, level: u64) -> Result<()> {
        self.round += 1;
        let verdict = self.call(&format!("begin r{} --level {level}", self.round))?;
        ensure!(verdict.harm.is_empty(), verdict.harm.join("; "));
        Ok(())
    }

    /// Releases the round's work, and waits for its results.
    pub(super) fn finish(&mut self) -> Result<Verdict> {
        self.release("all")?;
        let mut verdict = self.call(&format!("finish r{}", self.round))?;
        verdict.harm.extend(self.check_running().err().map(|error| error.to_string()));
        Ok(verdict)
    }

    fn call(&self, line: &str) -> Result<Verdict> {
        let output =
            process::output(&mut self.command(CLIENT, &format!("-m ordinary {line}")), CHECK_WITHIN)?;
        self.interrupt.check()?;
        serde_json::from_str(&output.stdout)
            .with_context(|| format!("ordinary {line} failed: {}", output.stderr))
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        // A killed server would leave its shared memory behind.
        let _ = self.database.stop(WITHIN);
    }
}

fn check_running(process: &mut Daemon) -> Result<()> {
    let status = process.ended()?;
    ensure!(status.is_none(), "{} exited ({status:?}): {}", process.name(), process.last_words());
    Ok(())
}

/// Waits until `count` lines of a process's log contain `text`, and returns the last of them.
fn wait_for(process: &mut Daemon, text: &str, count: usize, interrupt: &Interrupt) -> Result<String> {
    interrupt.poll(&format!("the line {text:?} of {}", process.name()), WITHIN, || {
        check_running(process)?;
        let log = fs::read_to_string(process.log())?;
        let lines = log.split_inclusive('\n').filter(|line| line.contains(text) && line.ends_with('\n'));
        Ok(lines.map(|line| line.trim_end().to_owned()).nth(count - 1))
    })
}
