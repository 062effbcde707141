//! TLS to ZooKeeper. The ZooKeeper client cannot use renewed certificates, so it connects to loopback ports of this process,
//! which forward its connections over TLS.
//!
//! ```text
//!  ZooKeeper client ──TCP──► 127.0.0.1:PORT, one for each server ──TLS──► the server's secure port
//! ```
//!
//! **Invariant:** only connections from root and from this process's user are forwarded, because they use the node's certificate.
//!
//! **Invariant:** the tunnel has its own thread, like the client, so that neither waits for the rest of the node.
//!
//! `taskd::node` re-exports [`Tunnel`], so its public methods are permanent API. The free functions are for the node.

#[cfg(test)]
mod tests;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use access::Opener;
use client::net::{Acceptor, Duplex, Network as _, Origin, Tcp};
use clock::LogLimiter;
use coord::{Hosts, InvalidHosts, Server};
use node_config::{Config, Problem};
use tls::Tls;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Log target of this crate, as operators name it in `log.level`.
const LOG_TARGET: &str = "node::tunnel";

/// Timeout for connecting to a server, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Upper bound on open connections to each server. A node has three.
const CONNECTIONS_MAX: usize = 32;

/// Minimum interval between warnings about the connections to one server.
const WARN_EVERY: Duration = Duration::from_secs(10);

/// Delay after a failed `accept`.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Local ports that forward connections to the servers of a ZooKeeper ensemble over TLS. Dropping the tunnel closes them.
#[derive(Debug)]
pub struct Tunnel {
    /// Each server with the loopback address that forwards to it.
    ways: Vec<(Server, SocketAddr)>,
    ending: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

impl Tunnel {
    /// Opens a tunnel for a process that does not run a node. Returns `None` unless `coordination.tls` is set.
    ///
    /// # Errors
    /// Fails if the certificate is invalid, or if a thread or a port cannot be allocated.
    pub async fn of(config: &Config) -> Result<Option<Self>, Problem> {
        let credentials = node_config::tls_credentials(&config.tls, &config.node.id)?;
        open(config, credentials.map(Tls::new).unwrap_or_default()).await
    }

    /// Opens a forwarding port for each of `hosts`, using the certificates of `tls`.
    ///
    /// # Errors
    /// Fails if a thread or a port cannot be allocated.
    async fn open(hosts: &Hosts, tls: Tls) -> io::Result<Self> {
        let (servers, ending) = (hosts.servers.clone(), CancellationToken::new());
        let (opened, known) = oneshot::channel();
        let end = ending.clone();
        let thread = std::thread::Builder::new().name("zookeeper-tls".to_owned()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            match runtime {
                Ok(runtime) => runtime.block_on(end.run_until_cancelled(serve(servers, tls, opened))),
                Err(error) => opened.send(Err(error)).ok(),
            };
        })?;
        let ways = known.await.map_err(io::Error::other)??;
        Ok(Self { ways, ending, thread: Some(thread) })
    }

    /// Returns the local addresses for the ZooKeeper client, as `HOST:PORT,HOST:PORT`.
    pub fn hosts(&self) -> String {
        self.ways.iter().map(|(_, near)| near.to_string()).collect::<Vec<_>>().join(",")
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        self.ending.cancel();
        if let Some(thread) = self.thread.take() {
            // The thread exits promptly after the cancellation. If it failed earlier, it has already logged the reason.
            let _ = thread.join();
        }
    }
}

/// Opens a tunnel that uses the certificates of `tls`. Returns `None` unless `coordination.tls` is set.
///
/// # Errors
/// Fails if the server list is invalid, or if a thread or a port cannot be allocated.
pub async fn open(config: &Config, tls: Tls) -> Result<Option<Tunnel>, Problem> {
    if !config.coordination.tls {
        return Ok(None);
    }
    let failed = |error: String| Problem::at("coordination.tls", error);
    let hosts: Hosts =
        config.coordination.servers().parse().map_err(|error: InvalidHosts| failed(error.to_string()))?;
    let opened = Tunnel::open(&hosts, tls).await;
    opened.map(Some).map_err(|error| failed(format!("cannot open the TLS tunnel to ZooKeeper: {error}")))
}

/// Returns each address of [`Tunnel::hosts`] with the server that it forwards to.
pub fn routes(tunnel: &Tunnel) -> Vec<(String, String)> {
    tunnel.ways.iter().map(|(server, near)| (near.to_string(), server.to_string())).collect()
}

async fn serve(
    servers: Vec<Server>,
    tls: Tls,
    opened: oneshot::Sender<io::Result<Vec<(Server, SocketAddr)>>>,
) {
    let mut ports = Vec::new();
    for server in servers {
        let bound = async {
            let port = Tcp.bind((Ipv4Addr::LOCALHOST, 0).into()).await?;
            Ok((port.local_addr()?, port))
        };
        match bound.await {
            Ok((near, port)) => ports.push((server, near, port)),
            Err(error) => return drop(opened.send(Err(error))),
        }
    }
    let ways = ports.iter().map(|(server, near, _)| (server.clone(), *near)).collect();
    if opened.send(Ok(ways)).is_err() {
        return;
    }
    let mut accepting = JoinSet::new();
    for (server, _, port) in ports {
        accepting.spawn(lifecycle::boxed(accept(server, port, tls.clone())));
    }
    while accepting.join_next().await.is_some() {}
}

/// Forwards the connections of one port to `server`.
async fn accept(server: Server, mut port: Box<dyn Acceptor>, tls: Tls) {
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let own_user = access::own_user();
    let mut connections: JoinSet<io::Result<()>> = JoinSet::new();
    let mut log_limiter = LogLimiter::new(WARN_EVERY);
    loop {
        let accepted = tokio::select! {
            accepted = port.accept_with_origin() => accepted,
            Some(ended) = connections.join_next() => {
                if let Ok(Err(error)) = ended
                    && let Some(suppressed) = log_limiter.due(Instant::now())
                {
                    let why = tls::describe(&error);
                    tracing::warn!(target: LOG_TARGET, %server, suppressed, "TLS connection to ZooKeeper failed: {why}");
                }
                continue;
            }
        };
        let Ok((stream, _, origin)) = accepted else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        // Check the connecting user, because other users could otherwise act with this node's certificate.
        let Origin::Tcp { local, remote, inode } = origin else { continue };
        let opener = access::opener(local, remote, inode);
        let is_ours = matches!(opener, Ok(Opener::User(user)) if user == 0 || Some(user) == own_user);
        let Ok(place) = Arc::clone(&places).try_acquire_owned() else { continue };
        if is_ours {
            let (server, tls) = (server.clone(), tls.clone());
            connections.spawn(lifecycle::boxed(async move {
                let passed = pass(stream, &server, &tls).await;
                drop(place);
                passed
            }));
        }
    }
}

async fn pass(mut near: Box<dyn Duplex>, server: &Server, tls: &Tls) -> io::Result<()> {
    let reached = async {
        let stream = Tcp.connect(&server.to_string()).await?;
        tls.connect_to_ensemble(stream, &server.host).await
    };
    let mut far =
        tokio::time::timeout(CONNECT_TIMEOUT, reached).await.map_err(|_| io::ErrorKind::TimedOut)??;
    tokio::io::copy_bidirectional(&mut near, &mut far).await.map(drop)
}
