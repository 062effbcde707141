//! The fork server: the process from which shims are forked, so that the binary is loaded once and not for each task.
//!
//! The server's standard input is a socket to the daemon. Each [`Start`] arrives with the attempt's socket, and is passed to an
//! [idle](super::reuse) shim or to a new one. The server responds with an [`Ended`] when the shim has finished the attempt. If
//! the server is killed, its busy shims keep running, and the daemon starts another server. The server exits with the daemon.
//!
//! After the binary is upgraded, the server can be of a different release than the daemon. New fields of messages are optional.

use std::collections::HashMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, OwnedFd};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::unistd::{Pid, dup2_stdin, setsid};
use serde::{Deserialize, Serialize};

use super::message::{self, receive, send};
use super::mounts::MountWatch;
use super::wait::{self, Exit, Reaped};
use super::{fork, signals};

/// Upper bound on the idle shims, for each of which the server holds a descriptor.
const IDLE_MAX: usize = 64;

/// The server's first message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ready;

/// A request to supervise an attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Start {
    /// The daemon's ID for this request.
    pub(crate) id: u64,
    /// The attempt's directory. Like the variables, it need not be valid UTF-8.
    pub(crate) dir: OsString,
    /// Environment variables that describe the attempt to the task's program.
    pub(crate) variables: Vec<(OsString, OsString)>,
    /// The pool from which the shim may come, and to which it may return. Without one, the attempt gets a dedicated shim, which
    /// syncs the outcome. Daemons of older releases set none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pool: Option<Pool>,
}

/// The attempts that can share a shim. A process that has created a PID namespace cannot start children outside of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Pool {
    WithNamespace,
    WithoutNamespace,
}

/// Report that a shim is done with an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ended {
    pub(crate) id: u64,
    pub(crate) how: How,
}

/// The exit status of a shim. A shim that has become idle counts as `Exited(0)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum How {
    Exited(i32),
    Signaled(i32),
    /// The fork failed with this error number.
    Refused(i32),
}

/// Message from a shim that has completed request `id`. It carries the socket on which the shim awaits the next request.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Idle {
    pub(super) pid: i32,
    pub(super) id: u64,
}

/// The first request of a new shim.
#[derive(Debug)]
pub(super) struct Forked {
    pub(super) start: Start,
    /// The attempt's listening socket.
    pub(super) listener: OwnedFd,
    /// The socket for [`Idle`] messages.
    pub(super) server: OwnedFd,
}

/// The shims of the server.
#[derive(Debug, Default)]
struct Shims {
    /// The request ID of each busy shim, and the pool to which it may return.
    busy: HashMap<Pid, (u64, Option<Pool>)>,
    /// Idle shims with their sockets, most recently used last.
    idle: Vec<(Pid, Pool, OwnedFd)>,
}

impl Shims {
    /// Passes a request to an idle shim. Returns false if there is none.
    fn reuse(&mut self, start: &Start, listener: &OwnedFd) -> bool {
        while let Some(index) = self.idle.iter().rposition(|(_, pool, _)| start.pool == Some(*pool)) {
            let (pid, _, socket) = self.idle.remove(index);
            // A shim that has stopped waiting rejects the message.
            if send(socket.as_fd(), start, Some(listener.as_fd())).is_ok() {
                self.busy.insert(pid, (start.id, start.pool));
                return true;
            }
        }
        false
    }

    /// Records that a shim is idle. Returns false if its exit was reported first.
    fn release(&mut self, idle: Idle, socket: Option<OwnedFd>) -> bool {
        let pid = Pid::from_raw(idle.pid);
        let Some(&(_, pool)) = self.busy.get(&pid).filter(|(id, _)| *id == idle.id) else { return false };
        self.busy.remove(&pid);
        if let Some((pool, socket)) = pool.zip(socket).filter(|_| self.idle.len() < IDLE_MAX) {
            self.idle.push((pid, pool, socket));
        }
        true
    }

    /// Removes a shim that has exited. Returns the ID of its request, unless it was idle.
    fn remove(&mut self, pid: Pid) -> Option<u64> {
        self.idle.retain(|(idle, ..)| *idle != pid);
        self.busy.remove(&pid).map(|(id, _)| id)
    }

    /// Excludes all existing shims from reuse. An idle shim exits when its socket is closed.
    fn retire_all(&mut self) {
        self.idle.clear();
        self.busy.values_mut().for_each(|(_, pool)| *pool = None);
    }
}

/// Serves requests until the daemon closes the socket. Returns the first request in each forked process, and none in the server.
pub(super) fn run() -> io::Result<Option<Forked>> {
    prctl::set_name(c"taskd-shims")?;
    // Leaves the daemon's session, so that Ctrl-C in its terminal does not reach this process.
    let _ = setsid();
    if fs::read_dir("/proc/self/task")?.count() != 1 {
        return Err(io::Error::other("cannot fork a multithreaded process"));
    }
    let signals = signals::block(&[Signal::SIGCHLD])?;
    let daemon = io::stdin().as_fd().try_clone_to_owned()?;
    // The daemon would not notice the server's exit if shims inherited the socket.
    dup2_stdin(File::open("/dev/null")?)?;
    let (from_shims, server) = message::pair()?;
    let mounts = MountWatch::open()?;
    send(daemon.as_fd(), &Ready, None)?;
    let mut shims = Shims::default();
    let mut bytes = vec![0; message::BYTES_MAX];
    loop {
        // The mounts come last, so that every change that preceded a request is seen together with that request.
        let [a, b, c] = [daemon.as_fd(), signals.as_fd(), from_shims.as_fd()];
        let readable = |fd| PollFd::new(fd, PollFlags::POLLIN);
        let mut fds = [readable(a), readable(b), readable(c), mounts.poll_fd()];
        match poll(&mut fds, PollTimeout::NONE) {
            Ok(_) => {}
            Err(nix::Error::EINTR) => continue,
            Err(error) => return Err(error.into()),
        }
        let [has_order, has_exits, has_idle, has_new_mounts] = fds.map(|fd| fd.any().unwrap_or(true));
        if has_new_mounts {
            // Each init has a copy of the mounts, to which the change may not propagate.
            shims.retire_all();
        }
        while has_idle && let Ok(Some((idle, socket))) = receive::<Idle>(from_shims.as_fd(), &mut bytes) {
            if shims.release(idle, socket) {
                send(daemon.as_fd(), &Ended { id: idle.id, how: How::Exited(0) }, None)?;
            }
        }
        while has_exits && signals.read_signal()?.is_some() {}
        while has_exits && let Reaped::Child(pid, exit) = wait::reap()? {
            if let Some(id) = shims.remove(pid) {
                let how = match exit {
                    Exit::Code(code) => How::Exited(code),
                    Exit::Signal(signal) => How::Signaled(signal),
                };
                send(daemon.as_fd(), &Ended { id, how }, None)?;
            }
        }
        if !has_order {
            continue;
        }
        let Some((start, listener)) = receive::<Start>(daemon.as_fd(), &mut bytes)? else { return Ok(None) };
        let listener = listener.ok_or_else(|| io::Error::other("received a request without a socket"))?;
        if shims.reuse(&start, &listener) {
            continue;
        }
        match fork::split() {
            Ok(Some(pid)) => _ = shims.busy.insert(pid, (start.id, start.pool)),
            Ok(None) => return Ok(Some(Forked { start, listener, server })),
            Err(error) => {
                let how = How::Refused(error.raw_os_error().unwrap_or_default());
                send(daemon.as_fd(), &Ended { id: start.id, how }, None)?;
            }
        }
    }
}
