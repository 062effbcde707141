//! Sockets behind a trait: production uses [`Tcp`], a simulation its own [`Network`].

use std::fmt::Debug;
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use proto::FRAME_BYTES_MAX;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use super::frames::Frames;
use super::rewound::rewound;
use super::{MessagePack, Origin};

/// Time without traffic after which the kernel starts to check whether the peer is still alive.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(5);
/// Interval of the kernel's checks whether the peer is still alive.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// Number of unanswered checks after which the connection fails.
const KEEPALIVE_RETRIES: u32 = 3;
/// Time after which the connection fails if the peer does not confirm that it has received sent data.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(8);

/// A connected byte stream in both directions, such as a TCP connection.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Duplex for T {}

/// A network over which nodes listen and connect. Tests replace the operating system's TCP by their own.
pub trait Network: Debug + Send + Sync + 'static {
    /// Listens on `address`. With port 0 the system picks a port.
    fn bind(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Acceptor>>>;

    /// Listens like [`bind`](Self::bind), for clients that may stop reading for a while, as people do. A connection then fails only
    /// if the other machine has vanished.
    fn bind_patiently(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Acceptor>>> {
        self.bind(address)
    }

    /// Connects to `address` (`HOST:PORT`). Has no timeout of its own.
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>>;
}

/// A [`Network`] that several parts of a process share.
pub type SharedNetwork = Arc<dyn Network>;

/// A new connection, its remote address, and what the kernel knows about its other end.
pub type Accepted = (Box<dyn Duplex>, SocketAddr, Origin);

/// A listening port of a [`Network`].
pub trait Acceptor: Send + 'static {
    /// Returns the next connection and its remote address.
    ///
    /// # Cancel safety
    /// Cancelling the call loses no connection.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Duplex>, SocketAddr)>>;

    /// Returns the listening address.
    fn local_addr(&self) -> io::Result<SocketAddr>;

    /// Returns the next connection like [`accept`](Self::accept), and what the kernel knows about its other end. By default that
    /// is nothing: [`Origin::Other`].
    ///
    /// # Cancel safety
    /// Cancelling the call loses no connection.
    fn accept_with_origin(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(async move {
            let (stream, from) = self.accept().await?;
            Ok((stream, from, Origin::Other))
        })
    }
}

/// The operating system's TCP, as a [`Network`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Tcp;

impl Tcp {
    /// Returns TCP as a [`SharedNetwork`].
    pub fn shared() -> SharedNetwork {
        Arc::new(Self)
    }
}

impl Network for Tcp {
    fn bind(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Acceptor>>> {
        Box::pin(async move {
            let listener = TcpListener::bind(address).await?;
            Ok(Box::new(listener) as Box<dyn Acceptor>)
        })
    }

    fn bind_patiently(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Acceptor>>> {
        Box::pin(async move {
            let listener = TcpListener::bind(address).await?;
            Ok(Box::new(Patient(listener)) as Box<dyn Acceptor>)
        })
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>> {
        let address = address.to_owned();
        Box::pin(async move {
            let stream = TcpStream::connect(address).await?;
            tune(&stream, Some(UNACKNOWLEDGED_MAX))?;
            Ok(Box::new(stream) as Box<dyn Duplex>)
        })
    }
}

impl Acceptor for TcpListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Duplex>, SocketAddr)>> {
        Box::pin(async move {
            let (stream, from, _) = self.accept_with_origin().await?;
            Ok((stream, from))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        TcpListener::local_addr(self)
    }

    fn accept_with_origin(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(accept(self, Some(UNACKNOWLEDGED_MAX)))
    }
}

/// A listening port whose clients may stop reading for a while.
struct Patient(TcpListener);

impl Acceptor for Patient {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Duplex>, SocketAddr)>> {
        Box::pin(async move {
            let (stream, from, _) = self.accept_with_origin().await?;
            Ok((stream, from))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    fn accept_with_origin(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(accept(&self.0, None))
    }
}

async fn accept(listener: &TcpListener, unacknowledged_max: Option<Duration>) -> io::Result<Accepted> {
    let (stream, remote) = listener.accept().await?;
    tune(&stream, unacknowledged_max)?;
    let inode = File::from(stream.as_fd().try_clone_to_owned()?).metadata()?.ino();
    let origin = Origin::Tcp { local: stream.local_addr()?, remote, inode };
    Ok((Box::new(stream) as Box<dyn Duplex>, remote, origin))
}

/// Sets socket options, so that small messages are sent at once, and a vanished machine is noticed even without traffic. With
/// `unacknowledged_max`, the connection also fails if the peer does not take what was sent for so long.
fn tune(stream: &TcpStream, unacknowledged_max: Option<Duration>) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_RETRIES);
    socket.set_tcp_keepalive(&keepalive)?;
    socket.set_tcp_user_timeout(unacknowledged_max)
}

/// A connection that transfers whole messages instead of single bytes.
pub struct Wire(pub(super) Framed<Box<dyn Duplex>, LengthDelimitedCodec>);

impl Debug for Wire {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Wire")
    }
}

impl Wire {
    /// Wraps `stream`. Messages are limited to `frame_bytes_max` until [`transport`](Self::transport) is called, because the
    /// first messages of a connection are small.
    pub(super) fn new(stream: Box<dyn Duplex>, frame_bytes_max: usize) -> Self {
        let codec = LengthDelimitedCodec::builder().max_frame_length(frame_bytes_max).new_codec();
        Self(Framed::new(stream, codec))
    }

    /// Returns the connection with everything that was read and not understood.
    pub(super) fn unread(self) -> Box<dyn Duplex> {
        let parts = self.0.into_parts();
        rewound(parts.read_buf, parts.io)
    }

    /// Makes the connection ready for the requests of a caller, who is not trusted with this node's memory.
    pub(super) fn requests(self) -> Framed<Box<dyn Duplex>, Frames> {
        self.0.map_codec(|_| Frames)
    }

    /// Makes the connection ready for RPC requests, with messages of up to [`FRAME_BYTES_MAX`].
    pub fn transport<Item, SinkItem>(
        mut self,
    ) -> tarpc::serde_transport::Transport<Box<dyn Duplex>, Item, SinkItem, MessagePack>
    where
        Item: serde::de::DeserializeOwned,
        SinkItem: serde::Serialize,
    {
        self.0.codec_mut().set_max_frame_length(FRAME_BYTES_MAX);
        tarpc::serde_transport::new(self.0, MessagePack)
    }
}
