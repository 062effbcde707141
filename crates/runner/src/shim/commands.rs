//! The shim's socket, over which daemons send commands and receive reports.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::time::Duration;

use super::wire::{LINE_BYTES_MAX, Order, ShimStatus, line};

/// Upper bound on the open connections. Further connections wait until another one is closed.
const CALLERS_MAX: usize = 8;
/// Upper bound on waiting for a caller to read more of the last line, which can exceed the socket's buffer.
const LAST_LINE_TIMEOUT: Duration = Duration::from_secs(2);

/// Connections over which the daemon sends commands to a shim, and receives its reports.
#[derive(Debug)]
pub(super) struct ControlSocket {
    listener: UnixListener,
    callers: Vec<Caller>,
    /// True if a connection was opened since the last call of `publish`.
    new_callers: bool,
    /// Number of connections so far.
    accepted: usize,
    /// True if a command other than [`Order::Extend`] has arrived.
    is_interrupted: bool,
}

#[derive(Debug)]
struct Caller {
    stream: UnixStream,
    pending: Vec<u8>,
    /// True if the caller waits for a [`ShimStatus`].
    wants_status: bool,
}

impl ControlSocket {
    pub(super) fn new(listener: UnixListener) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        Ok(Self { listener, callers: Vec::new(), new_callers: false, accepted: 0, is_interrupted: false })
    }

    /// Returns the descriptors to poll for reading.
    pub(super) fn fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let listener = (self.callers.len() < CALLERS_MAX).then(|| self.listener.as_fd());
        listener.into_iter().chain(self.callers.iter().map(|caller| caller.stream.as_fd()))
    }

    /// Returns all commands that have arrived. Does not block.
    pub(super) fn take(&mut self) -> Vec<Order> {
        self.accept();
        let mut commands = Vec::new();
        self.callers.retain_mut(|caller| caller.read(&mut commands));
        self.is_interrupted |= commands.iter().any(|order| !matches!(order, Order::Extend { .. }));
        commands
    }

    /// Returns true if the daemon that started the attempt is still connected, has been the only caller, and has not tried to
    /// terminate the attempt. Discards the commands that have arrived.
    pub(super) fn is_undisturbed(&mut self) -> bool {
        self.take();
        self.accepted == 1 && self.callers.len() == 1 && !self.is_interrupted
    }

    /// Sends a line about the progress of the start to all callers. Does not block, and does not discard unread commands.
    ///
    /// # Errors
    /// A caller that is still connected may have missed the line.
    pub(super) fn announce(&mut self, line: &[u8]) -> io::Result<()> {
        self.accept();
        self.callers.iter_mut().try_for_each(|caller| match caller.stream.write_all(line) {
            Err(error)
                if matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset) =>
            {
                Ok(())
            }
            written => written,
        })
    }

    fn accept(&mut self) {
        while self.callers.len() < CALLERS_MAX {
            match self.listener.accept() {
                Ok((stream, _)) if stream.set_nonblocking(true).is_ok() => {
                    self.callers.push(Caller { stream, pending: Vec::new(), wants_status: false });
                    self.new_callers = true;
                    self.accepted += 1;
                }
                Ok(_) => {}
                Err(_) => break,
            }
        }
    }

    /// Sends `status` to every caller that requested it. Does not block: a caller that cannot receive the line is disconnected.
    pub(super) fn respond(&mut self, status: ShimStatus) {
        self.callers.retain_mut(|caller| {
            let wanted_status = std::mem::take(&mut caller.wants_status);
            !wanted_status || line(&status).and_then(|line| caller.stream.write_all(&line)).is_ok()
        });
    }

    /// Returns true if a new caller has received no report yet.
    pub(super) fn has_new_callers(&self) -> bool {
        self.new_callers
    }

    /// Sends the last line to all callers, including those that are just connecting.
    pub(super) fn end(&mut self, line: &[u8]) {
        // Accept pending connections; commands no longer have any effect.
        drop(self.take());
        for Caller { stream, .. } in &mut self.callers {
            let _ = stream
                .set_write_timeout(Some(LAST_LINE_TIMEOUT))
                .and_then(|()| stream.set_nonblocking(false))
                .and_then(|()| stream.write_all(line));
        }
    }

    /// Sends a line to all callers. Does not block: a caller that does not read misses this line, but receives later lines.
    pub(super) fn publish(&mut self, line: &[u8]) {
        self.new_callers = false;
        self.callers.retain_mut(|caller| match caller.stream.write(line) {
            Ok(count) => count == line.len(),
            Err(error) => error.kind() == io::ErrorKind::WouldBlock,
        });
    }
}

impl Caller {
    /// Reads the caller's commands. Returns false if the connection is closed.
    fn read(&mut self, commands: &mut Vec<Order>) -> bool {
        let mut chunk = [0; 4096];
        let open = loop {
            match self.stream.read(&mut chunk) {
                Ok(0) => break false,
                Ok(count) => self.pending.extend_from_slice(&chunk[..count]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break true,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => break false,
            }
            if self.pending.len() > LINE_BYTES_MAX {
                break false;
            }
        };
        let complete = self.pending.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        for line in self.pending.drain(..complete).collect::<Vec<_>>().split(|byte| *byte == b'\n') {
            match serde_json::from_slice::<Order>(line) {
                Ok(Order::Describe) => self.wants_status = true,
                order => commands.extend(order.ok()),
            }
        }
        open
    }
}
