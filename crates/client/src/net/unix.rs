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

/// Path of the Unix socket on which a machine's own node listens unless configured otherwise.
pub const DEFAULT_SOCKET: &str = "/run/taskd/taskd.sock";

/// Start of an address that names a Unix socket; its path follows.
pub(crate) const SCHEME: &str = "unix:";

/// Longest path of a socket, in bytes. The kernel has room for one more, the zero at the end.
pub(crate) const PATH_BYTES_MAX: usize = 107;

/// Number of file descriptors that are kept for new connections, for when the process has no others left.
const SPARES: usize = 16;

/// Answer to a user for whom no file descriptor is left.
const OUT_OF_FILES: &str = "this node has reached its open file limit, and the remaining descriptors are reserved for root and \
     the node's user: retry later or raise LimitNOFILE in its systemd unit";

/// Pause between two attempts to connect to a socket at which too many others wait. The kernel tells nobody when one has left.
const BUSY_PAUSE: Duration = Duration::from_millis(5);

/// A listening Unix socket.
#[derive(Debug)]
pub(super) struct UnixSocket {
    // Before the listener: the file is removed while this process still answers.
    file: SocketFile,
    listener: UnixListener,
    /// Descriptors that are closed when a connection needs their place. So, whoever floods the TCP port until this process may
    /// open no more files, does not shut out root and the node's own user.
    spares: Vec<File>,
    own_user: u32,
    /// Answer to other users while there are no descriptors but these.
    out_of_files: Vec<u8>,
}

impl UnixSocket {
    /// Listens at `path`, as [`socket_file::listen`] says.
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
            // Its descriptor is a spare again before anything else can have it. Who has gone needs no answer.
            let _ = SockRef::from(&stream).send(&self.out_of_files);
            tracing::debug!(user = peer.uid(), "rejected a connection: too many open files");
        }
    }
}

fn is_out_of_files(error: &io::Error) -> bool {
    error.raw_os_error() == Some(Errno::EMFILE as i32)
}

/// A network on which `unix:PATH` is an address too. Only for clients, whose addresses a person has named: a node must not
/// connect to sockets of its machine because another node says so.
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

/// Connects to the socket at `path`. Waits while more connections than it takes are not accepted yet, and has no timeout of its own.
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
