//! Exclusive access to this machine's services for one command, with progress reports and bounded waits.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::{Instant, sleep};

use crate::{Error, files, process};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The duration of a wait before its reason is reported, and the minimum interval between two reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// The timeout for an external command. It covers a node that drains its tasks, and a restore of a full log.
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(900);

/// The instruction for a machine that has the remains of another installation.
pub(super) const START_OVER: &str =
    "To discard that installation, see \"Start over\" in /usr/share/doc/taskd-node/guides/install.md";

/// The progress of a command.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// A step begins.
    Step(&'a str),
    /// The current step is waiting for this reason, or needs this action from the operator.
    Detail(&'a str),
}

/// The options that all commands share.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The timeout for each wait.
    pub timeout: Duration,
    /// The time at which the command began, in milliseconds since 1970.
    pub now_ms: u64,
    /// Whether the command only reports its plan.
    pub is_dry_run: bool,
    /// Receives the progress.
    pub report: fn(Event<'_>),
}

/// A bounded wait for a condition.
#[derive(Debug)]
pub(super) struct Wait {
    options: Options,
    begun: Instant,
    reported_at: Instant,
    reported: Option<Error>,
}

impl Wait {
    fn begin(options: Options) -> Self {
        let begun = Instant::now();
        Self { options, begun, reported_at: begun, reported: None }
    }

    /// Pauses after an attempt that failed for `reason`. Fails once the timeout or `limit` has expired.
    pub(super) async fn pause(&mut self, reason: Error, limit: Duration) -> Result<(), Error> {
        let timeout = self.options.timeout.min(limit);
        if self.begun.elapsed() >= timeout {
            return Err(Error::Failed(format!(
                "timed out after {}: {reason}\nhint: repeat this command to continue",
                text::span(timeout)
            )));
        }
        if self.reported_at.elapsed() >= REPORT_INTERVAL && self.reported.as_ref() != Some(&reason) {
            (self.options.report)(Event::Detail(&reason.to_string()));
            self.reported_at = Instant::now();
            self.reported = Some(reason);
        }
        sleep(POLL_INTERVAL).await;
        Ok(())
    }

    async fn repeat<T>(
        mut self,
        limit: Duration,
        mut attempt: impl AsyncFnMut() -> Result<T, Error>,
    ) -> Result<T, Error> {
        loop {
            match attempt().await {
                Ok(value) => return Ok(value),
                Err(reason) => self.pause(reason, limit).await?,
            }
        }
    }
}

/// The local machine, locked against other setup commands.
#[derive(Debug)]
pub(super) struct Host {
    options: Options,
    lock: File,
}

impl Host {
    pub(super) async fn lock(options: Options) -> Result<Self, Error> {
        require_root()?;
        if !Path::new("/run/systemd/system").exists() {
            let message = "this command requires systemd. To set up a cluster without it, see \
                 guides/own-zookeeper.md in the manual";
            return Err(Error::Failed(message.to_owned()));
        }
        (options.report)(Event::Step("Checking this machine"));
        let lock =
            Wait::begin(options).repeat(Duration::MAX, async || files::lock(Path::new("/etc"))).await?;
        Ok(Self { options, lock })
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.options.now_ms
    }

    pub(super) fn step(&self, text: &str) {
        (self.options.report)(Event::Step(text));
    }

    pub(super) fn detail(&self, text: &str) {
        (self.options.report)(Event::Detail(text));
    }

    pub(super) fn begin_wait(&self) -> Wait {
        Wait::begin(self.options)
    }

    /// Repeats `attempt` until it succeeds or the timeout expires. Its error is the reason for the wait.
    pub(super) async fn wait<T>(&self, attempt: impl AsyncFnMut() -> Result<T, Error>) -> Result<T, Error> {
        self.wait_up_to(Duration::MAX, attempt).await
    }

    /// Like [`wait`](Self::wait), for a condition that needs the operator unless it passes within `limit`.
    pub(super) async fn wait_up_to<T>(
        &self,
        limit: Duration,
        attempt: impl AsyncFnMut() -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.begin_wait().repeat(limit, attempt).await
    }

    /// Prepares another command of this binary. The caller's `TASKD_*` variables do not affect it.
    pub(super) fn taskd(&self, arguments: &[&str]) -> Result<Command, Error> {
        let mut command = self.command(&std::env::current_exe().map_err(Error::of)?, arguments)?;
        command.env_clear();
        Ok(command)
    }

    pub(super) async fn systemctl(&self, arguments: &[&str]) -> Result<(), Error> {
        process::run(&mut self.command(Path::new("systemctl"), arguments)?, COMMAND_TIMEOUT).await
    }

    /// Fails unless the package `name`, which contains a unit of the same name, is installed.
    pub(super) async fn require_package(&self, name: &str) -> Result<(), Error> {
        let found = self.systemctl(&["cat", name]).await;
        found.map_err(|_| Error::Failed(format!("{name}.service not found: install the package {name}")))
    }

    /// Enables a unit, and starts it. Restarts it if `restart` is set.
    pub(super) async fn start(&self, unit: &str, restart: bool) -> Result<(), Error> {
        self.systemctl(&["enable", unit]).await?;
        self.systemctl(&[if restart { "restart" } else { "start" }, unit]).await
    }

    /// The child inherits the lock as its standard input. If this process is killed, a repeated command
    /// therefore waits for the child.
    fn command(&self, binary: &Path, arguments: &[&str]) -> Result<Command, Error> {
        let mut command = Command::new(binary);
        command.args(arguments).stdin(self.lock.try_clone().map_err(Error::of)?);
        Ok(command)
    }
}

pub(super) fn require_root() -> Result<(), Error> {
    if nix::unistd::geteuid().is_root() {
        return Ok(());
    }
    Err(Error::Failed("this command requires root: run it with sudo".to_owned()))
}

/// The state of a unit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Service {
    #[default]
    Stopped,
    Current,
    /// One of the unit's files has changed since it started.
    Stale,
}

impl Service {
    /// Observes `unit`, which has read `paths` at its start.
    pub(super) fn observe(unit: &str, paths: impl IntoIterator<Item: AsRef<Path>>) -> Self {
        // Unlike the modification time, the change time is not preserved by package managers.
        let changed = |file: fs::Metadata| (file.ctime(), file.ctime_nsec());
        let Ok(started) = fs::symlink_metadata(format!("/run/systemd/units/invocation:{unit}.service"))
        else {
            return Self::Stopped;
        };
        let files = paths.into_iter().flat_map(|path| [fs::metadata(&path), fs::symlink_metadata(&path)]);
        let latest = files.flatten().map(changed).max();
        if latest > Some(changed(started)) { Self::Stale } else { Self::Current }
    }

    /// Returns true if the unit must restart. `changes` tells whether the plan changes one of its files.
    pub(super) fn is_outdated(self, changes: bool) -> bool {
        self == Self::Stale || (self == Self::Current && changes)
    }
}

/// Fails if another process is listening on one of `ports` at this machine's address `host`.
pub(super) fn require_free_ports(host: &str, ports: &[u16]) -> Result<(), Error> {
    let address = host.parse().unwrap_or(std::net::IpAddr::from([0; 4]));
    for &port in ports {
        std::net::TcpListener::bind((address, port))
            .map_err(|error| Error::Failed(format!("cannot use port {port} of {host}: {error}")))?;
    }
    Ok(())
}
