//! The shim's side of a PID namespace: starts its init, sends it tasks and commands, and reads its reports.

use std::fs;
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, close, dup2_stdin};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, recv, send};

use super::init::{self, Assignment, Report};
use super::stage::Streams;
use super::wire::ProcessId;
use super::{STANDARD, fork, message, wait};
use crate::proc;

/// Upper bound on waiting for an init to read more of a large task.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

/// A running init.
#[derive(Debug)]
pub(super) struct Init {
    pub(super) pid: Pid,
    /// The identity to record on disk.
    pub(super) id: Option<ProcessId>,
    link: UnixStream,
    /// The received part of the next report.
    pending: Vec<u8>,
    is_closed: bool,
}

impl Init {
    /// Starts the init. This process must have created the PID namespace for its children.
    pub(super) fn start() -> io::Result<Self> {
        let (link, theirs) = UnixStream::pair()?;
        link.set_write_timeout(Some(SEND_TIMEOUT))?;
        let pid = fork::start(move || {
            // The other descriptors belong to the shim alone. Their owners are never dropped in this process.
            let open = fs::read_dir("/proc/self/fd")?.flatten();
            let open: Vec<i32> = open.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
            for number in
                open.into_iter().filter(|number| *number >= STANDARD && *number != theirs.as_raw_fd())
            {
                let _ = close(number);
            }
            dup2_stdin(&theirs)?;
            init::run(&theirs)
        })?;
        let id = proc::identify(pid.as_raw()).ok().flatten();
        Ok(Self { pid, id, link, pending: Vec::new(), is_closed: false })
    }

    /// Sends the next task, which the init starts on the begin command. The message is the length followed by the JSON.
    pub(super) fn assign(&mut self, assignment: &Assignment, streams: Streams<'_>) -> io::Result<()> {
        let json = serde_json::to_vec(assignment)?;
        let bytes = [&json.len().to_ne_bytes(), json.as_slice()].concat();
        let pipes = [streams.output, streams.stdout, streams.progress];
        let sent = message::send_bytes(self.link.as_fd(), &bytes, &pipes)?;
        self.link.write_all(&bytes[sent..])
    }

    /// Sends a command. Does not block, and ignores an init that has exited.
    pub(super) fn send_command(&self, order: u8) {
        let _ = send(&self.link, &[order], SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
    }

    /// Returns the descriptor to poll for reports, until the init has closed it.
    pub(super) fn fd(&self) -> Option<BorrowedFd<'_>> {
        (!self.is_closed).then(|| self.link.as_fd())
    }

    /// Returns the reports that have arrived. Does not block.
    pub(super) fn reports(&mut self) -> Vec<Report> {
        let mut chunk = [0; 1024];
        while !self.is_closed {
            match recv(&self.link, &mut chunk, RecvFlags::DONTWAIT) {
                Ok((count, _)) if count > 0 => self.pending.extend_from_slice(&chunk[..count]),
                Err(Errno::AGAIN) => break,
                Err(Errno::INTR) => {}
                Ok(_) | Err(_) => self.is_closed = true,
            }
        }
        let complete = self.pending.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        let lines: Vec<u8> = self.pending.drain(..complete).collect();
        lines
            .split_inclusive(|byte| *byte == b'\n')
            .filter_map(|line| serde_json::from_slice(line).ok())
            .collect()
    }

    /// Kills and reaps an init that has no task.
    pub(super) fn stop(self) -> io::Result<()> {
        kill(self.pid, Signal::SIGKILL)?;
        wait::join(self.pid)
    }
}
