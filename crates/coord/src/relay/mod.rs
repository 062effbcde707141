//! A loopback port that connects one session to the best server of an ensemble.
//!
//! The ZooKeeper client tries its servers in random order, waits a whole connection timeout for each dead
//! one, and doubles its delay after every round. That can outlast a lease although the ensemble has long
//! recovered, and none of it is configurable. The client is therefore given only the relay's address.
//!
//! ```text
//!  ZooKeeper client ──► relay ──► the first server that reports a quorum; the local one has a head start
//! ```
//!
//! **Invariant:** each connection of the client is forwarded unchanged to one server, and ends with that
//! server's connection. The client thus notices every change of server, and restores its watches.
//!
//! **Invariant:** only connections from this process's user are forwarded, because the servers may be ports
//! of the TLS tunnel, which trusts that user.

mod readiness;
mod selection;
#[cfg(test)]
mod tests;

pub(crate) use readiness::Observations;
pub use selection::is_local;
pub(crate) use selection::{Candidate, Selector};

use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use access::Opener;
use tokio::io::{AsyncReadExt as _, BufReader, copy_buf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::Server;

/// Number of times that the connect string lists the relay. The client backs off only after trying all.
const ENTRIES: usize = 16;

/// Upper bound on a connect request, which normally has 45 bytes.
const REQUEST_BYTES_MAX: u32 = 1024;

/// Timeout for a loopback connection, and for its connect request.
const LOOPBACK_TIMEOUT: Duration = Duration::from_millis(500);

/// Delay after a failed `accept`.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Size of the buffer for each direction.
const BUFFER_BYTES: usize = 64 * 1024;

#[derive(Debug)]
pub(crate) struct Relay {
    listener: TcpListener,
    address: Server,
    user: u32,
    selector: Selector,
}

/// A connection from the ZooKeeper client.
struct Incoming {
    stream: TcpStream,
    /// The connect request, including its length prefix.
    request: Vec<u8>,
}

impl Relay {
    /// Opens the port, and checks that this process can use it.
    ///
    /// # Errors
    /// Fails if loopback connections are blocked, or if the kernel does not identify their user.
    pub(crate) async fn open(selector: Selector) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let trial = async { tokio::try_join!(TcpStream::connect(address), listener.accept()) };
        let (_connected, (accepted, _)) = timeout(LOOPBACK_TIMEOUT, trial).await??;
        let user = access::own_user()
            .filter(|user| is_from(&accepted, *user))
            .ok_or_else(|| io::Error::other("cannot identify the user of a loopback connection"))?;
        let address = Server { host: address.ip().to_string(), port: address.port() };
        Ok(Self { listener, address, user, selector })
    }

    /// Returns the servers for the client's connect string.
    pub(crate) fn servers(&self) -> Vec<Server> {
        vec![self.address.clone(); ENTRIES]
    }

    /// Forwards the client's newest connection. The client's timeouts bound every wait, because it then
    /// reconnects or terminates.
    pub(crate) async fn run(self) -> Infallible {
        let mut incoming = self.accept().await;
        loop {
            let forwarding = async {
                self.forward(incoming).await;
                pending().await
            };
            incoming = tokio::select! {
                biased;
                next = self.accept() => next,
                never = forwarding => return never,
            };
        }
    }

    async fn accept(&self) -> Incoming {
        loop {
            let Ok((stream, _)) = self.listener.accept().await else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            if is_from(&stream, self.user)
                && let Ok(Ok(incoming)) = timeout(LOOPBACK_TIMEOUT, Incoming::read(stream)).await
            {
                return incoming;
            }
        }
    }

    async fn forward(&self, mut incoming: Incoming) {
        let mut server = self.selector.connect(&incoming.request).await;
        let (from_client, mut to_client) = incoming.stream.split();
        let (from_server, mut to_server) = server.split();
        let mut from_client = BufReader::with_capacity(BUFFER_BYTES, from_client);
        let mut from_server = BufReader::with_capacity(BUFFER_BYTES, from_server);
        tokio::select! {
            // After a failed write, the client still needs the server's last response, such as an expiry.
            Ok(_) = copy_buf(&mut from_client, &mut to_server) => {}
            _ = copy_buf(&mut from_server, &mut to_client) => self.selector.clear_penalties(),
        }
    }
}

impl Incoming {
    async fn read(mut stream: TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        let length = stream.read_u32().await?;
        if length > REQUEST_BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut body = vec![0; length as usize];
        stream.read_exact(&mut body).await?;
        Ok(Self { stream, request: [&length.to_be_bytes()[..], &body].concat() })
    }
}

fn is_from(stream: &TcpStream, user: u32) -> bool {
    let opener = || access::opener(stream.local_addr()?, stream.peer_addr()?, access::inode(stream)?);
    matches!(opener(), Ok(Opener::User(opener)) if opener == user)
}
