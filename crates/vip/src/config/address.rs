//! Validation of addresses, interface names and TCP targets.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;

/// Parses a virtual IP with the prefix length of its network, such as `172.0.20.241/24`. The default is /32 or /128.
///
/// # Errors
/// The address cannot be a virtual IP. The error gives the reason and a hint, as a clause that follows the key.
pub(super) fn parse(text: &str) -> Result<IpNet, String> {
    let Some(net) = network(text) else {
        return Err(format!(
            "invalid address {text:?}: expected an IP address and a prefix length, such as \
             172.0.20.241/24"
        ));
    };
    match invalid_reason(&net) {
        Some(why) => Err(format!("{net} {why}")),
        None => Ok(net),
    }
}

/// Parses an address with an optional prefix length. Without one, the network is the single address.
pub(super) fn network(text: &str) -> Option<IpNet> {
    text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from))
}

/// Checks that the kernel accepts `label` for the address.
pub(super) fn check_label(label: &str, address: Option<IpNet>) -> Result<(), String> {
    if address.is_some_and(|address| address.addr().is_ipv6()) {
        return Err("IPv6 addresses cannot have a label: remove it".to_owned());
    }
    if label.len() <= 15 && label.chars().all(|c| c.is_ascii_graphic()) {
        return Ok(());
    }
    Err(format!(
        "invalid label {label:?}: expected at most 15 ASCII characters without spaces, such as eth0:1"
    ))
}

/// Returns why the address cannot belong to a single machine, for example because it is a multicast address, or `None` if it can.
fn invalid_reason(net: &IpNet) -> Option<&'static str> {
    let address = net.addr();
    if address.is_multicast() {
        return Some("is a multicast address: use a unicast address");
    }
    if address.is_loopback() {
        return Some("is a loopback address: other machines cannot reach it");
    }
    if address.is_unspecified() {
        return Some("is the unspecified address");
    }
    if net.prefix_len() == 0 {
        return Some("has prefix length 0: use the network's prefix length");
    }
    match (address, net) {
        (IpAddr::V4(v4), IpNet::V4(net)) => {
            if v4.octets()[0] == 0 || v4 == Ipv4Addr::BROADCAST || v4.octets()[0] >= 240 {
                return Some("is in a reserved range (0.0.0.0/8, 240.0.0.0/4)");
            }
            match net.prefix_len() {
                // /31 and /32: a single address, as keepalived writes it by default, or both addresses of a point-to-point link
                // (RFC 3021).
                31 | 32 => None,
                _ if v4 == net.network() => {
                    Some("is the network address: use a host address in that network")
                }
                _ if v4 == net.broadcast() => {
                    Some("is the broadcast address: use a host address in that network")
                }
                _ => None,
            }
        }
        (IpAddr::V6(v6), IpNet::V6(net)) => {
            if v6.to_ipv4_mapped().is_some() {
                return Some("is an IPv4-mapped IPv6 address: use the IPv4 form");
            }
            match net.prefix_len() {
                // /127 and /128: a single address, or both addresses of a point-to-point link (RFC 6164).
                127 | 128 => None,
                _ if v6 == net.network() => {
                    Some("is the subnet-router anycast address: use a host address in that network")
                }
                _ => None,
            }
        }
        _ => None,
    }
}

/// Checks that `name` is valid as the name of an interface or of a role.
pub(super) fn check_interface(name: &str) -> Result<(), String> {
    let known = |c: char| c.is_ascii_alphanumeric() || "-_.:@".contains(c);
    if name.len() <= 32 && name.chars().all(known) && name != "." && name != ".." {
        return Ok(());
    }
    Err(format!(
        "invalid interface {name:?}: expected an interface name or role of at most 32 characters from \
         a-z, 0-9 and -_.:@"
    ))
}

/// Returns whether the text has the form `HOST:PORT`.
pub(super) fn is_target(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let host_ok = match bare {
        Some(v6) => v6.parse::<std::net::Ipv6Addr>().is_ok(),
        None => !host.is_empty() && !host.contains([':', ' ', '/']),
    };
    host_ok && port.parse::<u16>().is_ok_and(|port| port > 0)
}
