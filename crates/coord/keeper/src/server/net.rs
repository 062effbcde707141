//! The server's socket types. A simulation can replace them here.

use std::io;
use std::net::SocketAddr;

use access::Opener;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// A client's connection. Other modules use only its `AsyncRead` and `AsyncWrite` implementations, so a simulation can
/// replace it.
pub(super) type Stream = TcpStream;

/// Upper bound on the connections that wait in the kernel for the server to accept them.
pub(super) const BACKLOG: u32 = 1_024;

/// The socket that clients connect to.
#[derive(Debug)]
pub(super) struct Listener {
    listener: TcpListener,
    address: SocketAddr,
}

impl Listener {
    /// Listens on `address`, even if connections of an earlier server on that port are still in TIME_WAIT.
    pub(super) fn bind(address: SocketAddr) -> io::Result<Self> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        let listener = socket.listen(BACKLOG)?;
        let address = listener.local_addr()?;
        Ok(Self { listener, address })
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Accepts the next client.
    ///
    /// # Errors
    /// When no client can be accepted for now, because file descriptors or memory are exhausted.
    ///
    /// # Cancel safety
    /// Cancel safe: no connection is lost.
    pub(super) async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        loop {
            let accepted = self.listener.accept().await;
            match accepted {
                Ok((stream, peer)) => {
                    // Disable Nagle's algorithm, so that small replies are not delayed. This fails if the client has
                    // disconnected.
                    if stream.set_nodelay(true).is_ok() {
                        return Ok((stream, peer));
                    }
                }
                Err(error) if is_the_clients(&error) => {}
                Err(error) => return Err(error),
            }
        }
    }
}

/// Queries the kernel for the user who opened the connection from `peer`. Blocks for about 60 µs, and at most a second.
pub(super) fn opener(stream: &Stream, peer: SocketAddr) -> io::Result<Opener> {
    access::opener(stream.local_addr()?, peer, access::inode(stream)?)
}

/// Returns whether an error of `accept` concerns only the connection that it would have returned, see accept(2).
fn is_the_clients(error: &io::Error) -> bool {
    use rustix::io::Errno;
    let errno = Errno::from_io_error(error);
    errno.is_some_and(|errno| {
        [
            Errno::CONNABORTED,
            Errno::CONNRESET,
            Errno::HOSTDOWN,
            Errno::HOSTUNREACH,
            Errno::INTR,
            Errno::NETDOWN,
            Errno::NETUNREACH,
            Errno::NONET,
            Errno::NOPROTOOPT,
            Errno::OPNOTSUPP,
            Errno::PROTO,
        ]
        .contains(&errno)
    })
}
