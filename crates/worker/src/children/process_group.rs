//! The process group of an attempt's subprocesses.
//!
//! Its leader is a *guard*: a shell that kills the group when its socket to the worker closes, and therefore
//! also if the worker is killed. A thread signals the group while the worker lives, so that neither a blocked
//! handler nor a stopped runtime can delay that.
//!
//! **Invariant:** the guard is reaped after the last signal, so the group's ID cannot have been reused.

use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use clock::Backoff;
use executor::Scope;
use futures::executor::block_on;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Pid, getpgid};
use tokio_util::task::task_tracker::TaskTrackerToken;

const SHELL: &str = "/bin/sh";

/// The guard's script. It ignores the signals that terminals, service managers and scripts send to a group.
const SCRIPT: &str =
    "trap '' HUP INT QUIT PIPE ALRM TERM USR1 USR2 TSTP TTIN TTOU; echo; read -r line; kill -s KILL 0";

/// The time for the guard to start on an overloaded machine.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// The delays between the checks for killed processes. The longest fits into the executor's margins.
const CHECKS: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(50));

/// Creates a group that ends with `scope`, and returns its ID. Retains `running` until the group is gone.
pub(super) fn start(scope: Scope, running: TaskTrackerToken) -> io::Result<i32> {
    let failed = |error: io::Error| {
        io::Error::new(error.kind(), format!("cannot start {SHELL} to guard the subprocesses: {error}"))
    };
    let guard = Guard::start().map_err(failed)?;
    let id = guard.group().as_raw();
    // A subprocess that starts after the cancellation cleans up, and must not be asked to stop.
    let terminates = !scope.cancelled.is_cancelled();
    let supervisor = move || {
        supervise(&guard, &scope, terminates);
        drop(guard);
        drop(running);
    };
    std::thread::Builder::new().name("taskd-processes".to_owned()).spawn(supervisor).map_err(failed)?;
    Ok(id)
}

/// Returns once the group has no processes. Like any part of a scope, this is limited by the lease.
fn supervise(guard: &Guard, scope: &Scope, terminates: bool) {
    block_on(scope.ended.run_until_cancelled(scope.cancelled.cancelled()));
    if terminates && !scope.ended.is_cancelled() {
        guard.signal(Signal::SIGTERM);
    }
    block_on(scope.ended.cancelled());
    let mut checks = CHECKS;
    loop {
        // Any other part of the attempt could still start a process.
        let is_last = scope.parts.len() == 1;
        guard.signal(Signal::SIGKILL);
        std::thread::sleep(checks.next_delay());
        if is_last && !has_processes(guard.group()) {
            return;
        }
    }
}

struct Guard {
    process: Child,
    socket: UnixStream,
}

impl Guard {
    /// Starts the guard, and waits until it ignores signals.
    fn start() -> io::Result<Self> {
        let (socket, other) = UnixStream::pair()?;
        socket.set_read_timeout(Some(START_TIMEOUT))?;
        let process = Command::new(SHELL)
            .args(["-c", SCRIPT, "taskd-guard"])
            .env_clear()
            .current_dir("/")
            .stdin(OwnedFd::from(other.try_clone()?))
            .stdout(OwnedFd::from(other))
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()?;
        let mut guard = Self { process, socket };
        guard.socket.read_exact(&mut [0])?;
        Ok(guard)
    }

    fn group(&self) -> Pid {
        Pid::from_raw(self.process.id().cast_signed())
    }

    fn signal(&self, signal: Signal) {
        // A process of another user cannot be signaled. The attempt then waits for it.
        let _ = killpg(self.group(), signal);
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.signal(Signal::SIGKILL);
        let _ = self.process.wait();
    }
}

/// Returns true if a process of the group has not exited. Signal 0 cannot determine that, because it also
/// finds zombies, which their parent may never reap.
fn has_processes(group: Pid) -> bool {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(|pid| getpgid(Some(Pid::from_raw(*pid))) == Ok(group))
        .filter_map(|pid| std::fs::read(format!("/proc/{pid}/stat")).ok())
        .any(|stat| is_running(&String::from_utf8_lossy(&stat)))
}

/// Interprets the fields `state` and `num_threads` of proc_pid_stat(5). The main thread can be a zombie while
/// others are running.
fn is_running(stat: &str) -> bool {
    let mut fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    let has_exited = matches!(fields.next(), None | Some("Z" | "X"));
    let threads: u32 = fields.nth(16).and_then(|count| count.parse().ok()).unwrap_or(0);
    !has_exited || threads > 1
}

#[cfg(test)]
mod tests {
    use super::is_running;

    #[test]
    fn only_a_zombie_without_threads_has_exited() {
        for (name, state, threads, expected) in [
            ("sh", "S", 1, true),
            ("sh", "D", 1, true),
            ("sh", "Z", 1, false),
            ("java", "Z", 2, true),
            ("a) Z (b", "R", 1, true),
        ] {
            let stat = format!("7 ({name}) {state} 1 7 7 0 -1 4194304 9 9 9 9 9 9 9 9 20 0 {threads} 0 99");
            assert_eq!(is_running(&stat), expected, "{stat}");
        }
    }
}
