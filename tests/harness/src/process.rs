//! Other programs: run with a deadline, tied to this process, and ended in order.

use std::ffi::OsStr;
use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::usage::pids;

/// Runs a command to its end with `input` on its standard input, and returns what it prints.
///
/// # Errors
/// The command cannot be started, or fails; the error has its output.
pub fn run(command: &mut Command, input: &str) -> Result<String> {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("failed to start {command:?}"))?;
    if let Some(mut stdin) = child.stdin.take() {
        // A command that ends without reading gives its reason below.
        let _ = stdin.write_all(input.as_bytes());
    }
    let output = child.wait_with_output().with_context(|| format!("failed to wait for {command:?}"))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if !output.status.success() {
        let (stdout, stderr) = (text(&output.stdout), text(&output.stderr));
        bail!("{command:?} failed ({}): {}{} {}", output.status, stdout, stderr.trim(), input.trim());
    }
    Ok(text(&output.stdout))
}

/// Returns whether a command can be started and succeeds. Its output is thrown away.
pub fn succeeds(command: &mut Command) -> bool {
    let command = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.status().is_ok_and(|status| status.success())
}

/// Returns the first executable file with this name on `PATH`.
pub fn find(program: &str) -> Option<PathBuf> {
    let is_executable =
        |file: &PathBuf| file.metadata().is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0);
    std::env::split_paths(&std::env::var_os("PATH")?).map(|dir| dir.join(program)).find(is_executable)
}

/// Result of a command that ended in time.
#[derive(Debug)]
pub struct Output {
    /// Exit status.
    pub status: ExitStatus,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

/// Runs a command and collects its output.
///
/// # Errors
/// The command cannot be started, or takes longer than `within` and is killed.
pub fn output(command: &mut Command, within: Duration) -> Result<Output> {
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("failed to start {command:?}"))?;
    let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
    thread::scope(|scope| {
        // Read beside the waiting, or a long answer fills the pipe.
        let stdout = scope.spawn(|| slurp(stdout));
        let stderr = scope.spawn(|| slurp(stderr));
        let ended = wait(&mut child, within)?;
        if ended.is_none() {
            // A test runner reports its failures when it is terminated.
            stop(&mut child, Signal::SIGTERM, within.min(Duration::from_secs(30)))?;
        }
        let text = |reader: thread::ScopedJoinHandle<'_, String>| reader.join().unwrap_or_default();
        let (stdout, stderr) = (text(stdout), text(stderr));
        match ended {
            Some(status) => Ok(Output { status, stdout, stderr }),
            None => bail!("{command:?} took longer than {within:?}: {stdout}{}", stderr.trim()),
        }
    })
}

fn slurp(pipe: Option<impl Read>) -> String {
    let mut bytes = Vec::new();
    if let Some(mut pipe) = pipe {
        // What could be read before an error is still worth showing.
        let _ = pipe.read_to_end(&mut bytes);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Exit code and standard output of a command; `None` if it cannot be started, is killed, or takes longer than `within`.
pub fn ask(command: &mut Command, within: Duration) -> Option<(i32, String)> {
    let output = output(command, within).ok()?;
    Some((output.status.code()?, output.stdout))
}

/// Waits for the end of a child; `None` if it runs longer than `within`.
///
/// # Errors
/// The child cannot be waited for.
pub fn wait(child: &mut Child, within: Duration) -> Result<Option<ExitStatus>> {
    let start = Instant::now();
    loop {
        if let Some(status) = child.try_wait().context("failed to wait for a child")? {
            return Ok(Some(status));
        }
        if start.elapsed() >= within {
            return Ok(None);
        }
        thread::sleep(Duration::from_millis(2));
    }
}

/// Process id of a child.
pub fn pid(child: &Child) -> Pid {
    Pid::from_raw(child.id().cast_signed())
}

/// Sends a signal to a child that has not been waited for.
///
/// # Errors
/// The signal cannot be sent.
pub fn signal(child: &Child, signal: Signal) -> Result<()> {
    kill(pid(child), signal).with_context(|| format!("failed to send {signal} to process {}", child.id()))
}

/// End of a child that was told to stop.
#[derive(Debug)]
pub struct Stopped {
    /// Time from the signal to the end.
    pub took: Duration,
    /// Exit status.
    pub status: ExitStatus,
    /// `true` if SIGKILL had to end the child.
    pub killed: bool,
}

/// Sends `polite` to a child, and SIGKILL if it still runs after `within`.
///
/// # Errors
/// A signal cannot be sent, or the child cannot be waited for.
pub fn stop(child: &mut Child, polite: Signal, within: Duration) -> Result<Stopped> {
    let start = Instant::now();
    if let Some(status) = child.try_wait()? {
        return Ok(Stopped { took: Duration::ZERO, status, killed: false });
    }
    signal(child, polite)?;
    if let Some(status) = wait(child, within)? {
        return Ok(Stopped { took: start.elapsed(), status, killed: false });
    }
    child.kill().context("failed to kill a child")?;
    Ok(Stopped { status: child.wait()?, took: start.elapsed(), killed: true })
}

/// A command in a process group of its own, which Ctrl-C does not reach, and which gets `signal` when the thread that
/// starts it ends: also after a `kill -9` of this process. `user` is the user that it runs as, if not this process's.
pub fn tied_to_us(program: impl AsRef<OsStr>, signal: Signal, user: Option<&str>) -> Command {
    const SETPRIV: &str = "/usr/bin/setpriv";
    let mut command = if Path::new(SETPRIV).exists() {
        let mut command = Command::new(SETPRIV);
        if let Some(user) = user {
            command.args(["--reuid", user, "--regid", user, "--clear-groups"]);
        }
        command.args(["--pdeathsig", signal.as_str(), "--"]).arg(program);
        command
    } else if let Some(user) = user {
        let mut command = Command::new("runuser");
        command.args(["-u", user, "--"]).arg(program);
        command
    } else {
        Command::new(program)
    };
    command.process_group(0).stdin(Stdio::null());
    command
}

/// Removes the caller's `TASKD_…` settings from a command's environment: they are meant for the caller's own taskd.
pub fn without_settings(command: &mut Command) -> &mut Command {
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("TASKD_") {
            command.env_remove(name);
        }
    }
    command
}

/// The last lines of a file, for an error message.
pub fn tail(path: &Path, lines: usize) -> String {
    let text = fs::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let all: Vec<&str> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}

/// A running process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    /// Process id.
    pub pid: i32,
    /// Command line, words separated by spaces.
    pub command: String,
}

impl Process {
    /// Kills the process. If it has just ended by itself, nothing happens.
    pub fn kill(&self) {
        let _ = kill(Pid::from_raw(self.pid), Signal::SIGKILL);
    }
}

/// Processes whose command line contains the path `dir`, or whose working directory lies below it, except this one.
pub fn processes_below(dir: &Path) -> Vec<Process> {
    let name = dir.to_string_lossy();
    let works_there =
        |pid: i32| fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(|cwd| cwd.starts_with(dir));
    let mut found = processes();
    found.retain(|process| process.command.contains(&*name) || works_there(process.pid));
    found
}

/// Processes whose command line contains `text`, except this one.
pub fn processes_with(text: &str) -> Vec<Process> {
    let mut found = processes();
    found.retain(|process| process.command.contains(text));
    found
}

fn processes() -> Vec<Process> {
    let own = std::process::id().cast_signed();
    pids()
        .filter(|pid| *pid != own)
        .filter_map(|pid| Some(Process { pid, command: command_line(pid)? }))
        .collect()
}

/// Command line of a process, words separated by spaces; `None` if it has ended.
pub fn command_line(pid: i32) -> Option<String> {
    let command = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    Some(String::from_utf8_lossy(&command).replace('\0', " ").trim_end().to_owned())
}

/// Kills the processes of [`processes_below`] and returns them.
pub fn kill_below(dir: &Path) -> Vec<Process> {
    let found = processes_below(dir);
    found.iter().for_each(Process::kill);
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_that_hangs_is_ended() {
        let start = Instant::now();
        let error = output(Command::new("sleep").arg("60"), Duration::from_millis(100)).unwrap_err();
        assert!(error.to_string().contains("took longer"), "{error}");
        assert!(start.elapsed() < Duration::from_secs(30));
    }

    #[test]
    fn a_child_that_ignores_sigterm_is_killed_and_that_is_said() {
        let mut child = Command::new("sh")
            .args(["-c", "trap '' TERM; echo ready; while :; do sleep 0.05; done"])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut ready = [0; 5];
        child.stdout.as_mut().unwrap().read_exact(&mut ready).unwrap();
        assert!(stop(&mut child, Signal::SIGTERM, Duration::from_millis(200)).unwrap().killed);
        let mut polite = Command::new("sleep").arg("60").spawn().unwrap();
        assert!(!stop(&mut polite, Signal::SIGTERM, Duration::from_secs(10)).unwrap().killed);
    }
}
