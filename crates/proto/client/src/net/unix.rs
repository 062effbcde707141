//! Unix sockets: how a node accepts connections through one, and how clients name and reach one.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use futures::future::BoxFuture;
use nix::errno::Errno;
use nix::unistd::Uid;
use socket2::SockRef;
use tokio::net::{UnixListener, UnixStream};

use super::handshake::refusal_bytes;
use super::places::Party;
use super::socket_file::{self, SocketFile};
use super::{Acceptor, Duplex, Network, Origin, SharedNetwork};

/// The default path of the local node's Unix socket.
pub const DEFAULT_SOCKET: &str = "/run/taskd/taskd.sock";

/// The prefix of a Unix socket address, which the path follows.
pub(crate) const SCHEME: &str = "unix:";

/// The maximum length of a socket path, in bytes. The kernel's buffer has one more byte for the terminating NUL.
pub(crate) const PATH_BYTES_MAX: usize = 107;

/// The number of file descriptors reserved for new connections when the process reaches its limit.
const SPARES: usize = 16;

/// The message for a user whose connection is rejected for lack of file descriptors.
const OUT_OF_FILES: &str = "this node has reached its open file limit, and the remaining descriptors are reserved for root and \
     the node's user: retry later or raise LimitNOFILE in its systemd unit";

/// The interval between attempts to connect to a socket whose backlog is full. The kernel does not signal when there is room.
const BUSY_PAUSE: Duration = Duration::from_millis(5);

/// A listening Unix socket.
#[derive(Debug)]
pub(super) struct UnixSocket {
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
    pub(super) async fn bind(path: &Path) -> io::Result<Self> {
        let (listener, file) = socket_file::listen(path).await?;
        let own_user = Uid::effective().as_raw();
        let out_of_files = refusal_bytes(OUT_OF_FILES)?;
        Ok(Self { file, listener, spares: Vec::with_capacity(SPARES), own_user, out_of_files })
    }

    /// Returns the next connection.
    ///
    /// # Cancel safety
    /// Cancelling the call loses no connection.
    pub(super) async fn accept(&mut self) -> io::Result<(Box<dyn Duplex>, Origin)> {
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
            tracing::debug!(user = peer.uid(), "rejected a connection: too many open files");
        }
    }
}

fn is_out_of_files(error: &io::Error) -> bool {
    error.raw_os_error() == Some(Errno::EMFILE as i32)
}

/// A network that also accepts `unix:PATH` addresses. Use it only for clients, whose addresses come from the user: a node must
/// not connect to a local socket that another node has advertised.
#[derive(Debug)]
pub(crate) struct WithSockets(pub(crate) SharedNetwork);

impl Network for WithSockets {
    fn bind(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Acceptor>>> {
        self.0.bind(address)
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>> {
        let Some(path) = address.strip_prefix(SCHEME) else { return self.0.connect(address) };
        let path = path.to_owned();
        Box::pin(async move { Ok(Box::new(connect(Path::new(&path)).await?) as Box<dyn Duplex>) })
    }
}

/// Connects to the socket at `path`, and waits while its backlog is full. The caller must apply a timeout.
///
/// # Cancel safety
/// Cancelling the call closes the connection.
pub(super) async fn connect(path: &Path) -> io::Result<UnixStream> {
    loop {
        match UnixStream::connect(path).await {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => tokio::time::sleep(BUSY_PAUSE).await,
            done => return done,
        }
    }
}
