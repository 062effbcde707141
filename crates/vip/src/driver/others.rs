//! The addresses that other programs have added to this machine, and their effect on virtual IPs.
//!
//! Linux uses the first address of a network as the source of outgoing connections. A virtual IP must not become that address on a
//! network in which the machine has one of its own, because the node's connections would break when the service moves. A virtual IP
//! is therefore added as a single host, without a route, while the machine's own address is briefly missing or has a shorter prefix.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use clock::Instant;
use ipnet::IpNet;

/// The addresses on this machine that are not virtual IPs of this daemon, each with the index of its interface.
#[derive(Debug, Default)]
pub(super) struct OtherAddresses {
    present: BTreeSet<(u32, IpNet)>,
    /// The networks in which the machine has lost an address of its own, each with the time until which its return is expected.
    vacated: BTreeMap<(u32, IpNet), Instant>,
}

impl OtherAddresses {
    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, IpNet)> {
        self.present.iter().copied()
    }

    /// Records an address. Returns false if it was known.
    pub(super) fn insert(&mut self, link: u32, address: IpNet) -> bool {
        self.present.insert((link, address))
    }

    /// Removes an address. Returns false if it was not known.
    pub(super) fn remove(&mut self, link: u32, address: IpNet) -> bool {
        self.present.remove(&(link, address))
    }

    /// Records that the machine has lost `address`, and may regain it by `until`.
    pub(super) fn vacate(&mut self, link: u32, address: IpNet, now: Instant, until: Instant) {
        self.vacated.retain(|_, until| now < *until);
        self.vacated.insert((link, address.trunc()), until);
    }

    /// Returns another program's copy of a virtual IP.
    pub(super) fn copy_of(&self, link: u32, address: IpAddr) -> Option<IpNet> {
        self.on(link).find(|other| other.addr() == address)
    }

    /// Returns true if the machine has an address of its own in exactly the network of `vip`.
    pub(super) fn shares_network(&self, link: u32, vip: IpNet) -> bool {
        self.on(link).any(|other| other.trunc() == vip.trunc() && other.addr() != vip.addr())
    }

    /// Returns `vip` with the prefix length that it must have in the kernel.
    pub(super) fn form(&self, link: u32, vip: IpNet, now: Instant) -> IpNet {
        let is_in_wider_network = || {
            vip.addr().is_ipv4()
                && self.on(link).any(|other| other.addr() != vip.addr() && other.contains(&vip))
        };
        let is_vacated = || {
            self.vacated
                .iter()
                .any(|((on, network), until)| *on == link && now < *until && network.contains(&vip))
        };
        if !self.shares_network(link, vip) && (is_in_wider_network() || is_vacated()) {
            vip.addr().into()
        } else {
            vip
        }
    }

    fn on(&self, link: u32) -> impl Iterator<Item = IpNet> {
        self.iter().filter(move |(on, _)| *on == link).map(|(_, address)| address)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_virtual_ip_has_no_route_where_it_would_become_the_source() {
        let net = |text: &str| text.parse::<IpNet>().unwrap();
        let at = |s| Instant::default() + Duration::from_secs(s);
        for (present, vacated, vip, expected) in [
            (Some("10.0.0.1/24"), None, "10.0.0.9/24", "10.0.0.9/24"),
            (None, None, "10.0.0.9/24", "10.0.0.9/24"),
            (Some("10.1.0.1/24"), None, "10.0.0.9/24", "10.0.0.9/24"),
            (Some("10.0.5.1/16"), None, "10.0.0.9/24", "10.0.0.9/32"),
            (None, Some("10.0.0.1/24"), "10.0.0.9/24", "10.0.0.9/32"),
            (Some("10.0.0.2/24"), Some("10.0.0.1/24"), "10.0.0.9/24", "10.0.0.9/24"),
            (None, Some("10.1.0.1/24"), "10.0.0.9/24", "10.0.0.9/24"),
            (None, Some("fd00::1/64"), "fd00::9/64", "fd00::9/128"),
            // An IPv6 address is deprecated, so any other one is preferred.
            (Some("fd00::1/48"), None, "fd00::9/64", "fd00::9/64"),
        ] {
            let mut others = OtherAddresses::default();
            present.map(|address| others.insert(1, net(address)));
            vacated.inspect(|address| others.vacate(1, net(address), at(0), at(4)));
            assert_eq!(others.form(1, net(vip), at(3)), net(expected), "{present:?} {vacated:?}");
            assert_eq!(others.form(2, net(vip), at(3)), net(vip), "on another interface");
            if present.is_none() {
                assert_eq!(others.form(1, net(vip), at(4)), net(vip), "the address has not returned");
            }
        }
    }
}
