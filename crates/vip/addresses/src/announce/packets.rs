//! The real announcer, on packet sockets. Needs CAP_NET_RAW only.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use clock::{Instant, SharedClock};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use nix::errno::Errno;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::hub::{Hub, Interest, Subscription};
use super::{Announcer, CONFLICTS_MAX, Listening, Port, ProbePolicy, packet};
use crate::net::{Foreign, Mac, NetError};

/// Minimum time between two reports of the same conflict.
const REPORT_EVERY: Duration = Duration::from_millis(500);
/// Upper bound on the conflicts for which the time of the last report is retained.
const REPORTS_MAX: usize = 256;

/// Announcer that sends and receives Ethernet frames. Clones share the sockets.
#[derive(Clone, Debug)]
pub struct Packets {
    hub: Arc<Hub>,
    clock: SharedClock,
}

impl Packets {
    /// Opens the three packet sockets that all later calls share.
    ///
    /// # Errors
    /// [`NetError::NotPermitted`] without CAP_NET_RAW.
    ///
    /// # Panics
    /// Outside of a tokio runtime with I/O. The sockets belong to that runtime.
    pub fn open(clock: SharedClock) -> Result<Self, NetError> {
        let hub = Hub::open().map_err(|error| net_error("opening packet sockets".to_owned(), &error))?;
        Ok(Self { hub, clock })
    }

    /// Sends one Ethernet frame unchanged, without waiting.
    ///
    /// # Errors
    /// The frame was not sent.
    pub fn send(&self, port: &Port, frame: &[u8]) -> Result<(), NetError> {
        self.hub.send(port.link, frame).map_err(|errno| match errno {
            Errno::ENODEV | Errno::ENXIO => NetError::NoInterface(port.interface.clone()),
            errno => net_error(format!("sending on {}", port.interface), &errno.into()),
        })
    }

    async fn run_probe(
        &self,
        port: &Port,
        addresses: &[IpAddr],
        policy: ProbePolicy,
    ) -> Result<Option<Foreign>, NetError> {
        let _groups = Groups::join(port, addresses);
        let mut responses = self.subscribe(port, addresses.to_vec(), Interest::Free)?;
        let mut unasked: Vec<IpAddr> = addresses.to_vec();
        let mut last_error = None;
        for _ in 0..policy.count {
            for address in addresses {
                match self.send(port, &packet::question(port.mac, *address)) {
                    Ok(()) => unasked.retain(|unasked| unasked != address),
                    Err(error) => last_error = Some(error),
                }
            }
            // The interval starts after sending: on a busy machine the probe takes longer, but responses get the full interval.
            match tokio::time::timeout(policy.interval, responses.next()).await {
                Ok(response) => {
                    return response.map(Some).map_err(|error| net_error("asking".to_owned(), &error));
                }
                Err(_) => continue,
            }
        }
        if let Some(response) = responses.now() {
            return Ok(Some(response));
        }
        match last_error {
            Some(last_error) if !unasked.is_empty() => Err(last_error),
            _ => Ok(None),
        }
    }

    fn subscribe(
        &self,
        port: &Port,
        addresses: Vec<IpAddr>,
        interest: Interest,
    ) -> Result<Subscription, NetError> {
        let subscribed = self.hub.subscribe(port, addresses, interest);
        subscribed.map_err(|error| net_error(format!("listening on {}", port.interface), &error))
    }
}

impl Announcer for Packets {
    fn probe<'a>(
        &'a self,
        port: &'a Port,
        addresses: &'a [IpAddr],
        policy: ProbePolicy,
    ) -> BoxFuture<'a, Result<Option<Foreign>, NetError>> {
        self.run_probe(port, addresses, policy).boxed()
    }

    fn announce(&self, port: &Port, addresses: &[IpAddr]) -> Result<(), NetError> {
        let router = addresses.iter().any(IpAddr::is_ipv6) && forwards(&port.interface);
        let frames = addresses.iter().flat_map(|address| packet::announcements(port.mac, *address, router));
        let (mut sent, mut last_error) = (0_usize, None);
        for frame in frames {
            match self.send(port, &frame) {
                Ok(()) => sent += 1,
                Err(error) => last_error = Some(error),
            }
        }
        match last_error {
            Some(error) if sent == 0 => Err(error),
            Some(error) => {
                tracing::debug!(interface = port.interface, %error, "cannot send some announcements");
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn listen(&self, port: &Port, addresses: Vec<IpAddr>) -> Result<Listening, NetError> {
        let others = self.subscribe(port, addresses, Interest::Held)?;
        let (sender, conflicts) = mpsc::channel(CONFLICTS_MAX);
        let mut tasks = JoinSet::new();
        tasks.spawn(lifecycle::boxed(report(others, sender, Arc::clone(&self.clock))));
        Ok(Listening { conflicts, tasks })
    }
}

/// Reports conflicts until the receiver is dropped or the task's runtime shuts down.
async fn report(mut others: Subscription, sender: mpsc::Sender<Foreign>, clock: SharedClock) {
    let mut reports = Reports::default();
    loop {
        let foreign = tokio::select! {
            foreign = others.next() => foreign,
            () = sender.closed() => return,
        };
        match foreign {
            Ok(foreign) if reports.admit(foreign, clock.now()) => {
                // A full queue already has enough conflicts for the receiver.
                let _ = sender.try_send(foreign);
            }
            Ok(_) => {}
            Err(error) => {
                tracing::debug!(%error, "stopped listening for address conflicts");
                return;
            }
        }
    }
}

/// Time of the last report for each conflict.
#[derive(Debug, Default)]
struct Reports(BTreeMap<(IpAddr, Mac), Instant>);

impl Reports {
    /// Returns whether to report this conflict now, because its last report is old enough.
    fn admit(&mut self, foreign: Foreign, now: Instant) -> bool {
        let key = (foreign.address, foreign.mac);
        if self.0.get(&key).is_some_and(|last| now.since(*last) < REPORT_EVERY) {
            return false;
        }
        if self.0.len() >= REPORTS_MAX
            && !self.0.contains_key(&key)
            && let Some(oldest) = self.0.iter().min_by_key(|(_, last)| **last).map(|(key, _)| *key)
        {
            self.0.remove(&oldest);
        }
        self.0.insert(key, now);
        true
    }
}

/// Membership in the IPv6 multicast groups of some addresses, while this node checks whether another machine has them. Without
/// it, the network card, and switches that filter by MLD, would drop other machines' probes for these addresses. RFC 4862, 5.4.2
/// requires it. Once the kernel has an address, it joins the group itself.
#[derive(Debug)]
struct Groups {
    _member: Option<Socket>,
}

impl Groups {
    /// Joins the multicast groups if possible. Where IPv6 is disabled, other machines' responses still arrive, because they go to
    /// all nodes.
    fn join(port: &Port, addresses: &[IpAddr]) -> Self {
        let groups: Vec<Ipv6Addr> = addresses
            .iter()
            .filter_map(|address| match address {
                IpAddr::V4(_) => None,
                IpAddr::V6(address) => Some(packet::solicited_node(*address)),
            })
            .collect();
        if groups.is_empty() {
            return Self { _member: None };
        }
        let joined = Socket::new(Domain::IPV6, Type::DGRAM, Some(Protocol::UDP)).and_then(|member| {
            for group in groups {
                match member.join_multicast_v6(&group, port.link) {
                    // Two addresses may share a group.
                    Err(error) if error.kind() != io::ErrorKind::AddrInUse => return Err(error),
                    _ => {}
                }
            }
            Ok(member)
        });
        if let Err(error) = &joined {
            tracing::debug!(interface = port.interface, %error, "cannot join the multicast groups of the probed addresses");
        }
        Self { _member: joined.ok() }
    }
}

/// Returns whether this machine forwards IPv6 packets from the interface.
fn forwards(interface: &str) -> bool {
    let setting = std::fs::read_to_string(format!("/proc/sys/net/ipv6/conf/{interface}/forwarding"));
    // Without IPv6 the file does not exist.
    setting.is_ok_and(|setting| setting.trim() != "0")
}

fn net_error(doing: String, error: &io::Error) -> NetError {
    match error.kind() {
        io::ErrorKind::PermissionDenied => NetError::NotPermitted,
        _ => NetError::Failed { doing, why: error.to_string() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn foreign(n: u32) -> Foreign {
        let [_, _, a, b] = n.to_be_bytes();
        Foreign { address: IpAddr::V4(n.into()), mac: Mac([2, 0, 0, 0, a, b]) }
    }

    #[test]
    fn the_same_conflict_is_reported_twice_a_second_and_another_at_once() {
        let at = |ms: u64| Instant::from_nanos(ms * 1_000_000);
        let mut reports = Reports::default();
        let table =
            [(0, 1, true), (1, 1, false), (499, 1, false), (499, 2, true), (500, 1, true), (999, 1, false)];
        for (ms, who, admitted) in table {
            assert_eq!(reports.admit(foreign(who), at(ms)), admitted, "{who} after {ms} ms");
        }
    }

    #[test]
    fn a_thousand_liars_are_not_all_remembered() {
        let mut reports = Reports::default();
        for n in 0..1000 {
            assert!(reports.admit(foreign(n), Instant::from_nanos(u64::from(n))));
            assert!(reports.0.len() <= REPORTS_MAX);
        }
        // The most recent conflicts are retained.
        assert!(!reports.admit(foreign(999), Instant::from_nanos(1000)));
    }
}
