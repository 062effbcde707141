//! Addresses and interfaces of this machine, behind one small trait. It hides the netlink crates, whose interfaces change often.
//!
//! ```text
//!             ┌── netlink   the kernel (one exchange per write; dumps; a subscription)
//!  Backend ───┼── dry_run   changes nothing, logs and records what it would change
//!             └── memory    a simulated machine, for tests
//! ```
//!
//! The last two share `table`: addresses that expire as in the kernel.

pub mod dry_run;
pub mod memory;
pub mod netlink;
mod table;

use std::fmt;
use std::net::IpAddr;

use futures::future::BoxFuture;
use ipnet::IpNet;
use tokio::sync::mpsc;

/// Tag (`IFA_PROTO`) of the addresses that the daemon adds, by which it recognizes them. The kernel stores it, and
/// `ip -d address` shows it as `proto 0x54`. No other program is known to use this value.
pub const ADDRESS_PROTO: u8 = 0x54;

/// Address on one of the machine's interfaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// Index of the interface that has the address.
    pub link: u32,
    /// Name of the interface that has the address.
    pub interface: String,
    /// The IP address, with the prefix length of its network.
    pub address: IpNet,
    /// True if the address carries the daemon's tag, [`ADDRESS_PROTO`].
    pub ours: bool,
    /// Seconds until the kernel removes the address, or `None` for an unlimited lifetime.
    pub valid_for: Option<u32>,
}

/// A route in the main table that exists only while its source address is on the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Route {
    /// The destination network.
    pub to: IpNet,
    /// The gateway, or `None` for a directly connected network.
    pub via: Option<IpAddr>,
    /// The index of the outgoing interface.
    pub link: u32,
    /// The metric, or `None` for 0 with IPv4 and 1023 with IPv6.
    pub metric: Option<u32>,
}

impl Route {
    /// Creates a route.
    pub fn new(to: IpNet, via: Option<IpAddr>, link: u32, metric: Option<u32>) -> Self {
        Self { to, via, link, metric }
    }
}

/// Network interface of the machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interface {
    /// Index of the interface in the kernel, as `ip link` shows it.
    pub link: u32,
    /// Name of the interface, such as `eth1`.
    pub name: String,
    /// Hardware address of the interface, or `None` if it does not have six bytes.
    pub mac: Option<[u8; 6]>,
    /// True if the interface is administratively up, with or without a carrier.
    pub up: bool,
    /// True if the interface has a carrier (`IFLA_CARRIER`/`IFF_LOWER_UP`).
    pub carrier: bool,
    /// Index of the bridge, bond, team or switch that the interface is a port of. Packets that arrive at the port go there, so
    /// that listening on the port receives no responses. Not set for a VRF, which leaves the packets to its interfaces.
    pub port_of: Option<u32>,
}

/// Change of an address or interface, made by any program, including this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NetEvent {
    /// An address was added, or its lifetime was renewed.
    AddressSet(Address),
    /// An address was removed.
    AddressGone(Address),
    /// An interface was added or changed.
    LinkSet(Interface),
    /// An interface was removed.
    LinkGone {
        /// Index of the interface that was removed.
        link: u32,
        /// Name of the interface that was removed.
        name: String,
    },
    /// Some events were lost: list the addresses and interfaces again.
    Overrun,
}

/// Whether a backend really changes the machine's addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackendKind {
    /// The backend changes the kernel's addresses, through netlink.
    Netlink,
    /// The backend is a dry run, which only logs the changes.
    DryRun,
}

/// Error of a call to the kernel about addresses or interfaces.
#[derive(Clone, Debug, thiserror::Error)]
pub enum NetError {
    /// The process lacks CAP_NET_ADMIN or CAP_NET_RAW.
    #[error("permission denied: grant taskd CAP_NET_ADMIN and CAP_NET_RAW, or set vip.backend = \"dry-run\"")]
    NotPermitted,
    /// The interface does not exist.
    #[error("interface {0} not found")]
    NoInterface(String),
    /// The address exists already and belongs to another program. It was left as it is, because a lifetime would take it away
    /// from that program.
    #[error(
        "{address} already exists on {interface} and was not added by taskd: remove it from the \
         interface or from the service"
    )]
    Foreign {
        /// The address that belongs to another program.
        address: IpNet,
        /// Name of the interface that has the address.
        interface: String,
    },
    /// The kernel rejected the request for another reason, or did not respond.
    #[error("{doing}: {why}")]
    Failed {
        /// The operation that failed.
        doing: String,
        /// The kernel's reason for the failure.
        why: String,
    },
}

/// Adds, removes and lists IP addresses of the machine.
///
/// `put` and `remove` are synchronous calls of about 50 µs each, so that the caller can read the clock right before and after.
/// They may be called from async tasks. The kernel makes only one such change at a time for the whole machine. While another
/// change takes long (a driver resets, a namespace is torn down), the call waits without a deadline. The caller therefore has to
/// check the clock again after it.
pub trait Backend: fmt::Debug + Send + Sync + 'static {
    /// Returns whether this backend really changes the machine's addresses.
    fn kind(&self) -> BackendKind;

    /// Returns whether the kernel stores the daemon's tag on addresses, as Linux does since 5.18. Only then does a false
    /// [`Address::ours`] prove that an address belongs to another program.
    fn keeps_tags(&self) -> bool {
        true
    }

    /// Lists all IPv4 and IPv6 addresses of the machine.
    ///
    /// # Errors
    /// The kernel did not respond within a second.
    fn addresses(&self) -> BoxFuture<'_, Result<Vec<Address>, NetError>>;

    /// Lists all interfaces of the machine.
    ///
    /// # Errors
    /// The kernel did not respond within a second.
    fn interfaces(&self) -> BoxFuture<'_, Result<Vec<Interface>, NetError>>;

    /// Adds an address with the daemon's tag, or renews the lifetime of an address that this backend added. `valid_s` is the
    /// lifetime in seconds; 0 counts as 1. IPv6 addresses skip duplicate detection (`NODAD`). The backend chooses the preferred
    /// lifetime, see [`netlink`].
    ///
    /// # Errors
    /// [`NetError::Foreign`] if the address exists and belongs to another program. Otherwise the kernel rejected the request and
    /// changed nothing, or did not respond in time, so that the address may have been added.
    fn put(&self, link: u32, address: IpNet, valid_s: u32) -> Result<(), NetError>;

    /// Like [`put`](Self::put), with a label for an IPv4 address instead of the default one. Only the kernel's backend has labels.
    ///
    /// # Errors
    /// As for [`put`](Self::put).
    fn put_labeled(&self, link: u32, address: IpNet, valid_s: u32, _label: &str) -> Result<(), NetError> {
        self.put(link, address, valid_s)
    }

    /// Adds or renews the routes of the address `source`, which this backend has just written with a lifetime of `valid_s`, and
    /// removes those that it added earlier and that are no longer listed. The routes are removed with the address. Only the
    /// kernel's backend has routes.
    ///
    /// # Errors
    /// The kernel rejected a route. The other routes were processed.
    fn set_routes(&self, _source: IpAddr, _routes: &[Route], _valid_s: u32) -> Result<(), NetError> {
        Ok(())
    }

    /// Removes an address and its routes. Returns false if it did not exist, or its interface is gone.
    ///
    /// # Errors
    /// The kernel rejected the request; the address may still exist.
    fn remove(&self, link: u32, address: IpNet) -> Result<bool, NetError>;

    /// Subscribes to changes of addresses and interfaces. To miss no change, list the addresses and interfaces once *after* this
    /// call.
    ///
    /// The queue is bounded. Events that do not fit are replaced by one [`NetEvent::Overrun`], and all events after it are newer.
    /// If the subscription closes, subscribe again and list everything again.
    ///
    /// # Errors
    /// The kernel rejected the subscription.
    fn watch(&self) -> BoxFuture<'_, Result<Watch, NetError>>;
}

/// Subscription to changes of addresses and interfaces. Dropping it aborts the task that reads them.
#[derive(Debug)]
pub struct Watch {
    /// Changes in the order in which the kernel made them.
    pub events: mpsc::Receiver<NetEvent>,
    /// Task that reads the kernel's events.
    pub tasks: tokio::task::JoinSet<()>,
}

impl Watch {
    /// Waits for the next event. Returns `None` once the subscription has closed.
    ///
    /// Do not use the field `events` alone in a closure or an `async` block. Only that field would be moved there, and dropping
    /// the rest would abort the task that reads the events.
    ///
    /// # Cancel safety
    /// Safe: no event is lost.
    pub async fn next(&mut self) -> Option<NetEvent> {
        self.events.recv().await
    }
}

/// Hardware address of six bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mac(pub [u8; 6]);

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

impl fmt::Debug for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Another machine that claims one of this machine's addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Foreign {
    /// IP address that the other machine claims.
    pub address: IpAddr,
    /// Hardware address of the other machine.
    pub mac: Mac,
}
