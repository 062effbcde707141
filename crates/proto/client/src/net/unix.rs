//! Connects to a node's Unix socket.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::net::UnixStream;

use super::{Acceptor, Duplex, Network, SharedNetwork};

/// The default path of the local node's Unix socket.
pub const DEFAULT_SOCKET: &str = "/run/taskd/taskd.sock";

/// The prefix of a Unix socket address, which the path follows.
pub(crate) const SCHEME: &str = "unix:";

/// The maximum length of a socket path, in bytes. The kernel's buffer has one more byte for the terminating NUL.
pub(crate) const PATH_BYTES_MAX: usize = 107;

/// The interval between attempts to connect to a socket whose backlog is full. The kernel does not signal when there is room.
const BUSY_PAUSE: Duration = Duration::from_millis(5);

/// A network that also accepts `unix:PATH` addresses. Use it only for clients, whose addresses come from the user: a node must
/// not connect to a local socket that another node has advertised.
#[derive(Debug)]
pub struct WithSockets(pub SharedNetwork);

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
