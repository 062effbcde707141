//! Collects the exit statuses of child processes.
//!
//! The `waitpid` of `nix` is not used: for a real-time signal it reaps the child and then fails, because its `Signal` has no such
//! variant.

use std::io;

use nix::unistd::Pid;
use rustix::io::{Errno, retry_on_intr};
use rustix::process::{WaitOptions, wait, waitpid};

/// How a process has terminated.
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
    loop {
        let (pid, status) = match retry_on_intr(|| wait(WaitOptions::NOHANG)) {
            Ok(Some(child)) => child,
            Ok(None) => return Ok(Reaped::Running),
            Err(Errno::CHILD) => return Ok(Reaped::NoChildren),
            Err(error) => return Err(error.into()),
        };
        // A child that has asked to be traced also reports its stops.
        if let Some(exit) =
            status.exit_status().map(Exit::Code).or(status.terminating_signal().map(Exit::Signal))
        {
            return Ok(Reaped::Child(Pid::from_raw(pid.as_raw_nonzero().get()), exit));
        }
    }
}

/// Waits for a child that is about to terminate, and reaps it.
pub(super) fn join(child: Pid) -> io::Result<()> {
    let child = rustix::process::Pid::from_raw(child.as_raw()).ok_or(io::ErrorKind::InvalidInput)?;
    retry_on_intr(|| waitpid(Some(child), WaitOptions::empty()))?;
    Ok(())
}
