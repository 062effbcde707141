//! The process group of an attempt's subprocesses.
//!
//! Its leader is a *guard*: a shell that kills the group when it cannot read from its socket to the worker.
//! The socket closes if the worker is killed, and its timeout follows the lease, in case the worker is
//! stopped. A thread signals the group while the worker runs, so that neither a blocked handler nor a stopped
//! runtime can delay that.
//!
//! GNU `timeout` and shells with job control create further groups in the worker's session. These *strays*
//! are recognized by an environment variable. The thread signals them too, and a second shell, the *sweeper*,
//! kills them if the guard ends first.
//!
//! **Invariant:** the guard is reaped after the last signal, so the group's ID cannot have been reused. If
//! the application reaps it earlier, as by ignoring SIGCHLD, the signals stop as soon as the group is gone.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::pin::pin;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use clock::Backoff;
use executor::Scope;
use nix::errno::Errno;
use nix::sys::signal::{Signal, killpg};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::{Pid, getpgid, getpgrp, getsid};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::Host;

const SHELL: &str = "/bin/sh";

/// The environment variable that contains [`Group::mark`].
pub(super) const MARK_VARIABLE: &str = "TASKD_PROCESS_GROUP";

/// Makes a script ignore the signals that terminals, service managers and scripts send to a group.
const TRAP: &str = "trap '' HUP INT QUIT PIPE ALRM TERM USR1 USR2 TSTP TTIN TTOU";

const GUARD: &str = "echo; while read -r line; do :; done; kill -s KILL 0";

/// Waits for the end of the guard. `ids` sets the group and the session from proc_pid_stat(5).
const SWEEPER: &str = r#"
while read -r line; do :; done
ids() { read -r stat <"$1/stat" && set -- ${stat##*\)} && group=$3 session=$4; }
ids /proc/$$ && own=$session
for round in 1 2; do
    for file in $(grep -lsF "$1" /proc/[0-9]*/environ); do
        ids "${file%/*}" && [ "$session" = "$own" ] && kill -s KILL -- "-$group"
    done
done
"#;

/// The interval at which the guard's timeout is adjusted to the lease.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(200);

/// The time before the expiry of the lease by which the guard kills the group. A running worker does so
/// earlier.
const KILL_MARGIN: Duration = Duration::from_millis(100);

/// The time for the guard to start on an overloaded machine.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// The delays between the checks for killed processes. The longest fits into the executor's margins.
const CHECKS: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(50));

/// Identifies the processes of a scope.
#[derive(Clone, Copy, Debug)]
pub(super) struct Group {
    pub(super) id: i32,
    /// A random number.
    pub(super) mark: u128,
}

/// Creates a group that ends with `scope`. Retains `running` until its processes are gone.
pub(super) fn start(scope: Scope, host: Option<Host>, running: TaskTrackerToken) -> io::Result<Group> {
    let failed = |error: io::Error| {
        io::Error::new(error.kind(), format!("cannot start {SHELL} to guard the subprocesses: {error}"))
    };
    let mark = rand::random();
    let mut guard = Guard::start(host, format!("{MARK_VARIABLE}={mark}")).map_err(failed)?;
    let id = guard.group().as_raw();
    // A subprocess that starts after the cancellation cleans up, and must not be asked to stop.
    let terminates = !scope.cancelled.is_cancelled();
    let supervisor = move || {
        supervise(&mut guard, &scope, terminates);
        drop(guard);
        drop(running);
    };
    thread::Builder::new().name("taskd-processes".to_owned()).spawn(supervisor).map_err(failed)?;
    Ok(Group { id, mark })
}

/// Returns once the group has no processes. Like any part of a scope, this is limited by the lease.
fn supervise(guard: &mut Guard, scope: &Scope, mut terminates: bool) {
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut context = Context::from_waker(&waker);
    let mut cancelled = pin!(scope.cancelled.cancelled());
    let mut ended = pin!(scope.ended.cancelled());
    while ended.as_mut().poll(&mut context).is_pending() {
        guard.signal_group(None);
        if terminates && cancelled.as_mut().poll(&mut context).is_ready() {
            guard.signal(Signal::SIGTERM);
            terminates = false;
        }
        // Without a renewal, the previous timeout applies.
        let _ = guard.renew();
        thread::park_timeout(RENEWAL_INTERVAL);
    }
    guard.dismiss_sweeper();
    let mut checks = CHECKS;
    loop {
        // Any other part of the attempt could still start a process.
        let is_last = scope.parts.len() == 1;
        guard.signal(Signal::SIGKILL);
        thread::sleep(checks.next_delay());
        if is_last && guard.running_groups().is_empty() {
            return;
        }
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

struct Guard {
    process: Child,
    socket: UnixStream,
    /// The guard's end of the socket.
    input: UnixStream,
    host: Option<Host>,
    sweeper: Option<Child>,
    /// The entry in the environment of the scope's processes.
    mark: String,
    /// The other groups that have been signaled.
    strays: BTreeSet<Pid>,
    /// True once the group's ID is free for reuse.
    is_gone: bool,
}

fn shell(name: &str, script: &str) -> Command {
    let mut command = Command::new(SHELL);
    command.args(["-c", &format!("{TRAP}; {script}"), name]).env_clear().current_dir("/").process_group(0);
    command
}

impl Guard {
    /// Starts the guard and the sweeper, and waits until the guard ignores signals.
    fn start(host: Option<Host>, mark: String) -> io::Result<Self> {
        let (socket, input) = UnixStream::pair()?;
        socket.set_read_timeout(Some(START_TIMEOUT))?;
        let (reader, writer) = io::pipe()?;
        let process = shell("taskd-guard", GUARD)
            .stdin(OwnedFd::from(input.try_clone()?))
            .stdout(OwnedFd::from(input.try_clone()?))
            .stderr(writer)
            .spawn()?;
        let strays = BTreeSet::new();
        let mut guard = Self { process, socket, input, host, sweeper: None, mark, strays, is_gone: false };
        let mut sweeper = shell("taskd-sweeper", SWEEPER);
        sweeper.arg(&guard.mark).stdin(reader).stdout(Stdio::null()).stderr(Stdio::null());
        guard.sweeper = Some(sweeper.spawn()?);
        guard.socket.read_exact(&mut [0])?;
        guard.socket.set_nonblocking(true)?;
        guard.renew()?;
        Ok(guard)
    }

    /// Makes the guard begin another read, which times out shortly before the lease expires.
    fn renew(&self) -> io::Result<()> {
        let Some(Host { executor, lease }) = &self.host else { return Ok(()) };
        let left = executor.time_left(&**lease).saturating_sub(KILL_MARGIN);
        // The kernel rounds a long timeout up by as much as an eighth. Zero would mean no timeout.
        self.input.set_read_timeout(Some((left / 8 * 7).max(Duration::from_millis(1))))?;
        (&self.socket).write_all(b"\n")
    }

    fn group(&self) -> Pid {
        Pid::from_raw(self.process.id().cast_signed())
    }

    fn signal_group(&mut self, signal: Option<Signal>) {
        // A process of another user cannot be signaled. The attempt then waits for it.
        self.is_gone = self.is_gone || killpg(self.group(), signal) == Err(Errno::ESRCH);
    }

    /// Signals the group and its strays.
    fn signal(&mut self, signal: Signal) {
        self.signal_group(Some(signal));
        for group in self.running_groups() {
            if group != self.group() {
                let _ = killpg(group, signal);
                self.strays.insert(group);
            }
        }
    }

    /// Returns the groups in which the scope has a process that has not exited. Signal 0 cannot determine
    /// that, because it also finds zombies, which their parent may never reap.
    fn running_groups(&self) -> BTreeSet<Pid> {
        let session = getsid(None);
        let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        entries
            .filter_map(|entry| entry.file_name().to_str()?.parse().ok().map(Pid::from_raw))
            .filter(|pid| getsid(Some(*pid)) == session)
            .filter_map(|pid| getpgid(Some(pid)).ok().filter(|group| self.runs(pid, *group)))
            .collect()
    }

    fn runs(&self, pid: Pid, group: Pid) -> bool {
        let read = |file| std::fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
        if group == self.group() && !self.is_gone {
            return is_running(&String::from_utf8_lossy(&read("stat")));
        }
        // A zombie has no environment.
        group != getpgrp() && read("environ").split(|byte| *byte == 0).any(|it| it == self.mark.as_bytes())
    }

    fn dismiss_sweeper(&mut self) {
        // `kill` would not notice that the application has reaped the sweeper.
        if let Some(mut sweeper) = self.sweeper.take()
            && matches!(sweeper.try_wait(), Ok(None))
        {
            let _ = sweeper.kill();
            let _ = sweeper.wait();
        }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.dismiss_sweeper();
        self.signal_group(Some(Signal::SIGKILL));
        if !self.is_gone {
            let _ = self.process.wait();
        }
        // The first process of a container inherits the orphans, whose zombies would use up its PIDs.
        if std::process::id() == 1 {
            for group in self.strays.iter().chain([&self.group()]) {
                let members = Pid::from_raw(-group.as_raw());
                while waitpid(members, Some(WaitPidFlag::WNOHANG)).is_ok_and(|it| it.pid().is_some()) {}
            }
        }
    }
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
