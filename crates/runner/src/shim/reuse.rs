//! Reuse of a shim, with its init and its namespaces, for further attempts. Creating and destroying them costs more than most
//! short commands do.
//!
//! **Invariant** a shim supervises one attempt at a time, and takes another only if no process of the previous attempt exists, no
//! record names the shim, and no daemon has tried to terminate that attempt.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::prctl;
use nix::sys::signal::Signal;
use rustix::net::{Shutdown, shutdown};

use super::attempt::{self, Finished, Reuse};
use super::message::{self, receive, send};
use super::server::{Forked, Idle, Start};
use super::settings::Settings;
use super::supervise::Shim;

/// Age after which a shim takes no further attempt. It bounds the time for which an undetected change to the shim or its init, such
/// as a move to another cgroup, affects later tasks. Longer commands gain nothing from reuse.
const AGE_MAX: Duration = Duration::from_secs(5);
/// Time for which an idle shim waits for another attempt, in milliseconds.
const IDLE_TIMEOUT_MS: u16 = 1_000;

/// Supervises the attempt for which the shim was forked, and then further ones for as long as the shim is reusable.
pub(super) fn run(shim: &mut Shim, forked: Forked) -> io::Result<ExitCode> {
    let Forked { mut start, mut listener, server } = forked;
    let (until, settings) = (Instant::now() + AGE_MAX, Settings::read());
    let mut bytes = vec![0; message::BYTES_MAX];
    loop {
        let reuse = start.pool.map(|pool| Reuse { pool, until });
        match attempt::run(shim, Path::new(&start.dir), start.variables, listener, reuse)? {
            Finished::Exit(code) => return Ok(code),
            // An init is the parent of the tasks, and checks its own settings.
            Finished::Reusable if shim.init.is_some() || settings.are_current() => {}
            Finished::Reusable => return Ok(ExitCode::SUCCESS),
        }
        // The outcome is recorded. If this fails, the daemon learns of it from the shim's exit.
        let Ok(Some(next)) = next_order(shim, &server, start.id, &mut bytes) else {
            return Ok(ExitCode::SUCCESS);
        };
        (start, listener) = next;
    }
}

/// Reports that request `id` is complete, and waits for another one. Returns none if the shim must exit.
fn next_order(
    shim: &Shim,
    server: &OwnedFd,
    id: u64,
    bytes: &mut [u8],
) -> io::Result<Option<(Start, OwnedFd)>> {
    while let Some(signal) = shim.signals.read_signal()? {
        // An init is the only child of its shim. Without one, SIGCHLD is left over from the task.
        if signal.ssi_signo != Signal::SIGCHLD as u32 || shim.init.is_some() {
            return Ok(None);
        }
    }
    prctl::set_name(c"taskd-idle")?;
    let (ours, theirs) = message::pair()?;
    send(server.as_fd(), &Idle { pid: shim.id.pid, id }, Some(theirs.as_fd()))?;
    drop(theirs);
    let mut fds = [ours.as_fd(), shim.signals.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
    let _ = poll(&mut fds, IDLE_TIMEOUT_MS);
    // From here on, sending fails. A request is therefore either read below or passed to another shim.
    shutdown(&ours, Shutdown::Read)?;
    Ok(receive(ours.as_fd(), bytes)?.and_then(|(start, listener)| Some((start, listener?))))
}
