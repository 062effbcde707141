//! Accepts connections on a Unix socket.

use std::fs::File;
use std::io;
use std::path::Path;

use client::net::{Duplex, Origin};
use nix::errno::Errno;
use nix::unistd::Uid;
use socket2::SockRef;
use tokio::net::UnixListener;

use crate::handshake::rejection_bytes;
use crate::places::Party;
use crate::socket_file::{self, SocketFile};

/// The target of this module's log events, as it appears in users' log filters.
const LOG_TARGET: &str = "client::net::unix";

/// The number of file descriptors reserved for new connections when the process reaches its limit.
const SPARES: usize = 16;

/// The message for a user whose connection is rejected for lack of file descriptors.
const OUT_OF_FILES: &str = "this node has reached its open file limit, and the remaining descriptors are reserved for root and \
     the node's user: retry later or raise LimitNOFILE in its systemd unit";

/// A listening Unix socket.
#[derive(Debug)]
pub(crate) struct UnixSocket {
    // Declared before the listener, so that the file is removed while this process is still listening.
    file: SocketFile,
    listener: UnixListener,
    /// Descriptors that are closed to make room for a new connection. A flood on the TCP port that exhausts the open file limit
    /// therefore cannot lock out root and the node's own user.
    spares: Vec<File>,
    own_user: u32,
    /// The encoded rejection for other users while only spare descriptors remain.
    out_of_files: Vec<u8>,
}

impl UnixSocket {
    /// Listens at `path`. See [`socket_file::listen`].
    pub(crate) async fn bind(path: &Path) -> io::Result<Self> {
        let (listener, file) = socket_file::listen(path).await?;
        let own_user = Uid::effective().as_raw();
        let out_of_files = rejection_bytes(OUT_OF_FILES)?;
        Ok(Self { file, listener, spares: Vec::with_capacity(SPARES), own_user, out_of_files })
    }

    /// Returns the next connection.
    ///
    /// # Cancel safety
    /// Cancelling the call loses no connection.
    pub(crate) async fn accept(&mut self) -> io::Result<(Box<dyn Duplex>, Origin)> {
        loop {
            while self.spares.len() < SPARES {
                let Ok(spare) = self.file.descriptor() else { break };
                self.spares.push(spare);
            }
            let mut is_spare = false;
            let stream = loop {
                match self.listener.accept().await {
                    Ok((stream, _)) => break stream,
                    Err(error) if is_out_of_files(&error) && self.spares.pop().is_some() => is_spare = true,
                    Err(error) => return Err(error),
                }
            };
            let peer = stream.peer_cred()?;
            let process = peer.pid().filter(|process| *process > 0);
            let origin = Origin::Unix { user: peer.uid(), group: peer.gid(), process };
            if !is_spare || Party::of(origin, self.own_user) == Party::Unlimited {
                return Ok((Box::new(stream), origin));
            }
            // Close the stream right away, so that its descriptor becomes a spare again. Sending fails if the peer has
            // disconnected.
            let _ = SockRef::from(&stream).send(&self.out_of_files);
            tracing::debug!(target: LOG_TARGET, user = peer.uid(), "rejected a connection: too many open files");
        }
    }
}

fn is_out_of_files(error: &io::Error) -> bool {
    error.raw_os_error() == Some(Errno::EMFILE as i32)
}
