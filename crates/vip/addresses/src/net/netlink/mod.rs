//! Backend for the kernel's addresses, through netlink.
//!
//! | attribute | IPv4 | IPv6 |
//! |---|---|---|
//! | `valid_lft` | as requested | as requested |
//! | `preferred_lft` | the same | 0: the address is *deprecated*, but still receives traffic. Linux would otherwise choose it, as the newest of its network, for outgoing connections, and these must not use an address that can move away. (keepalived gets the same effect with a /128.) |
//! | `IFA_PROTO` | `0x54` | `0x54` |
//! | label | as configured, or `eth1:vip` if that has at most 15 bytes | – |
//! | broadcast | that of the network, if it has one (like `ip address add … brd +`) | – |
//! | duplicate detection | – (taskd probes) | off (`NODAD`; taskd probes) |
//! | route to its network | as with `ip`: none if the interface has another address of the network (ours is *secondary* then), otherwise its own | its own, with a metric of 65536, or `None` for a /128 |
//!
//! The metric is needed because Linux keeps one route per network, metric and interface, with the lifetime that was written last.
//! An address with a lifetime of 2 s alongside one that a router announced would otherwise make the machine's own route expire
//! with it.
//!
//! Before an IPv4 address is written or removed, `promote_secondaries` is set on its interface. Without it, removing our address
//! could remove the machine's own (see `promote`). No other setting is changed.
//!
//! # Before Linux 5.18
//! The kernel ignores `IFA_PROTO`, and no address is [`ours`](Address::ours). After a crash, only the local database then
//! identifies the addresses to remove; if it is lost, the addresses expire within seconds. An existing address with a lifetime
//! counts as a leftover when the same one is added for the first time. One without a lifetime never does, on any kernel.
//! [`Backend::keeps_tags`] distinguishes the two cases.
//!
//! # Namespaces
//! A socket belongs to the network namespace of the thread that opens it. [`Netlink::open`] opens the socket for writes. Lists
//! and subscriptions open theirs when first polled.

mod permit;
mod promote;
mod routes;
mod socket;
mod watch;
mod wire;

pub use permit::permitted;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::FutureExt;
use futures::future::BoxFuture;
use ipnet::IpNet;
use lifecycle::Mutex;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::RouteNetlinkMessage;
use nix::errno::Errno;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use self::socket::{Exchange, KernelError, Socket};
use self::wire::Listed;
use super::{Address, Backend, BackendKind, Interface, NetError, Route, Watch};

/// Upper bound on the events that are queued for a receiver; further events wait in the socket.
const EVENTS_MAX: usize = 1024;

/// Names of the machine's interfaces, by index.
type Names = BTreeMap<u32, String>;

/// Backend that changes and lists the kernel's addresses in this network namespace.
#[derive(Debug)]
pub struct Netlink {
    writing: Mutex<Writing>,
    keeps_tags: AtomicBool,
}

#[derive(Debug)]
struct Writing {
    exchange: Exchange,
    /// Addresses that this backend has added and not removed, each with the name of its interface.
    held: BTreeMap<(u32, IpNet), String>,
    /// Interfaces for which the setting `promote_secondaries` was checked, without which removing one address can remove others.
    prepared: BTreeSet<u32>,
    routes: routes::Added,
}

impl Netlink {
    /// Opens the netlink socket for changes. No capability is needed for that, nor for listing addresses.
    ///
    /// # Errors
    /// The kernel has no netlink, or the process has no file descriptor left.
    pub fn open() -> Result<Self, NetError> {
        let exchange =
            Exchange::open().map_err(|errno| explain("open a netlink socket", "", errno.into()))?;
        let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
        let writing = Writing {
            exchange,
            held: BTreeMap::new(),
            prepared: BTreeSet::new(),
            routes: routes::Added::default(),
        };
        Ok(Self { writing: Mutex::new(writing), keeps_tags: AtomicBool::new(has_proto(&release)) })
    }

    /// Records that the kernel stores tags on addresses, if a listed address has one. Distributions backport features, so the
    /// kernel's version alone is not reliable.
    fn learn(&self, listed: &[Listed]) {
        if listed.iter().any(|one| one.proto.is_some()) {
            self.keeps_tags.store(true, Ordering::Relaxed);
        }
    }
}

impl Backend for Netlink {
    fn kind(&self) -> BackendKind {
        BackendKind::Netlink
    }

    fn keeps_tags(&self) -> bool {
        self.keeps_tags.load(Ordering::Relaxed)
    }

    fn addresses(&self) -> BoxFuture<'_, Result<Vec<Address>, NetError>> {
        async {
            let doing = "list addresses";
            let listed = socket::list(wire::list_addresses).await.map_err(|why| explain(doing, "", why))?;
            let listed = addresses(&listed);
            self.learn(&listed);
            // Listed after the addresses, so that new interfaces are included. An interface that has disappeared has no addresses
            // left.
            let names = watch::list_names().await.map_err(|why| explain(doing, "", why))?;
            Ok(listed.into_iter().map(|one| full(one, &names)).collect())
        }
        .boxed()
    }

    fn interfaces(&self) -> BoxFuture<'_, Result<Vec<Interface>, NetError>> {
        async {
            let listed = socket::list(|| wire::list_links(None)).await;
            let listed = listed.map_err(|why| explain("list interfaces", "", why))?;
            Ok(links(&listed))
        }
        .boxed()
    }

    fn put(&self, link: u32, address: IpNet, valid_s: u32) -> Result<(), NetError> {
        self.write(link, address, valid_s, None)
    }

    fn put_labeled(&self, link: u32, address: IpNet, valid_s: u32, label: &str) -> Result<(), NetError> {
        self.write(link, address, valid_s, Some(label))
    }

    fn set_routes(&self, source: IpAddr, routes: &[Route], valid_s: u32) -> Result<(), NetError> {
        let writing = &mut *self.writing.lock();
        writing.routes.set(&mut writing.exchange, source, routes, valid_s.max(1))
    }

    fn remove(&self, link: u32, address: IpNet) -> Result<bool, NetError> {
        let writing = &mut *self.writing.lock();
        if let Ok(interface) = writing.name(link) {
            writing.prepare(link, &interface, address);
        }
        let was = match writing.exchange.change(wire::remove(link, address), 0) {
            Ok(()) => true,
            // ENXIO: the interface never had IPv6, or is gone.
            Err(KernelError::Rejected(Errno::EADDRNOTAVAIL | Errno::ENODEV | Errno::ENXIO)) => false,
            Err(why) => {
                let interface = writing.held.get(&(link, address)).cloned();
                let interface = interface.unwrap_or_else(|| format!("index {link}"));
                return Err(explain(&format!("remove {address} from {interface}"), &interface, why));
            }
        };
        // The address is removed first, because its removal has a deadline. An IPv6 route that cannot be deleted expires.
        if let Err(error) = writing.routes.remove(&mut writing.exchange, address.addr()) {
            tracing::warn!(%error, "cannot remove a route after its address");
        }
        // The guard, or a restarted daemon, does not know the routes of the address.
        if writing.held.remove(&(link, address)).is_none() && was && address.addr().is_ipv6() {
            routes::remove_orphans(&mut writing.exchange);
        }
        Ok(was)
    }

    fn watch(&self) -> BoxFuture<'_, Result<Watch, NetError>> {
        async {
            let doing = "subscribe to address and link changes";
            let socket = Socket::listening().map_err(|errno| explain(doing, "", errno.into()))?;
            let names = watch::list_names().await.map_err(|why| explain(doing, "", why))?;
            let (to, events) = mpsc::channel(EVENTS_MAX);
            let mut tasks = JoinSet::new();
            tasks.spawn(lifecycle::boxed(watch::run(socket, names, to)));
            Ok(Watch { events, tasks })
        }
        .boxed()
    }
}

impl Netlink {
    fn write(&self, link: u32, address: IpNet, valid_s: u32, label: Option<&str>) -> Result<(), NetError> {
        let mut writing = self.writing.lock();
        let known = writing.held.get(&(link, address)).cloned();
        let first = known.is_none();
        let interface = match known {
            Some(name) => name,
            None => writing.name(link)?,
        };
        if first {
            // Checked first: IPv4 allows the same address with another prefix length, and IPv6 would give the existing one our
            // lifetime.
            if let Some(address) = self.foreign(&mut writing.exchange, link, address)? {
                return Err(NetError::Foreign { address, interface });
            }
            writing.prepare(link, &interface, address);
        }
        let label = label.map(str::to_owned).or_else(|| wire::label(&interface));
        let message = || wire::put(link, address, valid_s.max(1), label.as_deref());
        let how = if first { NLM_F_EXCL } else { NLM_F_REPLACE };
        let mut done = writing.exchange.change(message(), NLM_F_CREATE | how);
        if done == Err(KernelError::Rejected(Errno::EEXIST)) {
            if let Some(address) = self.foreign(&mut writing.exchange, link, address)? {
                return Err(NetError::Foreign { address, interface });
            }
            done = writing.exchange.change(message(), NLM_F_CREATE | NLM_F_REPLACE);
        }
        done.map_err(|why| explain(&format!("add {address} to {interface}"), &interface, why))?;
        if first {
            writing.held.insert((link, address), interface);
        }
        Ok(())
    }

    /// Returns the existing address if it belongs to another program. Such an address does not carry this daemon's tag. On a
    /// kernel without tags, it is recognized by its unlimited lifetime, which this daemon's addresses never have.
    fn foreign(&self, exchange: &mut Exchange, link: u32, address: IpNet) -> Result<Option<IpNet>, NetError> {
        let listed = exchange.request(wire::list_addresses(), NLM_F_DUMP);
        let listed = addresses(&listed.map_err(|why| explain("list addresses", "", why))?);
        self.learn(&listed);
        let there = listed.iter().filter(|one| one.link == link && one.address.addr() == address.addr());
        let mut others = there.filter(|one| !one.ours() && (one.valid_for.is_none() || self.keeps_tags()));
        Ok(others.next().map(|one| one.address))
    }
}

impl Writing {
    fn name(&mut self, link: u32) -> Result<String, NetError> {
        let unknown = format!("index {link}");
        let listed = self.exchange.request(wire::list_links(Some(link)), netlink_packet_core::NLM_F_ACK);
        let listed = listed.map_err(|why| explain("query an interface", &unknown, why))?;
        let found = links(&listed).pop();
        found.map(|interface| interface.name).ok_or(NetError::NoInterface(unknown))
    }

    /// Makes sure, once for each interface, that removing one of the daemon's addresses does not remove other addresses.
    fn prepare(&mut self, link: u32, interface: &str, address: IpNet) {
        if address.addr().is_ipv4() && address.prefix_len() < 32 && self.prepared.insert(link) {
            promote::ensure(interface);
        }
    }
}

fn addresses(messages: &[RouteNetlinkMessage]) -> Vec<Listed> {
    let listed = messages.iter().filter_map(|message| match message {
        RouteNetlinkMessage::NewAddress(message) => wire::address(message),
        _ => None,
    });
    listed.collect()
}

fn links(messages: &[RouteNetlinkMessage]) -> Vec<Interface> {
    let listed = messages.iter().filter_map(|message| match message {
        RouteNetlinkMessage::NewLink(message) => wire::interface(message),
        _ => None,
    });
    listed.collect()
}

fn full(listed: Listed, names: &Names) -> Address {
    let Listed { link, address, valid_for, .. } = listed;
    let interface = names.get(&link).cloned().unwrap_or_else(|| format!("index {link}"));
    Address { link, interface, address, ours: listed.ours(), valid_for }
}

/// Converts a kernel's error to a message for operators. `interface` is the one that the request was about.
fn explain(doing: &str, interface: &str, why: KernelError) -> NetError {
    let why = match why {
        KernelError::Rejected(Errno::EPERM) => return NetError::NotPermitted,
        KernelError::Rejected(Errno::ENODEV | Errno::ENXIO) => {
            return NetError::NoInterface(interface.to_owned());
        }
        KernelError::Rejected(Errno::EACCES) => {
            format!(
                "permission denied; check whether IPv6 is disabled (net.ipv6.conf.{interface}.disable_ipv6)"
            )
        }
        KernelError::Rejected(errno) => errno.desc().to_owned(),
        KernelError::Late(within) => format!("the kernel did not respond within {} ms", within.as_millis()),
    };
    NetError::Failed { doing: format!("failed to {doing}"), why }
}

/// Returns whether a kernel of this release stores tags on addresses (`IFA_PROTO`).
fn has_proto(release: &str) -> bool {
    let mut numbers =
        release.split(|c: char| !c.is_ascii_digit()).map(|part| part.parse::<u32>().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0)) >= (5, 18)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_that_keep_the_tag() {
        for (release, keeps) in [
            ("5.17.9-generic", false),
            ("5.18.0", true),
            ("6.1.0-18-amd64\n", true),
            ("4.19", false),
            ("", false),
        ] {
            assert_eq!(has_proto(release), keeps, "{release:?}");
        }
    }
}
