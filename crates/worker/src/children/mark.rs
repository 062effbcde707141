//! Recognizes the processes of a scope after they have left its process group or session.
//!
//! The *mark* is a random number that each process inherits in two places: in an environment variable, and as
//! its soft `RLIMIT_LOCKS`, which Linux has not enforced since 2.4.25. The limit survives `env -i`, and is
//! readable even if a daemon overwrites its environment or forbids tracing. The variable covers a process
//! that resets its limits, and a worker whose hard limit is too low for the mark.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::ptr;

use nix::errno::Errno;
use nix::libc::{self, rlim_t};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

const VARIABLE: &str = "TASKD_PROCESS_GROUP";

/// The label of `RLIMIT_LOCKS` in proc_pid_limits(5), padded to the column of the soft limit.
const LIMIT_LABEL: &str = "Max file locks            ";

#[derive(Clone, Copy, Debug)]
pub(super) struct Mark(rlim_t);

impl Mark {
    /// Returns a large number that is also positive as a signed limit.
    pub(super) fn random() -> Self {
        Self(rand::random_range(rlim_t::MAX / 4..rlim_t::MAX / 2))
    }

    /// Marks the command's process and its descendants.
    pub(super) fn apply(self, command: &mut Command) {
        command.env(VARIABLE, self.0.to_string());
        set_soft_limit(command, self.0);
    }

    /// Keeps a command from inheriting this process's own mark, so that it can clean up after the process
    /// has been killed as another worker's subprocess.
    pub(super) fn withhold(command: &mut Command) {
        command.env_remove(VARIABLE);
        set_soft_limit(command, libc::RLIM_INFINITY);
    }

    /// Returns the text that identifies a marked process in `/proc/PID/limits`.
    pub(super) fn in_limits(self) -> String {
        format!("{LIMIT_LABEL}{} ", self.0)
    }

    /// Returns the entry that identifies a marked process in `/proc/PID/environ`.
    pub(super) fn in_environment(self) -> String {
        format!("{VARIABLE}={}", self.0)
    }

    pub(super) fn is_on(self, pid: Pid) -> bool {
        let read = |file| fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
        let entry = self.in_environment();
        String::from_utf8_lossy(&read("limits")).contains(&self.in_limits())
            || read("environ").split(|byte| *byte == 0).any(|it| it == entry.as_bytes())
    }

    /// Signals a process if it has the mark. The descriptor is opened before that check, so that it cannot
    /// refer to a later process with the same ID.
    pub(super) fn signal(self, pid: Pid, signal: Signal) {
        let Ok(process) = File::open(format!("/proc/{pid}")) else { return };
        // Kernels before 5.1 lack the call, and some containers forbid it.
        if self.is_on(pid)
            && matches!(send_signal(&process, signal), Err(Errno::ENOSYS | Errno::EPERM))
            && self.is_on(pid)
        {
            let _ = kill(pid, signal);
        }
    }
}

#[expect(unsafe_code, reason = "`Command` has no option for resource limits")]
fn set_soft_limit(command: &mut Command, limit: rlim_t) {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_LOCKS) else { return };
    if limit == soft || limit > hard {
        return;
    }
    let set = move || {
        // A sandbox may forbid this, which leaves the variable as the only mark.
        let _ = setrlimit(Resource::RLIMIT_LOCKS, limit, hard);
        Ok(())
    };
    // SAFETY: the closure makes one system call, and neither allocates nor takes a lock.
    unsafe { command.pre_exec(set) };
}

#[expect(unsafe_code, reason = "nix has no `pidfd_send_signal`")]
fn send_signal(process: &File, signal: Signal) -> nix::Result<()> {
    let info = ptr::null::<libc::siginfo_t>();
    // SAFETY: the descriptor is open, and the only pointer may be null.
    let result =
        unsafe { libc::syscall(libc::SYS_pidfd_send_signal, process.as_raw_fd(), signal as i32, info, 0) };
    Errno::result(result).map(drop)
}
