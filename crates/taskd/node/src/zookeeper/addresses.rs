//! Resolves host names, and determines which nodes run on the machine of a server.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::time::Duration;

use futures::{StreamExt as _, stream};
use lifecycle::Mutex;
use proto::{Incarnation, NodeId};
use quorum::View;
use tokio::time::{Instant, sleep, timeout};

/// The time for which the addresses of a name are reused.
const RESOLVED_FOR: Duration = Duration::from_secs(60);

/// The timeout for resolving one name, and for resolving those of all nodes.
const RESOLVE_WITHIN: Duration = Duration::from_secs(1);

/// The number of names that are resolved concurrently.
const CONCURRENCY: usize = 16;

/// Upper bound on the cached names.
const NAMES_MAX: usize = 8_192;

/// A cache of host names. A name retains its addresses while it cannot be resolved.
#[derive(Debug, Default)]
pub(super) struct Resolver(Mutex<BTreeMap<String, (Instant, Vec<IpAddr>)>>);

impl Resolver {
    pub(super) async fn resolve(&self, host: &str) -> Vec<IpAddr> {
        let is_fresh = self.0.lock().get(host).is_some_and(|(at, _)| at.elapsed() < RESOLVED_FOR);
        if !is_fresh && host.parse::<IpAddr>().is_err() {
            // A lookup that hangs occupies a thread, so it must not be repeated after a cancellation.
            self.store(host, self.cached(host));
            if let Ok(Ok(found)) = timeout(RESOLVE_WITHIN, tokio::net::lookup_host((host, 0))).await {
                self.store(host, found.map(|address| address.ip()).collect());
            }
        }
        self.cached(host)
    }

    pub(super) fn store(&self, host: &str, mut addresses: Vec<IpAddr>) {
        addresses.sort_unstable();
        addresses.dedup();
        let mut names = self.0.lock();
        if names.len() >= NAMES_MAX {
            names.clear();
        }
        names.insert(host.to_owned(), (Instant::now(), addresses));
    }

    fn cached(&self, host: &str) -> Vec<IpAddr> {
        match host.parse() {
            Ok(address) => vec![address],
            Err(_) => self.0.lock().get(host).map(|(_, addresses)| addresses.clone()).unwrap_or_default(),
        }
    }
}

/// Returns true for an address of this machine, without sending a packet. Binding the address would not prove
/// that, because machines with virtual IPs often set `ip_nonlocal_bind`.
pub(super) fn is_local(address: IpAddr) -> bool {
    let any: IpAddr =
        if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let source = UdpSocket::bind((any, 0)).and_then(|socket| {
        socket.connect((address, coord::DEFAULT_PORT))?;
        socket.local_addr()
    });
    source.is_ok_and(|source| source.ip() == address)
}

/// The addresses of servers that each node has reported as those of its machine.
pub(super) type Reported = BTreeMap<NodeId, (Incarnation, Vec<IpAddr>)>;

/// The known addresses of each node's machine.
#[derive(Debug)]
pub(super) struct Machines {
    own: NodeId,
    addresses: BTreeMap<NodeId, Vec<IpAddr>>,
}

impl Machines {
    pub(super) async fn of(view: &View, resolver: &Resolver, reported: &Reported) -> Self {
        let mut hosts: Vec<_> = view.members.iter().map(|it| (&it.node, host_of(&it.address))).collect();
        hosts.extend(view.absent.iter().map(|it| (&it.node, host_of(&it.address))));
        let lookups: Vec<_> = hosts.iter().map(|(_, host)| resolver.resolve(host)).collect();
        stream::iter(lookups).buffer_unordered(CONCURRENCY).take_until(sleep(RESOLVE_WITHIN)).count().await;
        let mut addresses = BTreeMap::<_, Vec<_>>::new();
        for (node, host) in hosts {
            let known = addresses.entry(node.clone()).or_default();
            known.extend(resolver.cached(host));
            known.extend(reported.get(node).into_iter().flat_map(|(_, local)| local));
        }
        Self { own: view.node.clone(), addresses }
    }

    /// Returns the nodes on the machine that has these addresses.
    pub(super) fn nodes_at(&self, server: &[IpAddr]) -> Vec<NodeId> {
        // Debian resolves a machine's own name to a loopback address.
        let is_own = |node: &NodeId, known: &[IpAddr]| {
            *node == self.own
                && server.iter().any(IpAddr::is_loopback)
                && !known.iter().any(IpAddr::is_loopback)
        };
        let all = self.addresses.iter();
        let found =
            all.filter(|(node, known)| known.iter().any(|it| server.contains(it)) || is_own(node, known));
        found.map(|(node, _)| node.clone()).collect()
    }
}

fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}
