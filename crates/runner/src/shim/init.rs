//! The init: process 1 of a task's PID namespace. Starts the task, reaps processes, and dies with its shim. Its death ends every
//! process in the namespace, and the kernel reports it only once they are all gone.
//!
//! The init reports the exit of the task's main process to the shim, and exits when no other process is left. The shim decides how
//! long those may run.

use std::fs;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

use nix::mount::{MsFlags, mount};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, kill};
use nix::sys::{prctl, signal};
use nix::unistd::Pid;

use super::wait::{self, Exit, Reaped};
use super::wire::{InitReport, Task, line};
use super::{fork, tree};
use crate::pids::Position;

/// Order to send SIGTERM to all processes of the task.
pub(super) const TERMINATE: u8 = b't';

/// Process id at which the kernel continues after it has reached `pid_max` (`RESERVED_PIDS`).
const PID_MIN: u32 = 300;
/// Upper bound on the process ids that are skipped one by one. Each costs a fork, so this limits the delay to about 10 ms.
const SKIPPED_PIDS_MAX: u32 = 64;

/// Runs the init, which is the first process in a task's PID namespace. The task's process ids begin at `position`.
/// `link` is a socket to the shim.
pub(super) fn run(task: &Task, position: Position, mut link: UnixStream) -> io::Result<()> {
    prctl::set_name(c"taskd-init")?;
    prctl::set_pdeathsig(signal::Signal::SIGKILL)?;
    // If this fails, the task sees the machine's processes in `/proc`, but still cannot signal them.
    let _ = own_proc();
    // If this fails, the task runs with low process ids, which other tasks may have too.
    let _ = set_next_pid(position).or_else(|_| skip_pids(position));
    let signals = tree::signals(&[Signal::SIGCHLD])?;
    // From here on this process dies with its shim. A shim that died earlier has closed the socket.
    if !tree::may_begin(&link) {
        return Ok(());
    }
    link.set_nonblocking(true)?;
    let mut orders = [0; 16];
    let mut main = match tree::begin(task, None) {
        Ok(program) => Some(program),
        Err(fault) => return link.write_all(&line(&InitReport::Failed { fault })?),
    };
    loop {
        match wait::reap()? {
            Reaped::Child(pid, exit) => {
                if let Some(program) = main.take_if(|program| program.pid == pid) {
                    let report = match (program.fault(), exit) {
                        (Some(fault), _) => InitReport::Failed { fault },
                        (None, Exit::Code(code)) => InitReport::Exited { code },
                        (None, Exit::Signal(signal)) => InitReport::Signaled { signal },
                    };
                    link.write_all(&line(&report)?)?;
                }
                continue;
            }
            Reaped::Running => {}
            Reaped::NoChildren => return Ok(()),
        }
        let mut fds =
            [PollFd::new(signals.as_fd(), PollFlags::POLLIN), PollFd::new(link.as_fd(), PollFlags::POLLIN)];
        match poll(&mut fds, PollTimeout::NONE) {
            Ok(_) | Err(nix::Error::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
        while signals.read_signal()?.is_some() {}
        match link.read(&mut orders) {
            // The shim has ended, and this process ends too.
            Ok(0) => return Ok(()),
            // Signals all processes of the namespace but this one.
            Ok(count) if orders[..count].contains(&TERMINATE) => {
                let _ = kill(Pid::from_raw(-1), Signal::SIGTERM);
            }
            Ok(_) => {}
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
            Err(error) => return Err(error),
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
