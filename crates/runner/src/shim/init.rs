//! The init: process 1 of a PID namespace. Starts a task, reaps processes, and dies with its shim. When it exits, the kernel
//! kills every process in the namespace, and reports the init's exit only after all of them have exited.
//!
//! The init reports the exit of the task's main process to the shim, which decides how long the other processes may run. When
//! none is left, the init waits for the shim's next task, or exits if the task has changed the init or left anything behind in
//! the namespaces.

use std::ffi::OsString;
use std::fs;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;

use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sched::{CloneFlags, unshare};
use nix::sys::prctl;
use nix::sys::signal::{Signal, kill};
use nix::sys::signalfd::SignalFd;
use nix::unistd::{Pid, dup2_stderr, dup2_stdout};
use serde::{Deserialize, Serialize};

use super::mounts::MountWatch;
use super::settings::Settings;
use super::stage::{self, Starter, Streams};
use super::usage::Totals;
use super::wait::{self, Exit, Reaped};
use super::wire::{Task, line};
use super::{fork, message, signals};
use crate::fault::Fault;
use crate::pids::Position;

/// Command to send SIGTERM to all processes of the task.
pub(super) const TERMINATE: u8 = b't';

/// Process id at which the kernel continues after it has reached `pid_max` (`RESERVED_PIDS`).
const PID_MIN: u32 = 300;
/// Upper bound on the process ids that are skipped one by one. Each costs a fork, so this limits the delay to about 10 ms.
const SKIPPED_PIDS_MAX: u32 = 64;

/// The target with which `kill` addresses all other processes of the namespace.
const ALL_OTHERS: Pid = Pid::from_raw(-1);

/// A task that the shim sends to its init.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Assignment {
    pub(super) task: Task,
    /// The value of [`Task::about`], which is not serialized with the task.
    pub(super) about: Vec<(OsString, OsString)>,
    /// The position at which the task's process IDs begin.
    pub(super) position: Position,
}

/// A message from an init to its shim. The first three variants report the result of the task's main process.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Report {
    Failed(Fault),
    Exited(i32),
    Signaled(i32),
    /// The init has no children left. If it is reusable, the namespace has no other process either; otherwise the init exits.
    Finished {
        totals: Totals,
        is_reusable: bool,
    },
}

/// Runs the init, which is the first process in a PID namespace. `link` is a socket to the shim.
pub(super) fn run(mut link: &UnixStream) -> io::Result<()> {
    prctl::set_name(c"taskd-init")?;
    // From here on this process dies with its shim. A shim that died earlier has closed the socket.
    prctl::set_pdeathsig(Signal::SIGKILL)?;
    // If this fails, the task sees the machine's processes in `/proc`, but still cannot signal them.
    let _ = own_proc();
    let (mounts, settings) = (MountWatch::open().ok(), Settings::read());
    let signals = signals::block(&[Signal::SIGCHLD])?;
    let mut is_first = true;
    while let Some((Assignment { task, about, position }, [output, stdout, progress])) = receive(link)? {
        // If this fails, the task runs with low process ids, which other tasks may have too.
        if set_next_pid(position).is_err() && std::mem::take(&mut is_first) {
            let _ = skip_pids(position);
        }
        if !stage::may_begin(link) {
            break;
        }
        // Scripts that were written for containers log to `/proc/1/fd/1`.
        dup2_stdout(&output)?;
        dup2_stderr(&output)?;
        let streams = Streams { output: output.as_fd(), stdout: stdout.as_fd(), progress: progress.as_fd() };
        let started = stage::start(&Task { about, ..task }, streams, Starter::Init);
        let (mut reports, mut totals) = (Vec::new(), Totals::default());
        match started {
            Ok(program) => {
                if !supervise(program, link, &signals, &mut reports, &mut totals)? {
                    break;
                }
            }
            Err(fault) => reports = line(&Report::Failed(fault))?,
        }
        // A process that has entered the namespace from outside is not a child of the init.
        let is_reusable = kill(ALL_OTHERS, None) == Err(Errno::ESRCH)
            && mounts.as_ref().is_some_and(|mounts| !mounts.has_changed())
            && settings.are_current();
        reports.extend(line(&Report::Finished { totals, is_reusable })?);
        link.write_all(&reports)?;
        if !is_reusable {
            break;
        }
    }
    Ok(())
}

/// Waits for the next task, with the pipes for its output and its progress. Returns none if the shim has closed the socket.
fn receive(mut link: &UnixStream) -> io::Result<Option<(Assignment, [OwnedFd; 3])>> {
    let mut length = [0; size_of::<usize>()];
    let (count, pipes) = message::receive_bytes(link.as_fd(), &mut length)?;
    let Ok(pipes) = <[OwnedFd; 3]>::try_from(pipes) else { return Ok(None) };
    link.read_exact(&mut length[count..])?;
    let mut json = vec![0; usize::from_ne_bytes(length)];
    link.read_exact(&mut json)?;
    Ok(Some((serde_json::from_slice(&json)?, pipes)))
}

/// Reaps processes until none is left, and leaves the unsent reports in `reports`. Returns false if the shim has exited.
fn supervise(
    program: stage::Started,
    mut link: &UnixStream,
    signals: &SignalFd,
    reports: &mut Vec<u8>,
    totals: &mut Totals,
) -> io::Result<bool> {
    let mut main = Some(program);
    let mut commands = [0; 16];
    loop {
        match wait::reap_into(totals)? {
            Reaped::Child(pid, exit) => {
                if let Some(program) = main.take_if(|program| program.pid == pid) {
                    *reports = line(&match (program.fault(), exit) {
                        (Some(fault), _) => Report::Failed(fault),
                        (None, Exit::Code(code)) => Report::Exited(code),
                        (None, Exit::Signal(signal)) => Report::Signaled(signal),
                    })?;
                }
                continue;
            }
            Reaped::Running => link.write_all(&std::mem::take(reports))?,
            Reaped::NoChildren => return Ok(true),
        }
        let mut fds = [signals.as_fd(), link.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
        match poll(&mut fds, PollTimeout::NONE) {
            Ok(_) => {}
            Err(Errno::EINTR) => continue,
            Err(error) => return Err(error.into()),
        }
        while signals.read_signal()?.is_some() {}
        if fds[1].any().unwrap_or(true) {
            let count = link.read(&mut commands)?;
            if count == 0 {
                return Ok(false);
            }
            if commands[..count].contains(&TERMINATE) {
                let _ = kill(ALL_OTHERS, Signal::SIGTERM);
            }
        }
    }
}

/// Mounts a `/proc` for this PID namespace, for this process and the task. All other mounts stay shared with the machine: what
/// the task mounts there is visible to all processes.
fn own_proc() -> nix::Result<()> {
    const PROC: &str = "/proc";
    unshare(CloneFlags::CLONE_NEWNS)?;
    // A shared mount would change the machine's `/proc` too.
    mount(None::<&str>, PROC, None::<&str>, MsFlags::MS_PRIVATE, None::<&str>)?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some("proc"), PROC, Some("proc"), flags, None::<&str>)
}

/// Makes this namespace continue its process ids at `position`. Both files refer to the namespace of the calling process.
fn set_next_pid(position: Position) -> io::Result<()> {
    let pid_max: u32 =
        fs::read_to_string("/proc/sys/kernel/pid_max")?.trim().parse().map_err(io::Error::other)?;
    let next = PID_MIN + position.scale(pid_max.saturating_sub(PID_MIN));
    fs::write("/proc/sys/kernel/ns_last_pid", (next - 1).to_string())
}

/// Uses up some process ids, for kernels without `ns_last_pid` and containers in which it is read-only.
fn skip_pids(position: Position) -> io::Result<()> {
    (0..position.scale(SKIPPED_PIDS_MAX)).try_for_each(|_| wait::join(fork::start(|| Ok(()))?))
}
