//! The standard output of a command that returns it as its result.
//!
//! The command writes to a pipe. A file would be truncated whenever the command opens `/dev/stdout`, and could fill the disk.

use std::io::{self, PipeReader, PipeWriter, Read as _};
use std::os::fd::{AsFd as _, BorrowedFd};

use nix::fcntl::{FcntlArg, OFlag, fcntl};

use crate::context::RAW_RESULT_BYTES_MAX;

/// Collects the output in memory. Retains one byte more than a result may have, so that a longer one is rejected.
#[derive(Debug, Default)]
pub(super) struct StdoutPipe {
    /// Not set if the output is not captured, or once the pipe is closed.
    pipe: Option<PipeReader>,
    bytes: Vec<u8>,
}

impl StdoutPipe {
    /// Creates the pipe, and returns its write end for the command.
    pub(super) fn open(&mut self) -> io::Result<PipeWriter> {
        let (pipe, writer) = io::pipe()?;
        fcntl(&pipe, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        self.pipe = Some(pipe);
        Ok(writer)
    }

    /// Returns the descriptor to poll while the pipe is open.
    pub(super) fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.pipe.as_ref().map(PipeReader::as_fd)
    }

    /// Reads up to `bytes_max` bytes. Does not block.
    pub(super) fn pump(&mut self, bytes_max: usize) {
        let Some(pipe) = &self.pipe else { return };
        let read = pipe.take(bytes_max as u64).read_to_end(&mut self.bytes);
        self.bytes.truncate(RAW_RESULT_BYTES_MAX + 1);
        if read.map_or_else(|error| error.kind() != io::ErrorKind::WouldBlock, |count| count < bytes_max) {
            self.pipe = None;
        }
    }

    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }
}
