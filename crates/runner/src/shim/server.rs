//! The fork server: the process whose copies become shims, so that the program is loaded once and not for each task.
//!
//! Its standard input is a socket to the daemon. Each [`Start`] arrives with the socket of the new shim, and is answered by an
//! [`Ended`] when the shim has ended. The server keeps nothing else: if it is killed, its shims go on, and the daemon starts
//! another one. It ends with the daemon.
//!
//! After an upgrade of the program's file, the server can be of another release than the daemon. New fields of messages are optional.

use std::collections::HashMap;
use std::ffi::OsString;
use std::fs;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::unistd::{dup2_stdin, setsid};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::wait::{self, Exit, Reaped};
use super::{fork, tree};

/// Upper bound on the size of a message, in bytes: two long paths, each byte written as a number.
const MESSAGE_BYTES_MAX: usize = 64 * 1024;

/// The server's first message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ready;

/// Order to become the shim of an attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Start {
    /// Number by which the daemon knows this shim.
    pub(crate) id: u64,
    /// The attempt's directory. Any bytes, as the other values here.
    pub(crate) dir: OsString,
    /// Environment variables that tell the task's program about its attempt.
    pub(crate) variables: Vec<(OsString, OsString)>,
}

/// Report that a shim has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ended {
    pub(crate) id: u64,
    pub(crate) how: How,
}

/// How a shim has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum How {
    Exited(i32),
    Signaled(i32),
    /// There was none: the system refused another process with this error number.
    Refused(i32),
}

/// Forks shims until the daemon has closed the socket. Returns the order in each new process, whose standard input is the shim's
/// socket then, and none in the server itself.
pub(super) fn run() -> io::Result<Option<Start>> {
    prctl::set_name(c"taskd-shims")?;
    // Leaves the daemon's session, so that Ctrl-C in its terminal does not reach this process.
    let _ = setsid();
    if fs::read_dir("/proc/self/task")?.count() != 1 {
        return Err(io::Error::other("cannot fork a multithreaded process"));
    }
    let signals = tree::signals(&[Signal::SIGCHLD])?;
    let daemon = io::stdin().as_fd().try_clone_to_owned()?;
    send(daemon.as_fd(), &Ready, None)?;
    let mut shims = HashMap::new();
    let mut bytes = vec![0; MESSAGE_BYTES_MAX];
    loop {
        while signals.read_signal()?.is_some() {}
        while let Reaped::Child(pid, exit) = wait::reap()? {
            if let Some(id) = shims.remove(&pid) {
                let how = match exit {
                    Exit::Code(code) => How::Exited(code),
                    Exit::Signal(signal) => How::Signaled(signal),
                };
                send(daemon.as_fd(), &Ended { id, how }, None)?;
            }
        }
        let mut fds = [&daemon.as_fd(), &signals.as_fd()].map(|fd| PollFd::new(*fd, PollFlags::POLLIN));
        match poll(&mut fds, PollTimeout::NONE) {
            Ok(_) => {}
            Err(nix::Error::EINTR) => continue,
            Err(error) => return Err(error.into()),
        }
        if !fds[0].any().unwrap_or(true) {
            continue;
        }
        let Some((start, socket)) = receive::<Start>(daemon.as_fd(), &mut bytes)? else { return Ok(None) };
        let socket = socket.ok_or_else(|| io::Error::other("received a request without a socket"))?;
        match fork::split() {
            Ok(Some(pid)) => _ = shims.insert(pid, start.id),
            Ok(None) => {
                dup2_stdin(&socket)?;
                return Ok(Some(start));
            }
            Err(error) => {
                let how = How::Refused(error.raw_os_error().unwrap_or_default());
                send(daemon.as_fd(), &Ended { id: start.id, how }, None)?;
            }
        }
    }
}

/// Sends a message, with a descriptor if there is one.
pub(crate) fn send(
    to: BorrowedFd<'_>,
    message: &impl Serialize,
    fd: Option<BorrowedFd<'_>>,
) -> io::Result<()> {
    let bytes = serde_json::to_vec(message)?;
    if bytes.len() > MESSAGE_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the attempt directory path is too long"));
    }
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    let fds: Vec<BorrowedFd<'_>> = fd.into_iter().collect();
    if !fds.is_empty() && !control.push(SendAncillaryMessage::ScmRights(&fds)) {
        return Err(io::Error::other("no buffer space for a file descriptor"));
    }
    sendmsg(to, &[IoSlice::new(&bytes)], &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}

/// Waits for a message, and reads it into `bytes`. Returns none if the other side has closed the socket.
pub(crate) fn receive<T: DeserializeOwned>(
    from: BorrowedFd<'_>,
    bytes: &mut [u8],
) -> io::Result<Option<(T, Option<OwnedFd>)>> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let count = loop {
        match recvmsg(from, &mut [IoSliceMut::new(bytes)], &mut control, RecvFlags::CMSG_CLOEXEC) {
            Ok(received) => break received.bytes,
            Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    };
    if count == 0 {
        return Ok(None);
    }
    let mut fds = control.drain().flat_map(|message| match message {
        RecvAncillaryMessage::ScmRights(fds) => fds.collect(),
        _ => Vec::new(),
    });
    let fd = fds.next();
    Ok(Some((serde_json::from_slice(&bytes[..count])?, fd)))
}
