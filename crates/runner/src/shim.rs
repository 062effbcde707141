//! The shim: a small supervisor process for one process task at a time. Single-threaded, without an async runtime, and quick to
//! start.
//!
//! ```text
//! daemon ── fork server ── shim (own session, holds the deadline, captures output)
//!             └─ init (process 1 of a PID namespace, dies with the shim) ── task ── …      where permitted
//!             └─ task ── …                                   (the shim adopts every orphan)     otherwise
//! ```
//!
//! The shims of a daemon are forked from the fork server, and each init from its shim. After a short attempt, both can be reused
//! for another one. An embedder can instead have the binary executed for each shim.
//!
//! A shim outlives the daemon. Its deadline is an absolute CLOCK_BOOTTIME instant, which a running daemon extends over a socket.
//! When the deadline passes, the shim kills the process tree, regardless of the daemon's state. If the daemon has reported that
//! the node is alone, the shim adds suspended time to that deadline and to the progress timeout.
//!
//! Processes that outlive the task's main process get a short grace period within that deadline. The outcome names those that had
//! to be killed.
//!
//! Without a PID namespace, the orphans of a task are found as descendants of the shim. If the shim is killed, orphans that have
//! also cleared their environment can no longer be found.
//!
//! **Invariants.** The outcome is recorded (by rename) only when the whole process tree has exited. Nothing is executed after the
//! deadline. The task inherits no capabilities. An extension does not cancel a termination that has begun, but lets its grace
//! period continue. A task that writes output never waits for the disk.

mod attempt;
pub(crate) mod capture;
mod commands;
mod fork;
mod init;
mod mask;
pub(crate) mod message;
mod mounts;
mod namespace;
mod output_line;
mod program;
mod progress;
mod reaper;
mod reset;
mod reuse;
pub(crate) mod server;
mod settings;
mod signals;
pub(crate) mod stage;
mod stdout;
mod supervise;
pub(crate) mod tail;
mod termination;
mod tree;
mod usage;
mod wait;
pub(crate) mod wire;

use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::ExitCode;

use nix::fcntl::OFlag;
use nix::unistd::close;
use rustix::io::Errno;
use rustix::thread::{CapabilitySet, capabilities, clear_ambient_capability_set, set_capabilities};

use self::attempt::Finished;
pub use self::reaper::reap_if_pid_1;
use self::supervise::Shim;
use crate::proc;

/// Time between the last SIGKILL and an attempt's deadline, so that all processes have exited by the deadline.
pub(crate) const KILL_ALLOWANCE: std::time::Duration = std::time::Duration::from_millis(500);

/// Number of the first descriptor after standard input, output and error.
const STANDARD: i32 = 3;

/// Number of a task's descriptor for progress reports. Shells support only numbers with one digit.
const PROGRESS_FD: i32 = 4;

/// Runs the shim. Call this from a hidden subcommand before starting any threads, and pass the arguments that follow the
/// subcommand as `args`. If other threads are running, the process cannot fork shims, so the executable is started separately
/// for each one.
///
/// Returns a failure exit code only if the shim failed and could not record the failure.
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let args: Vec<OsString> = args.into_iter().skip_while(|arg| reset::open_files(arg)).collect();
    let done = clear_ambient_capabilities().and_then(|()| match args.as_slice() {
        [server, _] if server == wire::SERVER => {
            close_inherited();
            let boot = proc::boot_id();
            match server::run()? {
                Some(forked) => reuse::run(&mut Shim::new(boot)?, forked),
                None => Ok(ExitCode::SUCCESS),
            }
        }
        [dir] => {
            close_inherited();
            let listener = io::stdin().as_fd().try_clone_to_owned()?;
            let mut shim = Shim::new(proc::boot_id())?;
            match attempt::run(&mut shim, Path::new(dir), Vec::new(), listener, None)? {
                Finished::Exit(code) => Ok(code),
                Finished::Reusable => Ok(ExitCode::SUCCESS),
            }
        }
        _ => Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            "the shim is an internal command that taskd runs with an attempt directory",
        )),
    });
    match done {
        Ok(code) => code,
        Err(error) => {
            eprintln!("taskd-shim: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Closes the descriptors that the daemon inherited from its service manager or a shell, and passed on to this process. Tasks
/// would inherit them too. The daemon's own descriptors are closed on `exec`. Must be called before any file is opened.
fn close_inherited() {
    // Without `/proc` no task can start, which the supervisor reports.
    let Ok(open) = fs::read_dir("/proc/self/fdinfo") else { return };
    let is_inherited = |entry: &fs::DirEntry| {
        let info = fs::read_to_string(entry.path()).unwrap_or_default();
        let flags = info.lines().find_map(|line| line.strip_prefix("flags:"));
        let flags = flags.and_then(|flags| i32::from_str_radix(flags.trim(), 8).ok());
        // This process opens all its own files with `O_CLOEXEC`.
        flags.is_some_and(|flags| flags & OFlag::O_CLOEXEC.bits() == 0)
    };
    let inherited = open.flatten().filter(is_inherited);
    let numbers: Vec<i32> = inherited.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    for number in numbers.into_iter().filter(|number| *number >= STANDARD) {
        let _ = close(number);
    }
}

/// Clears the ambient capabilities, which every executed program would inherit: the daemon may change the machine's addresses,
/// but its tasks may not. Must be called first, while there is only one thread.
fn clear_ambient_capabilities() -> io::Result<()> {
    match clear_ambient_capability_set() {
        // The kernel does not support ambient capabilities.
        Ok(()) | Err(Errno::INVAL) => {}
        Err(error) => return Err(error.into()),
    }
    let mut own = capabilities(None)?;
    own.inheritable = CapabilitySet::empty();
    Ok(set_capabilities(None, own)?)
}
