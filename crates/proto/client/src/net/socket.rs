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
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

use super::Origin;

/// The kernel's timeouts for probing and closing a connection.
#[derive(Clone, Copy, Debug)]
struct Timeouts {
    /// The idle time after which the kernel starts to send keepalive probes.
    idle: Duration,
    /// Time after which the connection fails if the peer's kernel does not acknowledge sent data.
    unacknowledged: Option<Duration>,
}

/// The caller may be waiting in a long poll, so it must detect a dead peer without traffic.
const OUTGOING: Timeouts =
    Timeouts { idle: Duration::from_secs(5), unacknowledged: Some(Duration::from_secs(8)) };
/// A node has a mostly idle connection from every other node, so the cost of frequent probes would grow with the cluster.
const INCOMING: Timeouts = Timeouts { idle: Duration::from_secs(120), ..OUTGOING };
/// The client may stop reading for a while.
const PATIENT: Timeouts = Timeouts { unacknowledged: None, ..OUTGOING };
/// Allows three retransmissions. Later ones are so far apart that a new connection finds a repaired path sooner.
const URGENT: Timeouts = Timeouts { unacknowledged: Some(Duration::from_millis(1_500)), ..INCOMING };

/// Interval between the attempts to connect while no machine responds. It exceeds the kernel's first retransmission timeout.
const SYN_INTERVAL: Duration = Duration::from_millis(1_200);
/// The interval between keepalive probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// The number of unacknowledged keepalive probes after which the connection fails.
const KEEPALIVE_RETRIES: u32 = 3;

/// A connected byte stream in both directions, such as a TCP connection.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Duplex for T {}

/// A network over which nodes listen and connect. Tests replace the operating system's TCP by their own.
pub trait Network: Debug + Send + Sync + 'static {
    /// Listens on `address`. With port 0 the system picks a port.
    fn bind(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Acceptor>>>;

    /// Listens like [`bind`](Self::bind), for clients that may stop reading for a while, such as interactive ones. A connection
    /// then fails only if the remote machine is unreachable.
    fn bind_patiently(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Acceptor>>> {
        self.bind(address)
    }

    /// Connects to `address` (`HOST:PORT`). The caller must apply a timeout.
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>>;
}

/// A [`Network`] that several parts of a process share.
pub type SharedNetwork = Arc<dyn Network>;

/// A new connection, its remote address, and its origin as reported by the kernel.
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

    /// Returns the next connection like [`accept`](Self::accept), with its origin. The default implementation reports
    /// [`Origin::Other`].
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
        Box::pin(async move { Ok(Box::new(connect_tuned(&address).await?) as Box<dyn Duplex>) })
    }
}

/// Connects to `address` like [`Tcp`], and returns the socket itself.
pub(super) async fn connect_tuned(address: &str) -> io::Result<TcpStream> {
    let stream = connect_persistently(address).await?;
    tune(&stream, OUTGOING)?;
    Ok(stream)
}

/// Connects to `address`. The kernel repeats a lost SYN at growing intervals, so further attempts run alongside the first one, and
/// find a repaired path sooner. They cost a peer nothing, because its kernel responds even while its process is slow.
async fn connect_persistently(address: &str) -> io::Result<TcpStream> {
    let further = async {
        tokio::time::sleep(SYN_INTERVAL).await;
        loop {
            if let Ok(connected) = tokio::time::timeout(SYN_INTERVAL, TcpStream::connect(address)).await {
                return connected;
            }
        }
    };
    tokio::select! {
        biased;
        connected = TcpStream::connect(address) => connected,
        connected = further => connected,
    }
}

/// The operating system's TCP for small, urgent requests. A connection fails soon if its path is broken, but not if the other process
/// is slow, because that machine's kernel still acknowledges the data.
#[derive(Clone, Copy, Debug, Default)]
pub struct UrgentTcp;

impl Network for UrgentTcp {
    fn bind(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Acceptor>>> {
        Tcp.bind(address)
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>> {
        let address = address.to_owned();
        Box::pin(async move {
            let within = URGENT.unacknowledged.unwrap_or(Duration::MAX);
            tuned(tokio::time::timeout(within, TcpStream::connect(address)).await??, URGENT)
        })
    }
}

fn tuned(stream: TcpStream, timeouts: Timeouts) -> io::Result<Box<dyn Duplex>> {
    tune(&stream, timeouts)?;
    Ok(Box::new(stream))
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
        Box::pin(accept(self, INCOMING))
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
        Box::pin(accept(&self.0, PATIENT))
    }
}

async fn accept(listener: &TcpListener, timeouts: Timeouts) -> io::Result<Accepted> {
    let (stream, remote) = listener.accept().await?;
    tune(&stream, timeouts)?;
    let inode = File::from(stream.as_fd().try_clone_to_owned()?).metadata()?.ino();
    let origin = Origin::Tcp { local: stream.local_addr()?, remote, inode };
    Ok((Box::new(stream) as Box<dyn Duplex>, remote, origin))
}

/// Sets socket options, so that small messages are sent immediately, and a dead peer is detected even without traffic.
fn tune(stream: &TcpStream, timeouts: Timeouts) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new()
        .with_time(timeouts.idle)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_RETRIES);
    socket.set_tcp_keepalive(&keepalive)?;
    socket.set_tcp_user_timeout(timeouts.unacknowledged)
}
