//! Reports the result of a reload to `taskd reload-node PID`, which is the `ExecReload` command of the units.
//!
//! A signal has no response. The command therefore connects to an abstract socket of the node before it sends
//! SIGHUP. The node accepts connections only when a reload begins, and responds when it ends. A connection
//! alone has no effect.

use std::ffi::OsString;
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::sys::socket::sockopt::PeerCredentials;
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, UnixAddr, getsockopt};
use nix::unistd::{Pid, geteuid};

use crate::exit::Exit;
use crate::output;

/// The longest wait for a result. It is below systemd's default timeout.
const RESULT_TIMEOUT: Duration = Duration::from_secs(60);

/// The number of connections that one reload examines, which exceeds the kernel's default backlog.
const CONNECTIONS_MAX: usize = 8_192;

/// The number of commands that receive the result of one reload.
const WAITERS_MAX: usize = 16;

/// The responses. A command may belong to a later release than the node, so they must not change.
const APPLIED: u8 = b'+';
const REJECTED: u8 = b'-';

fn name_of(pid: Pid) -> String {
    format!("taskd/reload/{pid}")
}

/// The socket on which commands wait for the next reload.
#[derive(Debug)]
pub(super) struct Waiters(Option<UnixListener>);

impl Waiters {
    /// Listens, unless the socket's name is taken. Reloads work without it.
    pub(super) fn listen() -> Self {
        let listen = || -> io::Result<UnixListener> {
            let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(name_of(Pid::this()))?)?;
            listener.set_nonblocking(true)?;
            Ok(listener)
        };
        Self(listen().ok())
    }

    /// Runs `reload`, which returns false if it has rejected any settings. Sends that result to the commands
    /// that were already waiting, because the files may have changed for later ones.
    pub(super) fn report(&self, reload: impl FnOnce() -> bool) {
        let is_permitted = |stream: &UnixStream| {
            getsockopt(stream, PeerCredentials)
                .is_ok_and(|peer| [0, geteuid().as_raw()].contains(&peer.uid()))
        };
        let connections = self.0.iter().flat_map(UnixListener::incoming).map_while(Result::ok);
        let waiters: Vec<_> =
            connections.take(CONNECTIONS_MAX).filter(is_permitted).take(WAITERS_MAX).collect();
        let response = if reload() { APPLIED } else { REJECTED };
        for mut waiter in waiters {
            // One byte cannot block, and the command may have timed out.
            let _ = waiter.write_all(&[response]);
        }
    }
}

/// Runs `taskd reload-node PID`.
pub fn reload_node(mut args: impl Iterator<Item = OsString>) -> Exit {
    // Other numbers would select process groups.
    let pid = args.next().and_then(|pid| pid.to_str()?.parse().ok()).filter(|pid| *pid > 0);
    let (Some(pid), None) = (pid, args.next()) else {
        output::eprint_line("usage: taskd reload-node PID");
        return Exit::Usage;
    };
    match request(Pid::from_raw(pid)) {
        Ok(()) => Exit::Ok,
        Err(problem) => {
            output::eprint_line(&format!("taskd: {problem}"));
            Exit::Failure
        }
    }
}

fn request(pid: Pid) -> Result<(), String> {
    // The signal is sent in any case, so that no other user can prevent a reload.
    let connection = connect(pid);
    kill(pid, Signal::SIGHUP).map_err(|error| format!("cannot send SIGHUP to process {pid}: {error}"))?;
    let unknown = |error| format!("the result of the reload is unknown ({error}); see the node's log");
    let Some(mut stream) = connection.map_err(unknown)? else {
        // The node may still run an earlier release than the installed binary.
        output::eprint_line("taskd: this node does not report the result of a reload; see its log");
        return Ok(());
    };
    let mut response = [0];
    stream.read_exact(&mut response).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => unknown(io::ErrorKind::TimedOut.into()),
        _ => unknown(io::Error::other("the node has closed the connection")),
    })?;
    if response == [APPLIED] {
        return Ok(());
    }
    Err("the node has rejected some or all of the new settings; its log has the cause".to_owned())
}

/// Returns `None` if nothing listens for the process.
fn connect(pid: Pid) -> io::Result<Option<UnixStream>> {
    // A blocking call would wait without a deadline while the backlog is full.
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let stream = UnixStream::from(socket::socket(AddressFamily::Unix, SockType::Stream, flags, None)?);
    match socket::connect(stream.as_raw_fd(), &UnixAddr::new_abstract(name_of(pid).as_bytes())?) {
        Err(Errno::ECONNREFUSED) => return Ok(None),
        other => other?,
    }
    if getsockopt(&stream, PeerCredentials)?.pid() != pid.as_raw() {
        return Err(io::Error::other("another process owns the node's socket"));
    }
    stream.set_nonblocking(false)?;
    stream.set_read_timeout(Some(RESULT_TIMEOUT))?;
    Ok(Some(stream))
}
