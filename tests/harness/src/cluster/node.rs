//! One `taskd serve` process.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use super::{Host, NodeConfig, STATUS_WITHIN};
use crate::process::{self, Process};
use crate::{Client, Daemon, Interrupt, WallClock, forget_clock};

/// A node that can be restarted on the same data. Dropping it kills the daemon and its shims.
#[derive(Debug)]
pub struct Node {
    /// The node's id.
    pub id: String,
    /// The node's `IP:PORT`.
    pub address: String,
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// The binary of the next start.
    pub program: PathBuf,
    /// Arguments of the next start; `serve --config FILE` by default.
    pub arguments: Vec<String>,
    /// Additional environment variables of the next start.
    pub environment: BTreeMap<String, String>,
    /// The host that the node runs on.
    pub host: Host,
    /// The daemon, for signals, waiting and its log.
    pub process: Daemon,
    config: NodeConfig,
    config_path: PathBuf,
    clock: Option<WallClock>,
    was_started: bool,
}

impl Node {
    /// Writes the configuration into `dir`, which also receives the log. Does not start the node.
    pub fn new(config: NodeConfig, dir: &Path, program: &Path, host: Host) -> Result<Self> {
        let config_path = dir.join(format!("{}.toml", config.file));
        let mut node = Self {
            id: config.id.clone(),
            address: config.listen.clone(),
            data_dir: config.data_dir.clone(),
            program: program.to_owned(),
            arguments: vec!["serve".into(), "--config".into(), config_path.display().to_string()],
            environment: BTreeMap::new(),
            host,
            process: Daemon::new(&config.id, config_path.with_extension("log")),
            config,
            config_path,
            clock: None,
            was_started: false,
        };
        node.configure(|_| ())?;
        Ok(node)
    }

    /// Changes the configuration and rewrites its file.
    pub fn configure(&mut self, change: impl FnOnce(&mut NodeConfig)) -> Result<()> {
        change(&mut self.config);
        let path = &self.config_path;
        fs::write(path, self.config.to_string())
            .with_context(|| format!("failed to write {}", path.display()))
    }

    /// Returns the configuration.
    pub fn config(&self) -> &NodeConfig {
        &self.config
    }

    /// Returns the path of the configuration file.
    pub fn config_path(&self) -> &Path {
        &self.config_path
    }

    /// Returns the configured `IP:PORT` for HTTP, or an empty string.
    pub fn http(&self) -> &str {
        self.config.unquoted("http.listen").unwrap_or_default()
    }

    /// Replaces the arguments of the next start.
    pub fn typed(&mut self, arguments: &[&str]) {
        self.arguments = arguments.iter().map(|&argument| argument.to_owned()).collect();
    }

    /// Gives the node a wall clock of its own from the next start on. `library` is [`faketime`](crate::faketime).
    pub fn use_clock(&mut self, library: &Path) -> Result<()> {
        let clock = WallClock::create(self.config_path.with_extension("wall"))?;
        let variables =
            clock.environment(library).map(|(name, value)| (name.to_owned(), value.display().to_string()));
        self.environment.extend(variables);
        self.clock = Some(clock);
        Ok(())
    }

    /// Returns the clock that [`use_clock`](Self::use_clock) created.
    pub fn clock(&self) -> Result<&WallClock> {
        self.clock.as_ref().with_context(|| format!("{} has no clock of its own", self.id))
    }

    /// Starts the daemon without waiting for it.
    pub fn start(&mut self) -> Result<()> {
        self.start_with(|command| command)
    }

    /// Starts the daemon with a command that is changed for this start only.
    pub fn start_with(&mut self, change: impl FnOnce(Command) -> Command) -> Result<()> {
        let mut command = self.host.command(&self.program);
        command.args(&self.arguments).envs(&self.environment);
        self.process.start(&mut change(command))?;
        self.was_started = true;
        if let Some(clock) = &mut self.clock {
            clock.started(self.process.pid()?);
        }
        Ok(())
    }

    /// Returns whether the daemon was started and its exit has not been observed.
    pub fn runs(&self) -> bool {
        self.process.runs()
    }

    /// Kills the daemon and waits for its exit; its shims continue. Fails if it is not running.
    pub fn kill(&mut self) -> Result<()> {
        self.process.pid()?;
        self.process.kill()
    }

    /// Fails with the end of the log if the daemon has exited on its own.
    pub fn check_alive(&mut self) -> Result<()> {
        match self.process.ended()? {
            Some(status) => bail!("{} exited ({status}):\n{}", self.id, self.process.last_words()),
            None => Ok(()),
        }
    }

    /// Returns a client of this node alone, on its host.
    pub fn client(&self) -> Client {
        self.host.client(&self.program, vec![self.address.clone()], STATUS_WITHIN)
    }

    /// Waits until this node reports a serving leader. Fails immediately if the node exits.
    pub fn wait_leader(&mut self, within: Duration, interrupt: &Interrupt) -> Result<()> {
        let waited = self.client().wait("the election of a leader", within, interrupt, |status| {
            self.check_alive()?;
            Ok(status.and_then(|status| status.leader.as_ref()).is_some_and(|leader| leader.serving))
        });
        waited.map(drop).with_context(|| {
            format!("{} is not ready; its log ends:\n{}", self.id, self.process.last_words())
        })
    }

    /// Returns the processes that work for this node, except the daemon: the fork server, then the shims.
    pub fn helpers(&self) -> (Vec<Process>, Vec<Process>) {
        let daemon = self.process.pid().ok();
        let found = process::processes_with(&self.data_dir.to_string_lossy());
        found.into_iter().filter(|process| Some(process.pid) != daemon).partition(|process| {
            let name = fs::read_to_string(format!("/proc/{}/comm", process.pid));
            name.is_ok_and(|name| name.trim_end() == "taskd-shims")
        })
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // A node that never ran may share its directory with one that does.
        if !self.was_started {
            return;
        }
        if let Ok(pid) = self.process.pid() {
            let _ = self.process.kill();
            forget_clock(pid);
        }
        // Shims would otherwise run until their fence deadline.
        self.helpers().1.iter().for_each(Process::kill);
    }
}
