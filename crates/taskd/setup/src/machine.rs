//! Identifies this machine among the members of an ensemble.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use ensemble::Members;
use futures::future::join_all;

use crate::Error;

/// The timeout for a DNS lookup.
const RESOLVED_WITHIN: Duration = Duration::from_secs(5);

/// Returns this machine's server ID, which is its 1-based position among the members. `me` is the argument of `--me`.
///
/// # Errors
/// A member's name cannot be resolved, or this machine is not exactly one of the members.
pub(crate) async fn id(members: &Members, me: Option<&str>) -> Result<u8, Error> {
    let hosts = members.hosts();
    let mine = local(hosts).await?;
    if let Some(me) = me {
        return named(hosts, &mine, me);
    }
    match mine.as_slice() {
        [one] => Ok(place(*one)),
        [] => Err(Error::Usage(format!(
            "this machine is not in the member list: its addresses are {}. Correct the list, or \
                 select its entry with --me. A machine that is not a member needs only \
                 `coordination.hosts` in /etc/taskd/taskd.toml, not a ZooKeeper server",
            describe_addresses()
        ))),
        several => {
            let several: Vec<_> = several.iter().map(|index| hosts[*index].clone()).collect();
            Err(Error::Usage(format!(
                "{} are all addresses of this machine, but each member must be a separate machine. If \
                 the other machines have these addresses too, select this machine's entry with --me \
                 {}",
                text::and(&several),
                several[0]
            )))
        }
    }
}

/// Returns the server ID of the member `me`. `mine` lists the indices of the members with a local address; it is empty if this
/// machine is reached through another address, as with NAT.
fn named(hosts: &[String], mine: &[usize], me: &str) -> Result<u8, Error> {
    let me = me.trim().trim_start_matches('[').trim_end_matches(']').to_ascii_lowercase();
    let Some(index) = hosts.iter().position(|host| *host == me) else {
        return Err(Error::Usage(format!("--me {me} is not one of the members ({})", text::and(hosts))));
    };
    match mine.first() {
        // The command was copied from another machine, and would give two servers the same ID.
        Some(own) if !mine.contains(&index) => {
            Err(Error::Usage(format!("--me {me} refers to another machine: this machine is {}", hosts[*own])))
        }
        _ => Ok(place(index)),
    }
}

/// Returns the indices of the `hosts` that refer to this machine.
///
/// # Errors
/// A name cannot be resolved.
pub(crate) async fn local(hosts: &[String]) -> Result<Vec<usize>, Error> {
    let found = join_all(hosts.iter().map(|host| addresses(host))).await;
    let unknown: Vec<String> = hosts
        .iter()
        .zip(&found)
        .filter(|(_, found)| found.is_empty())
        .map(|(host, _)| host.clone())
        .collect();
    if !unknown.is_empty() {
        return Err(Error::Usage(format!(
            "cannot resolve {}: add the names to /etc/hosts on each machine, or list the members by \
             IP address",
            text::and(&unknown)
        )));
    }
    let own = own_addresses();
    let mine: Vec<usize> = found
        .iter()
        .enumerate()
        .filter(|(_, found)| found.iter().any(|address| own.contains(address) || address.is_loopback()))
        .map(|(index, _)| index)
        .collect();
    Ok(mine)
}

/// Lists this machine's addresses for a message.
pub(crate) fn describe_addresses() -> String {
    let own = own_addresses().into_iter().filter(|ip| !ip.is_loopback());
    text::and(&own.map(|ip| ip.to_string()).collect::<Vec<_>>())
}

fn place(index: usize) -> u8 {
    u8::try_from(index + 1).unwrap_or(u8::MAX)
}

/// Returns the addresses of a host, or none if its name cannot be resolved.
pub(crate) async fn addresses(host: &str) -> Vec<IpAddr> {
    let lookup = tokio::net::lookup_host((host, 0));
    match tokio::time::timeout(RESOLVED_WITHIN, lookup).await {
        Ok(Ok(found)) => found.map(|address| address.ip()).collect(),
        _ => Vec::new(),
    }
}

/// Returns the addresses of this machine's interfaces.
fn own_addresses() -> BTreeSet<IpAddr> {
    let Ok(interfaces) = nix::ifaddrs::getifaddrs() else { return BTreeSet::new() };
    let addresses = interfaces.filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip())))
    });
    addresses.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_of_another_machine_is_refused() {
        let hosts = ["n1", "n2", "::3"].map(str::to_owned);
        let id = |mine: &[usize], me: &str| named(&hosts, mine, me).map_err(|failure| format!("{failure:?}"));
        assert_eq!(id(&[1], "N2"), Ok(2));
        assert_eq!(id(&[], "[::3]"), Ok(3), "behind another address");
        assert_eq!(id(&[0, 1], "n2"), Ok(2), "an address that all of them have");
        assert!(id(&[1], "n1").unwrap_err().contains("this machine is n2"));
        assert!(id(&[1], "n4").unwrap_err().contains("not one of the members"));
    }
}
