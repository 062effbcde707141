//! The process group of an attempt's subprocesses.
//!
//! Its leader is a *guard*: a shell that kills the group when it cannot read from its socket to the worker.
//! The socket closes if the worker is killed, and its timeout follows the lease, in case the worker is
//! stopped. A thread signals the group while the worker runs, so that neither a blocked handler nor a stopped
//! runtime can delay that.
//!
//! Daemons, GNU `timeout` and shells with job control leave the group. These *strays* are recognized by their
//! [`Mark`]. The thread signals them too, and a second shell, the *sweeper*, kills them if the guard ends first.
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
use nix::unistd::{Pid, getpgrp};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::Host;
use super::mark::Mark;

const SHELL: &str = "/bin/sh";

/// Makes a script ignore the signals that terminals, service managers and scripts send to a group.
const TRAP: &str = "trap '' HUP INT QUIT PIPE ALRM TERM USR1 USR2 TSTP TTIN TTOU";

const GUARD: &str = "echo; while read -r line; do :; done; kill -s KILL 0";

/// Waits for the end of the guard, and kills the processes with the mark `$1` or `$2` until no new ones appear.
/// A shell has no process descriptors, so it checks each process again just before the signal. The working
/// directory keeps referring to that process even if its ID is reused. The IDs in the `/proc` of another PID
/// namespace would refer to other processes.
const SWEEPER: &str = r#"
while read -r line; do :; done
read -r pid rest </proc/self/stat && [ "$pid" = $$ ] || exit
sweep() {
    files=$(grep -lsF "$2" /proc/[0-9]*/"$1")
    found="$found $files"
    for file in $files; do
        cd "${file%/*}" && grep -qsF "$2" "$1" && read -r pid rest <stat && kill -s KILL "$pid"
        cd /
    done
}
round=0 found=none
while [ "$found" != "$previous" ] && [ $((round += 1)) -le 100 ]; do
    previous=$found found=
    sweep limits "$1"
    sweep environ "$2"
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

/// The time after which a process that SIGKILL has not ended is logged, and checked less often.
const SURVIVOR_AFTER: Duration = Duration::from_secs(5);

/// The delay between the checks for such a process. Each check reads all of `/proc`.
const SURVIVOR_INTERVAL: Duration = Duration::from_secs(1);

/// Identifies the processes of a scope.
#[derive(Clone, Copy, Debug)]
pub(super) struct Group {
    pub(super) id: i32,
    pub(super) mark: Mark,
}

/// Creates a group that ends with `scope`. Retains `running` until its processes are gone.
pub(super) fn start(scope: Scope, host: Option<Host>, running: TaskTrackerToken) -> io::Result<Group> {
    let failed = |error: io::Error| {
        io::Error::new(error.kind(), format!("cannot start {SHELL} to guard the subprocesses: {error}"))
    };
    let mark = Mark::random();
    let mut guard = Guard::start(host, mark).map_err(failed)?;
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

/// Returns once the scope has no processes. One that cannot be killed delays this for as long as the lease is
/// renewed.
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
    // Killing the group would start the sweeper, which must remain until the strays are killed. Members are
    // included, so that a script does not continue after the death of its stray.
    guard.signal_marked(Signal::SIGKILL, &guard.processes());
    guard.dismiss_sweeper();
    let mut checks = CHECKS;
    let mut waited = Duration::ZERO;
    loop {
        // Any other part of the attempt could still start a process.
        let is_last = scope.parts.len() == 1;
        guard.signal_group(Some(Signal::SIGKILL));
        let is_logged = waited >= SURVIVOR_AFTER;
        let delay = if is_logged { SURVIVOR_INTERVAL } else { checks.next_delay() };
        thread::sleep(delay);
        let processes = guard.processes();
        guard.signal_marked(Signal::SIGKILL, &processes);
        if !is_last {
            continue;
        }
        let Some(survivor) = processes.iter().find(|process| process.is_running) else { return };
        waited += delay;
        if waited >= SURVIVOR_AFTER && !is_logged {
            let of = guard.host.as_ref().map(|host| host.lease.to_string());
            let pid = survivor.pid.as_raw();
            tracing::warn!(pid, of, "waiting for a subprocess that cannot be killed");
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
    mark: Mark,
    /// The guard's start time in clock ticks. No older process belongs to the scope.
    started: u64,
    /// The groups of the processes that have been signaled.
    groups: BTreeSet<Pid>,
    /// True once the group's ID is free for reuse.
    is_gone: bool,
}

fn shell(name: &str, script: &str) -> Command {
    let mut command = Command::new(SHELL);
    command.args(["-c", &format!("{TRAP}; {script}"), name]).env_clear().current_dir("/").process_group(0);
    Mark::withhold(&mut command);
    command
}

impl Guard {
    /// Starts the guard and the sweeper, and waits until the guard ignores signals.
    fn start(host: Option<Host>, mark: Mark) -> io::Result<Self> {
        let (socket, input) = UnixStream::pair()?;
        socket.set_read_timeout(Some(START_TIMEOUT))?;
        let (reader, writer) = io::pipe()?;
        let process = shell("taskd-guard", GUARD)
            .stdin(OwnedFd::from(input.try_clone()?))
            .stdout(OwnedFd::from(input.try_clone()?))
            .stderr(writer)
            .spawn()?;
        let groups = BTreeSet::new();
        let started = Process::read(Pid::from_raw(process.id().cast_signed())).map_or(0, |it| it.started);
        let mut guard =
            Self { process, socket, input, host, sweeper: None, mark, started, groups, is_gone: false };
        let mut sweeper = shell("taskd-sweeper", SWEEPER);
        sweeper.args([mark.in_limits(), mark.in_environment()]);
        sweeper.stdin(reader).stdout(Stdio::null()).stderr(Stdio::null());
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
        let signaled = (!self.is_gone).then(|| self.group());
        let mut strays = self.processes();
        strays.retain(|process| Some(process.group) != signaled);
        self.signal_marked(signal, &strays);
    }

    fn signal_marked(&mut self, signal: Signal, processes: &[Process]) {
        for process in processes {
            self.mark.signal(process.pid, signal);
            self.groups.insert(process.group);
        }
    }

    fn is_member(&self, process: &Process) -> bool {
        process.group == self.group() && !self.is_gone
    }

    /// Returns the scope's processes, including zombies, which their parent may never reap.
    fn processes(&self) -> Vec<Process> {
        let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        entries
            .filter_map(|entry| Process::read(Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)))
            .filter(|it| it.started >= self.started && (self.is_member(it) || self.mark.is_on(it.pid)))
            .collect()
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
            // The application's other children are in its own group.
            self.groups.remove(&getpgrp());
            for group in self.groups.iter().chain([&self.group()]) {
                let members = Pid::from_raw(-group.as_raw());
                while waitpid(members, Some(WaitPidFlag::WNOHANG)).is_ok_and(|it| it.pid().is_some()) {}
            }
        }
    }
}

/// The relevant fields of proc_pid_stat(5).
#[derive(Debug, PartialEq, Eq)]
struct Process {
    pid: Pid,
    group: Pid,
    /// The start time in clock ticks.
    started: u64,
    is_running: bool,
}

impl Process {
    fn read(pid: Pid) -> Option<Self> {
        Self::parse(pid, &String::from_utf8_lossy(&std::fs::read(format!("/proc/{pid}/stat")).ok()?))
    }

    fn parse(pid: Pid, stat: &str) -> Option<Self> {
        let mut fields = stat.rsplit(')').next()?.split_whitespace();
        let has_exited = matches!(fields.next()?, "Z" | "X");
        let group = Pid::from_raw(fields.nth(1)?.parse().ok()?);
        let threads: u32 = fields.nth(14)?.parse().ok()?;
        let started = fields.nth(1)?.parse().ok()?;
        // The main thread can be a zombie while others are running.
        Some(Self { pid, group, started, is_running: !has_exited || threads > 1 })
    }
}

#[cfg(test)]
mod tests {
    use super::{Pid, Process};

    #[test]
    fn only_a_zombie_without_threads_has_exited() {
        for (name, state, threads, is_running) in [
            ("sh", "S", 1, true),
            ("sh", "D", 1, true),
            ("sh", "Z", 1, false),
            ("java", "Z", 2, true),
            ("a) Z (b", "R", 1, true),
        ] {
            let stat = format!("7 ({name}) {state} 1 6 5 0 -1 4194304 9 9 9 9 9 9 9 9 20 0 {threads} 0 99");
            let expected =
                Process { pid: Pid::from_raw(7), group: Pid::from_raw(6), started: 99, is_running };
            assert_eq!(Process::parse(expected.pid, &stat), Some(expected), "{stat}");
        }
    }
}
