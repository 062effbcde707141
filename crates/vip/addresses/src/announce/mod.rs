//! Announces addresses to the network, and probes whether another machine has them.
//!
//! Uses ARP for IPv4 (RFC 826, RFC 5227) and neighbor discovery for IPv6 (RFC 4861, RFC 4862), on packet sockets.
//!
//! | frame from another hardware address | during a probe ([`Announcer::probe`]) | while the address is held ([`Announcer::listen`]) |
//! |---|---|---|
//! | ARP packet of any kind, *from* the address | the address is taken | conflict |
//! | ARP probe (sender 0.0.0.0) for the address, as a broadcast | another machine is about to take it: counts as taken | ignored: the local kernel responds |
//! | neighbor advertisement for the address | the address is taken | conflict |
//! | neighbor solicitation *from* the address | the address is taken | conflict |
//! | neighbor solicitation from `::` for the address | another machine is about to take it: counts as taken | ignored: the local kernel responds |
//!
//! A monitoring tool must therefore send requests from its own address instead of probes.

pub mod packet;

mod filter;
mod hub;

mod packets;
pub use packets::Packets;

mod dry_run;
pub use dry_run::{DryRun, RecordedMessage, Utterance};

mod schedule;
pub use schedule::{AnnouncePolicy, Announcements};

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::mpsc;

use crate::net::{Foreign, Mac, NetError};

/// Upper bound on the address conflicts that a listener has not received yet; further conflicts are dropped.
const CONFLICTS_MAX: usize = 64;

/// The number and spacing of the requests that check whether another machine has an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProbePolicy {
    /// Number of requests that are sent for each address. If it is 0, conflicts are not detected at all.
    pub count: u32,
    /// Time between two requests for an address, and time to wait for a response to the last one.
    pub interval: Duration,
}

impl Default for ProbePolicy {
    fn default() -> Self {
        Self { count: 2, interval: Duration::from_millis(40) }
    }
}

impl ProbePolicy {
    /// Returns how long a probe takes if no machine responds.
    pub fn takes(&self) -> Duration {
        self.interval * self.count
    }
}

/// Network interface on which frames about IP addresses are sent and received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Port {
    /// Index of the interface in the kernel, as `ip link` shows it.
    pub link: u32,
    /// Name of the interface, such as `eth1`.
    pub interface: String,
    /// Hardware address of the interface, which is the sender of its frames.
    pub mac: Mac,
}

/// Probes whether other machines have IP addresses, announces addresses, and detects conflicts.
pub trait Announcer: fmt::Debug + Send + Sync + 'static {
    /// Probes concurrently whether another machine has any of `addresses`. Returns the first response immediately.
    ///
    /// `None` means that at least one request was sent for every address, and that no response arrived within the policy's time.
    ///
    /// # Errors
    /// No request could be sent for at least one address.
    ///
    /// # Cancel safety
    /// Safe: no state is kept.
    fn probe<'a>(
        &'a self,
        port: &'a Port,
        addresses: &'a [IpAddr],
        policy: ProbePolicy,
    ) -> BoxFuture<'a, Result<Option<Foreign>, NetError>>;

    /// Announces once that this machine has `addresses`: by gratuitous ARP as request and as reply, or by unsolicited neighbor
    /// advertisements with the override flag. [`Announcements`] determines when to repeat that. Returns without waiting; frames
    /// that do not fit into the queue are dropped.
    ///
    /// # Errors
    /// No frame could be sent.
    fn announce(&self, port: &Port, addresses: &[IpAddr]) -> Result<(), NetError>;

    /// Listens for other machines that claim one of `addresses`. Frames from `port`'s own hardware address are ignored.
    ///
    /// Listening continues while the interface goes down and up. The caller has to start again if the interface gets another
    /// hardware address, or is replaced by another interface of the same name.
    ///
    /// # Errors
    /// The kernel rejects the packet filter.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    fn listen(&self, port: &Port, addresses: Vec<IpAddr>) -> Result<Listening, NetError>;
}

/// Receives address conflicts: claims of other machines to this machine's addresses. Dropping it aborts the listening task.
#[derive(Debug)]
pub struct Listening {
    /// Conflicts, at most two per second for the same machine and address.
    pub conflicts: mpsc::Receiver<Foreign>,
    /// Task that listens for conflicts.
    pub tasks: tokio::task::JoinSet<()>,
}

impl Listening {
    /// Waits for the next conflict. Returns `None` once the task's runtime has shut down.
    ///
    /// Do not use the field `conflicts` alone in a closure or an `async` block. Only that field would be moved there, and
    /// dropping the rest would abort the listening task.
    ///
    /// # Cancel safety
    /// Safe: no conflict is lost.
    pub async fn next(&mut self) -> Option<Foreign> {
        self.conflicts.recv().await
    }
}
