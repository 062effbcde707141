//! Resets the TCP connections of a previous holder, for services with `reset_connections`.
//!
//! Standbys poll the holder for its connections. A node that adds the addresses sends a [tickle](addresses::tcp) to each client.
//!
//! **Invariant:** this module only reads the node's [`View`], so neither a missing list nor a slow holder can delay a takeover.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

pub use addresses::tcp::Connection;
use addresses::tcp::{self, Tickler};
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use lifecycle::spawn_blocking;
use ordered::CollectMap as _;
use proto::NodeId;
use proto::vip::{Backend, LocalPhase, ServiceName};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::impact::Fleet;
use crate::view::View;

/// Upper bound on the connections of one service that are listed.
const CONNECTIONS_MAX: usize = 10_000;

/// The number of standbys that know the connections. Any other node requests them when it takes over.
const STANDBYS_MAX: usize = 3;

/// The interval at which a standby requests the list. A power loss leaves the clients that have connected since unnotified.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// The time for which one scan of the kernel's table serves all requests.
const SCAN_VALID: Duration = Duration::from_millis(200);

/// The times after a takeover at which tickles are sent, in milliseconds. Linux responds to at most one per 500 ms on a connection.
const ROUNDS_MS: [u64; 5] = [0, 600, 1_200, 3_000, 7_000];

/// The number of tickles between two pauses, which is less than the kernel queues for an unresolved neighbor.
const BURST: usize = 100;
const BURST_PAUSE: Duration = Duration::from_millis(5);

/// Requests the connections of a service from other nodes.
pub trait Transport: Debug + Send + Sync {
    /// Returns the result of [`Table::list`] on `node`, or `None` if the list is unchanged or the request has failed. The caller
    /// drops the future at its timeout.
    fn connections<'a>(
        &'a self,
        node: &'a NodeId,
        service: &'a ServiceName,
        known: u64,
    ) -> BoxFuture<'a, Option<Vec<Connection>>>;
}

type Lists = BTreeMap<ServiceName, Vec<Connection>>;

/// The connections on this node, as of the latest scan. Clones share the scan.
#[derive(Clone, Debug, Default)]
pub struct Table(Arc<Mutex<Option<(Instant, Lists)>>>);

impl Table {
    /// Lists the connections on the addresses of a service, even if this node has just released it. Returns `None` if `known` is
    /// the digest of that list.
    ///
    /// # Errors
    /// The kernel has not listed its connections.
    ///
    /// # Cancel safety
    /// Safe: a scan in progress still excludes other scans.
    pub async fn list(
        &self,
        view: &View,
        service: &ServiceName,
        known: u64,
    ) -> io::Result<Option<Vec<Connection>>> {
        let requested = Instant::now();
        let mut latest = Arc::clone(&self.0).lock_owned().await;
        if latest.as_ref().is_none_or(|(begun, _)| *begun + SCAN_VALID <= requested) {
            let services = view.config.services.iter().filter(|(_, service)| service.reset_connections);
            let owners = services
                .flat_map(|(name, it)| it.addresses().map(|address| (address, name.clone())))
                .collect_map();
            let scanning = spawn_blocking(move || {
                *latest = Some((Instant::now(), scan(&owners)?));
                io::Result::Ok(latest)
            });
            latest = scanning.await??;
        }
        let list = latest.as_ref().and_then(|(_, lists)| lists.get(service)).map_or(&[][..], Vec::as_slice);
        Ok((digest(list) != known).then(|| list.to_vec()))
    }
}

fn scan(owners: &BTreeMap<IpAddr, ServiceName>) -> io::Result<Lists> {
    let mut lists = Lists::new();
    tcp::list(|connection| {
        let Some(service) = owners.get(&connection.0.ip()) else { return };
        let list = lists.entry(service.clone()).or_default();
        if list.len() < CONNECTIONS_MAX {
            list.push(connection);
        }
    })?;
    lists.values_mut().for_each(|list| list.sort_unstable());
    Ok(lists)
}

/// Returns a hash of the list. If two releases compute different ones, the list is merely sent again.
fn digest(list: &[Connection]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(list)
}

/// Follows all services with `reset_connections` until the view is closed.
///
/// # Cancel safety
/// Safe.
pub async fn run(mut views: watch::Receiver<Arc<View>>, transport: &dyn Transport) {
    let (mut followed, mut followers) = (BTreeSet::new(), FuturesUnordered::new());
    loop {
        let view = Arc::clone(&views.borrow_and_update());
        for service in view.config.services.keys().filter(|service| is_enabled(&view, service)) {
            if followed.insert(service.clone()) {
                followers.push(Follower { service: service.clone(), views: views.clone(), transport }.run());
            }
        }
        tokio::select! {
            Some(service) = followers.next() => drop(followed.remove(&service)),
            changed = views.changed() => if changed.is_err() { return },
        }
    }
}

fn is_enabled(view: &View, service: &ServiceName) -> bool {
    view.own.backend == Backend::Netlink
        && view.config.services.get(service).is_some_and(|it| it.reset_connections)
}

fn holds(view: &View, service: &ServiceName) -> bool {
    view.own.services.get(service).is_some_and(|local| local.phase == LocalPhase::Held)
}

/// Returns true if this node is among the first healthy successors of `holder`.
fn is_standby(view: &View, service: &ServiceName, holder: &NodeId) -> bool {
    let order =
        view.services.get(service).and_then(|it| it.assignment.as_ref()).into_iter().flat_map(|it| &it.order);
    let is_healthy = |node: &NodeId| {
        view.reports.get(node).and_then(|it| it.services.get(service)).is_some_and(|it| it.unfit.is_none())
    };
    order.filter(|node| *node != holder && is_healthy(node)).take(STANDBYS_MAX).any(|node| *node == view.node)
}

/// Follows one service: as a standby, and then as its holder.
struct Follower<'a> {
    service: ServiceName,
    views: watch::Receiver<Arc<View>>,
    transport: &'a dyn Transport,
}

/// The last other node that held a service, and its connections.
#[derive(Default)]
struct Predecessor {
    node: Option<NodeId>,
    connections: Vec<Connection>,
}

impl Follower<'_> {
    /// Returns the name of the service once it no longer resets connections.
    async fn run(self) -> ServiceName {
        let follow = async {
            loop {
                let mut predecessor = Predecessor::default();
                tokio::select! {
                    biased;
                    () = self.until(holds) => {}
                    () = self.poll(&mut predecessor) => {}
                }
                let reset = async {
                    self.reset(&predecessor).await;
                    std::future::pending().await
                };
                tokio::select! {
                    biased;
                    () = self.until(|view, service| !holds(view, service)) => {}
                    () = reset => {}
                }
            }
        };
        tokio::select! {
            () = self.until(|view, service| !is_enabled(view, service)) => {}
            () = follow => {}
        }
        self.service
    }

    /// Waits until the view meets a condition. Waits forever once the view is closed.
    async fn until(&self, condition: fn(&View, &ServiceName) -> bool) {
        let is_closed = self.views.clone().wait_for(|view| condition(view, &self.service)).await.is_err();
        if is_closed {
            std::future::pending::<()>().await;
        }
    }

    /// Keeps `predecessor` up to date. Never returns.
    async fn poll(&self, predecessor: &mut Predecessor) {
        loop {
            let view = Arc::clone(&self.views.borrow());
            let fleet = Fleet { config: &view.config, reports: &view.reports, drained: &view.drained };
            if let Some(holder) = fleet.holder(&self.service).filter(|holder| **holder != view.node) {
                predecessor.node = Some(holder.clone());
                if is_standby(&view, &self.service, holder)
                    && let Some(connections) = self.request(holder, &predecessor.connections).await
                {
                    predecessor.connections = connections;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn request(&self, node: &NodeId, known: &[Connection]) -> Option<Vec<Connection>> {
        timeout(POLL_TIMEOUT, self.transport.connections(node, &self.service, digest(known))).await.ok()?
    }

    /// Tickles the known clients, and those that have connected since the last poll if the previous holder still responds.
    async fn reset(&self, Predecessor { node, connections }: &Predecessor) {
        let latest = async {
            let Some(node) = node else { return };
            // An earlier scan may precede the removal of the addresses.
            sleep(SCAN_VALID).await;
            let mut latest = self.request(node, connections).await.unwrap_or_default();
            latest.retain(|connection| connections.binary_search(connection).is_err());
            self.tickle(&latest).await;
        };
        tokio::join!(self.tickle(connections), latest);
    }

    async fn tickle(&self, connections: &[Connection]) {
        if connections.is_empty() {
            return;
        }
        let (service, begun) = (&self.service, Instant::now());
        tracing::info!(%service, connections = connections.len(), "resetting the connections of the previous holder");
        let config = Arc::clone(&self.views.borrow().config);
        let addresses = config.services.get(service).into_iter().flat_map(|service| service.addresses());
        let open = |address| {
            let warn =
                |error: &io::Error| tracing::warn!(%service, %address, %error, "cannot reset connections");
            Some((address, Tickler::open(address).inspect_err(warn).ok()?))
        };
        let ticklers = addresses.filter_map(open).collect_map();
        for round_ms in ROUNDS_MS {
            sleep_until(begun + Duration::from_millis(round_ms)).await;
            for burst in connections.chunks(BURST) {
                for connection in burst {
                    // A tickle that cannot be sent is repeated in the next round.
                    drop(ticklers.get(&connection.0.ip()).map(|tickler| tickler.send(*connection)));
                }
                sleep(BURST_PAUSE).await;
            }
        }
    }
}
