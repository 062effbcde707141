//! Resolves host names, and determines which nodes run on the machine of a server.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use futures::future::{BoxFuture, Shared};
use futures::{FutureExt as _, StreamExt as _, stream};
use lifecycle::Mutex;
use proto::{Incarnation, NodeId};
use quorum::View;
use tokio::time::{Instant, sleep, timeout};

/// The time for which the addresses of a name are reused.
const RESOLVED_FOR: Duration = Duration::from_secs(60);

/// The time for which a survey waits for one name, and for those of all nodes. Slower lookups continue.
const RESOLVE_WITHIN: Duration = Duration::from_secs(1);

/// The number of names that are resolved concurrently.
const CONCURRENCY: usize = 16;

/// Upper bound on the cached names.
const NAMES_MAX: usize = 8_192;

#[derive(Debug, Default)]
struct Name {
    addresses: Vec<IpAddr>,
    resolved: Option<Instant>,
    /// The lookup in progress. It occupies a thread, so it is never repeated before it has finished.
    lookup: Option<Shared<BoxFuture<'static, Vec<IpAddr>>>>,
}

/// A cache of host names. A name retains its addresses while it cannot be resolved.
#[derive(Debug, Default)]
pub(super) struct Resolver(Mutex<BTreeMap<String, Name>>);

impl Resolver {
    pub(super) async fn resolve(&self, host: &str) -> Vec<IpAddr> {
        if let Some(lookup) = self.due_lookup(host)
            && let Ok(found) = timeout(RESOLVE_WITHIN, lookup).await
        {
            self.store(host, found);
        }
        self.cached(host)
    }

    fn due_lookup(&self, host: &str) -> Option<Shared<BoxFuture<'static, Vec<IpAddr>>>> {
        let mut names = self.0.lock();
        if names.len() >= NAMES_MAX {
            names.clear();
        }
        let name = names.entry(host.to_owned()).or_default();
        let is_due = name.resolved.is_none_or(|at| at.elapsed() >= RESOLVED_FOR);
        is_due.then(|| name.lookup.get_or_insert_with(|| look_up(host.to_owned()).boxed().shared()).clone())
    }

    pub(super) fn store(&self, host: &str, addresses: Vec<IpAddr>) {
        let addresses = if addresses.is_empty() { self.cached(host) } else { addresses };
        self.0
            .lock()
            .insert(host.to_owned(), Name { addresses, resolved: Some(Instant::now()), lookup: None });
    }

    /// Makes the next survey resolve the name of a server again, because it may have moved.
    pub(super) fn expire(&self, host: &str) {
        if let Some(name) = self.0.lock().get_mut(host) {
            name.resolved = None;
        }
    }

    pub(super) fn cached(&self, host: &str) -> Vec<IpAddr> {
        match host.parse() {
            Ok(address) => vec![address],
            Err(_) => self.0.lock().get(host).map(|name| name.addresses.clone()).unwrap_or_default(),
        }
    }
}

/// Returns the addresses of a host, those of IPv4 first.
async fn look_up(host: String) -> Vec<IpAddr> {
    let found = tokio::net::lookup_host((host, 0)).await;
    let mut addresses: Vec<_> = found.into_iter().flatten().map(|address| address.ip()).collect();
    addresses.sort_unstable();
    addresses.dedup();
    addresses
}

/// Returns the IPv4 addresses of a host if it has any, because Java prefers them, and otherwise all.
pub(super) fn preferred_family(mut addresses: Vec<IpAddr>) -> Vec<IpAddr> {
    let has_ipv4 = addresses.iter().any(IpAddr::is_ipv4);
    addresses.retain(|address| address.is_ipv4() == has_ipv4);
    addresses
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
