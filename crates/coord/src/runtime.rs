//! Threads and tokio runtimes of the ZooKeeper client, separate from those of the daemon.
//!
//! The client can spin without ever yielding. This happens at an IP-literal endpoint whose route was removed: `connect` fails
//! synchronously, the retry delay is zero once the client's deadline has passed, and the deadline is never polled. The known
//! cases are avoided by passing no literals. On a dedicated thread, a spinning client costs one core, but it delays no other
//! timer and does not prevent the process from exiting. Each session has its own thread, so that one stuck client does not affect
//! the next.

use std::fmt::Debug;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::{oneshot, watch};

use crate::log::DirectWriter;
use crate::relay::{self, Candidate, Observations};
use crate::resolve::{self, Resolver};
use crate::{Generation, Hosts, Server, standalone};

/// Runs the ZooKeeper client's tasks and resolves server names. Simulations provide their own implementation.
pub trait Host: Debug + Send + Sync {
    /// Runs `job` to completion in a dedicated tokio runtime, so that tasks spawned by the ZooKeeper client terminate with the
    /// job.
    ///
    /// # Errors
    /// Fails if the job cannot be started.
    fn run(&self, job: BoxFuture<'static, ()>) -> io::Result<()>;

    /// Resolves the addresses of `server`. Called on a dedicated thread, which the lookup may block.
    ///
    /// # Errors
    /// Fails if the name has no address or no name server responds.
    fn look_up(&self, server: &Server) -> io::Result<Vec<SocketAddr>> {
        Ok((server.host.as_str(), server.port).to_socket_addrs()?.collect())
    }

    /// Returns the addresses at which a server responds, or all of them if none does. Called on the same thread as
    /// [`look_up`](Self::look_up).
    fn responsive(&self, addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
        resolve::responsive(addresses)
    }

    /// Returns whether `server` accepts connections and closes them without a response. Called on a dedicated thread.
    fn closes(&self, server: &Server) -> bool {
        self.look_up(server).is_ok_and(|addresses| addresses.first().is_some_and(resolve::closes))
    }

    /// Returns whether the server at `address` reports standalone mode. Called on a dedicated thread.
    fn reports_standalone(&self, address: &SocketAddr) -> bool {
        standalone::reports_standalone(address)
    }
}

/// Starts a runtime for each ZooKeeper session and counts those that are running.
#[derive(Debug)]
pub struct ClientRuntime {
    host: Arc<dyn Host>,
    resolver: Resolver,
    observations: Observations,
    /// Each port of the TLS tunnel, with the server that it forwards to.
    routes: OnceLock<Vec<(Server, Server)>>,
    direct_writer: OnceLock<Arc<dyn DirectWriter>>,
    generations: AtomicU64,
    live: Arc<watch::Sender<usize>>,
}

impl ClientRuntime {
    /// Creates a runtime that gives each session a dedicated OS thread.
    ///
    /// # Errors
    /// Currently never fails. The `Result` allows for hosts that need initialization.
    pub fn start() -> io::Result<Arc<Self>> {
        Ok(Self::with_host(Box::new(OsThreads)))
    }

    /// Creates a runtime that runs its sessions on `host`.
    pub fn with_host(host: Box<dyn Host>) -> Arc<Self> {
        let (live, _) = watch::channel(0);
        let (host, resolver) = (host.into(), Resolver::default());
        Arc::new(Self {
            host,
            resolver,
            observations: Observations::default(),
            routes: OnceLock::new(),
            direct_writer: OnceLock::new(),
            generations: AtomicU64::new(0),
            live: Arc::new(live),
        })
    }

    /// Makes all later sessions write the task log through `writer`, which must be their server. Only the first call has an effect.
    pub fn set_direct_writer(&self, writer: Arc<dyn DirectWriter>) {
        self.direct_writer.get_or_init(|| writer);
    }

    /// Declares the server behind each port of the TLS tunnel, both as `HOST:PORT`, so that sessions can
    /// prefer the local server. Only the first call has an effect.
    pub fn set_routes(&self, routes: &[(String, String)]) {
        let parsed = routes.iter().filter_map(|(port, server)| port.parse().ok().zip(server.parse().ok()));
        self.routes.get_or_init(|| parsed.collect());
    }

    /// Returns a connect string for a message, with the real servers in place of the TLS tunnel's ports.
    pub(crate) fn describe(&self, hosts: &str) -> String {
        match self.routes.get().filter(|routes| !routes.is_empty()) {
            Some(routes) => routes.iter().map(|(_, server)| server.to_string()).collect::<Vec<_>>().join(","),
            None => hosts.to_owned(),
        }
    }

    pub(crate) fn direct_writer(&self) -> Option<Arc<dyn DirectWriter>> {
        self.direct_writer.get().cloned()
    }

    /// Number of ZooKeeper sessions whose client tasks are still running, even if the session was abandoned or its
    /// client hangs.
    pub fn live(&self) -> usize {
        *self.live.borrow()
    }

    /// Waits until the client tasks of all sessions have exited. Returns `false` if some are still running after `within`. They
    /// do not delay the exit of the process.
    ///
    /// # Cancel safety
    /// Safe: waiting changes nothing.
    pub async fn shutdown(&self, within: Duration) -> bool {
        let mut live = self.live.subscribe();
        tokio::time::timeout(within, live.wait_for(|live| *live == 0)).await.is_ok_and(|ended| ended.is_ok())
    }

    /// Returns the endpoints for a session. Names in `hosts` that the client might fail to resolve are replaced by
    /// their addresses.
    ///
    /// # Errors
    /// Fails if no server has an address `within` the given time. Returns the resolver's reason, if there is one.
    pub(crate) async fn endpoints(&self, hosts: &Hosts, within: Duration) -> Result<Hosts, Option<String>> {
        self.resolver.endpoints(&self.host, hosts, within).await
    }

    /// Determines which of `endpoints` lead to a server on this machine.
    pub(crate) async fn candidates(&self, endpoints: &[Server]) -> Vec<Candidate> {
        let routes = self.routes.get().map_or(&[][..], Vec::as_slice);
        let tunneled =
            Hosts { servers: routes.iter().map(|(_, server)| server.clone()).collect(), path: None };
        // Fills the resolver's cache. A name without an address counts as remote.
        let _ = self.endpoints(&tunneled, resolve::PROMPT_WITHIN).await;
        let candidate = |endpoint| {
            let server =
                routes.iter().find(|(port, _)| port == endpoint).map_or(endpoint, |(_, server)| server);
            let is_local = self.resolver.addresses(server).into_iter().any(relay::is_local);
            Candidate::new(server.clone(), endpoint, is_local, &self.observations)
        };
        endpoints.iter().map(candidate).collect()
    }

    /// Returns whether the only server of `hosts` is found, `within` the given time, to close connections without a response.
    /// False for an ensemble of several servers.
    pub(crate) async fn closes(&self, hosts: &Hosts, within: Duration) -> bool {
        let [server] = &hosts.servers[..] else { return false };
        self.probe(server, within, |host, server| host.closes(server)).await == Some(true)
    }

    /// Runs a blocking `query` on its own thread. Returns `None` if it does not finish `within` the given time.
    pub(crate) async fn probe<T: Send + 'static>(
        &self,
        server: &Server,
        within: Duration,
        query: fn(&dyn Host, &Server) -> T,
    ) -> Option<T> {
        let (host, server, (sender, result)) = (Arc::clone(&self.host), server.clone(), oneshot::channel());
        // Not joined: a name lookup cannot be canceled.
        let thread = std::thread::Builder::new().name("zookeeper-probe".into());
        thread.spawn(move || drop(sender.send(query(&*host, &server)))).ok()?;
        tokio::time::timeout(within, result).await.ok()?.ok()
    }

    pub(crate) fn next_generation(&self) -> Generation {
        Generation(self.generations.fetch_add(1, Ordering::Relaxed) + 1)
    }

    pub(crate) fn run(&self, job: BoxFuture<'static, ()>) -> io::Result<()> {
        let count = Count::new(self.live.clone());
        self.host.run(Box::pin(async move {
            let _count = count;
            job.await;
        }))
    }
}

/// Guard that counts a running job until the guard is dropped.
struct Count(Arc<watch::Sender<usize>>);

impl Count {
    fn new(live: Arc<watch::Sender<usize>>) -> Self {
        live.send_modify(|live| *live += 1);
        Self(live)
    }
}

impl Drop for Count {
    fn drop(&mut self) {
        self.0.send_modify(|live| *live -= 1);
    }
}

#[derive(Debug)]
struct OsThreads;

impl Host for OsThreads {
    fn run(&self, job: BoxFuture<'static, ()>) -> io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        // Not joined: a stuck client never exits. `shutdown` waits for the others.
        std::thread::Builder::new().name("zookeeper".into()).spawn(move || runtime.block_on(job))?;
        Ok(())
    }
}
