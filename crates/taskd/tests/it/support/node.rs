//! One `taskd serve` process.

use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use harness::cluster::{self, Host, NodeConfig};
use harness::{forget_clock, until, usage};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use super::run_at;

/// Lines of a node's log that a failed test shows.
const LOG_LINES: usize = 60;

/// The binary under test.
pub(crate) const TASKD: &str = env!("CARGO_BIN_EXE_taskd");

/// Returns a command for the binary under test, without environment variables that would change its behavior.
pub(crate) fn taskd(args: &[&str]) -> Command {
    release(Path::new(TASKD), args)
}

/// Like `taskd`, for the binary of any release.
pub(crate) fn release(program: &Path, args: &[&str]) -> Command {
    let mut command = Host::Child.command(program);
    command.args(args);
    command
}

/// Wraps a command with a file size limit of `kib` KiB, which simulates a failing disk.
pub(crate) fn with_files_of(kib: u64, taskd: &Command) -> Command {
    let mut shell = Command::new("sh");
    // With SIGXFSZ ignored, the write fails instead. The shell counts in units of 512 bytes.
    shell.args(["-c", &format!("trap '' XFSZ; ulimit -f {}; exec \"$@\"", kib * 2), "sh"]);
    shell.arg(taskd.get_program()).args(taskd.get_args()).stdin(Stdio::null()).env("NO_COLOR", "1");
    shell
}

/// A node of the fixture that runs the binary under test, with methods that panic on failure and waits that are asynchronous.
#[derive(Debug)]
pub(crate) struct Node(cluster::Node);

impl Deref for Node {
    type Target = cluster::Node;

    fn deref(&self) -> &cluster::Node {
        &self.0
    }
}

impl DerefMut for Node {
    fn deref_mut(&mut self) -> &mut cluster::Node {
        &mut self.0
    }
}

impl Node {
    /// Writes the configuration into `dir`; starts nothing.
    pub(crate) fn new(config: NodeConfig, dir: &Path) -> Self {
        Self(cluster::Node::new(config, dir, Path::new(TASKD), Host::Child).unwrap())
    }

    /// Gives the node its own wall clock from its next start, which [`set_clock`](Self::set_clock) sets. `library` is
    /// libfaketime.
    pub(crate) fn give_clock(&mut self, library: &Path) {
        self.use_clock(library).unwrap();
    }

    /// Sets the node's wall clock ahead by `ahead_s` seconds.
    pub(crate) fn set_clock(&self, ahead_s: i64) {
        self.clock().unwrap().set(ahead_s).unwrap();
    }

    pub(crate) fn spawn(&mut self) {
        self.start().unwrap();
    }

    fn spawn_by(&mut self, by: impl FnOnce(Command) -> Command) {
        self.start_with(by).unwrap();
    }

    /// Starts the node with a file size limit of `kib` KiB.
    pub(crate) fn spawn_with_files_of(&mut self, kib: u64) {
        self.spawn_by(|taskd| with_files_of(kib, &taskd));
    }

    /// Starts the node with failpoints.
    pub(crate) fn spawn_with_failpoints(&mut self, failpoints: &str) {
        self.spawn_by(|mut taskd| {
            taskd.env("TASKD_FAILPOINTS", failpoints);
            taskd
        });
    }

    /// Starts the node with failpoints, and makes it record its history for a checker in the file `history`.
    pub(crate) fn spawn_recorded(&mut self, failpoints: &str, history: &Path) {
        self.spawn_by(|mut taskd| {
            taskd.env("TASKD_FAILPOINTS", failpoints).env("TASKD_FAILPOINTS_HISTORY", history);
            taskd
        });
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_raw(self.process.pid().unwrap())
    }

    pub(crate) fn signal(&self, signal: Signal) {
        self.process.signal(signal).unwrap();
    }

    /// Sends SIGKILL, and waits until the process has exited.
    pub(crate) fn kill(&mut self) {
        if let Ok(pid) = self.process.pid() {
            self.process.kill().unwrap();
            forget_clock(pid);
        }
    }

    /// Waits until the process exits, and returns its status and the time waited.
    pub(crate) async fn ended(&mut self, within: Duration) -> (ExitStatus, Duration) {
        let since = Instant::now();
        let what = format!("{} ends", self.id);
        let status = until(&what, within, async || self.process.ended().unwrap()).await;
        (status, since.elapsed())
    }

    /// Returns the exit status if the process has exited.
    pub(crate) fn has_ended(&mut self) -> Option<ExitStatus> {
        self.process.ended().unwrap()
    }

    /// Sends SIGTERM, and waits until the process has exited.
    pub(crate) async fn stop(&mut self) -> (ExitStatus, Duration) {
        self.signal(Signal::SIGTERM);
        self.ended(Duration::from_secs(20)).await
    }

    /// Returns `cluster status -o json` of this node, if it responds.
    pub(crate) async fn status(&self) -> Option<Value> {
        let ran = run_at(&self.address, &["cluster", "status", "-o", "json"]).await;
        matches!(ran.code, 0 | 3).then(|| ran.json())
    }

    /// Returns the node's log, across all restarts.
    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.process.log()).unwrap_or_default()
    }

    /// Waits until the complete lines of the node's log contain `text` at least `times` times.
    pub(crate) async fn logged(&self, text: &str, times: usize, within: Duration) {
        let what = format!("{} logs {text:?}", self.id);
        let count = || self.log().rsplit_once('\n').map_or(0, |(lines, _)| lines.matches(text).count());
        until(&what, within, async || (count() >= times).then_some(())).await;
    }

    pub(crate) fn show_log(&self) {
        let log = self.log();
        let lines: Vec<_> = log.lines().collect();
        eprintln!("---- the end of the log of {} ({} lines)", self.id, lines.len());
        for line in &lines[lines.len().saturating_sub(LOG_LINES)..] {
            eprintln!("{}: {line}", self.id);
        }
    }

    /// Returns the node's helper processes, except the fork server.
    pub(crate) fn shims(&self) -> Vec<(i32, String)> {
        self.helpers().1.into_iter().map(|process| (process.pid, process.command)).collect()
    }

    /// Sends SIGKILL to the node's fork server.
    pub(crate) fn kill_fork_server(&self) {
        let (servers, _) = self.helpers();
        assert_eq!(servers.len(), 1, "{}", self.id);
        kill(Pid::from_raw(servers[0].pid), Signal::SIGKILL).unwrap();
    }

    /// The most memory that the daemon has ever used, in KiB.
    pub(crate) fn memory_peak_kib(&self) -> u64 {
        (usage::memory_mib(self.process.pid().unwrap(), "VmHWM").unwrap() * 1024.0) as u64
    }
}
