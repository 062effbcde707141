//! Collects the exit statuses of child processes.
//!
//! The `waitpid` of `nix` is not used: for a real-time signal it reaps the child and then fails, because its `Signal` has no such
//! variant.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use nix::errno::Errno;
use nix::libc;
use nix::unistd::Pid;
use rustix::io::retry_on_intr;
use rustix::process::{WaitOptions, waitpid};

use super::usage::Totals;

/// The exit status of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exit {
    Code(i32),
    Signal(i32),
}

/// Result of [`reap`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reaped {
    Child(Pid, Exit),
    /// All children are still running.
    Running,
    NoChildren,
}

/// Reaps one terminated child, if there is one. Does not block.
pub(super) fn reap() -> io::Result<Reaped> {
    reap_into(&mut Totals::default())
}

/// Reaps one terminated child, if there is one, and adds its resource usage to `totals`. Does not block.
#[expect(unsafe_code, reason = "neither nix nor rustix has wait4")]
pub(super) fn reap_into(totals: &mut Totals) -> io::Result<Reaped> {
    loop {
        let mut status = 0;
        // SAFETY: `rusage` consists of integers, for which zeroes are valid.
        let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
        // SAFETY: both pointers are valid for the duration of the call.
        let pid = match Errno::result(unsafe { libc::wait4(-1, &mut status, libc::WNOHANG, &mut usage) }) {
            Ok(0) => return Ok(Reaped::Running),
            Ok(pid) => Pid::from_raw(pid),
            Err(Errno::EINTR) => continue,
            Err(Errno::ECHILD) => return Ok(Reaped::NoChildren),
            Err(error) => return Err(error.into()),
        };
        let status = ExitStatus::from_raw(status);
        // A child that has called `PTRACE_TRACEME` also reports its stops.
        if let Some(exit) = status.code().map(Exit::Code).or(status.signal().map(Exit::Signal)) {
            totals.add(&usage);
            return Ok(Reaped::Child(pid, exit));
        }
    }
}

/// Waits for a child that is about to terminate, and reaps it.
pub(super) fn join(child: Pid) -> io::Result<()> {
    let child = rustix::process::Pid::from_raw(child.as_raw()).ok_or(io::ErrorKind::InvalidInput)?;
    retry_on_intr(|| waitpid(Some(child), WaitOptions::empty()))?;
    Ok(())
}
