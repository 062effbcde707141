//! Converts the entries of `virtual_ipaddress` and `virtual_routes`.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::output::{SAMPLE_ADDRESSES, quoted, validate_entry};
use crate::report::{Place, Report};
use crate::syntax::Statement;

#[derive(Clone, Debug)]
pub(crate) struct Address {
    pub(crate) at: Place,
    pub(crate) network: IpNet,
    pub(crate) interface: String,
    pub(crate) label: Option<String>,
}

impl Address {
    /// Returns the keys of the address as TOML, with this interface or role.
    pub(crate) fn toml(&self, interface: &str) -> String {
        let label =
            self.label.as_ref().map(|label| format!(", label = {}", quoted(label))).unwrap_or_default();
        format!("address = \"{}\", interface = {}{label}", self.network, quoted(interface))
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Route {
    pub(crate) at: Place,
    pub(crate) to: IpNet,
    via: Option<IpAddr>,
    pub(crate) interface: Option<String>,
    pub(crate) source: Option<IpAddr>,
    metric: Option<u32>,
}

impl Route {
    /// Returns the keys of the route as TOML, with this interface or role.
    pub(crate) fn toml(&self, interface: Option<&str>) -> String {
        let keys = [
            Some(format!("to = \"{}\"", self.to)),
            self.via.map(|via| format!("via = \"{via}\"")),
            interface.map(|interface| format!("interface = {}", quoted(interface))),
            self.source.map(|source| format!("source = \"{source}\"")),
            self.metric.map(|metric| format!("metric = {metric}")),
        ];
        keys.into_iter().flatten().collect::<Vec<_>>().join(", ")
    }

    /// Reports how the route's source address and interface differ from keepalived's. Returns `false` if the route is not imported.
    pub(crate) fn check_source(&self, addresses: &[Address], report: &mut Report) -> bool {
        let mut candidates = addresses.iter().map(|address| address.network);
        let has_source = candidates.any(|network| {
            network.addr().is_ipv4() == self.to.addr().is_ipv4()
                && self.source.is_none_or(|source| source == network.addr())
        });
        if !has_source {
            report.reject(&self.at, "a route requires a virtual IP of its instance as its source address");
            return false;
        }
        if self.source.is_none() || self.to.prefix_len() == 0 {
            report.warn(
                &self.at,
                "connections that the holder opens over this route will use the virtual IP as their source; the route must not \
                 be the one to ZooKeeper or to other nodes",
            );
        }
        let is_on_link = |via| addresses.iter().any(|address| address.network.contains(&via));
        if self.interface.is_none() && !self.via.is_some_and(is_on_link) {
            report.warn(
                &self.at,
                "the route will use the interface of the virtual IP; set interface if it needs another one",
            );
        }
        true
    }
}

fn network(text: &str) -> Option<IpNet> {
    text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from))
}

/// Converts an address. An option without an equivalent is reported, and the address is imported without it.
pub(crate) fn address(entry: &Statement, interface: &str, report: &mut Report) -> Option<Address> {
    let at = &entry.at;
    let Some(network) = network(&entry.keyword) else {
        report.reject(at, "invalid address: expected an IP address with an optional prefix length");
        return None;
    };
    let mut address = Address { at: at.clone(), network, interface: interface.to_owned(), label: None };
    let mut tokens = entry.arguments.iter().map(String::as_str);
    while let Some(option) = tokens.next() {
        let has_value =
            matches!(option, "dev" | "label" | "brd" | "broadcast" | "scope" | "peer" | "preferred_lft");
        let value = if has_value { tokens.next() } else { None };
        match (option, value) {
            ("dev", Some(name)) => name.clone_into(&mut address.interface),
            ("label", Some(_)) if network.addr().is_ipv6() => report.warn(at, "IPv6 addresses have no label"),
            ("label", Some(label)) => address.label = Some(label.to_owned()),
            ("brd" | "broadcast", Some(value))
                if value == "+" || value.parse() == Ok(network.broadcast()) => {}
            ("brd" | "broadcast", Some(_)) => {
                report.warn(at, "the broadcast address is derived from the prefix length instead")
            }
            ("scope", Some("global")) => {}
            ("preferred_lft", Some("0")) if network.addr().is_ipv6() => {}
            _ => report.reject(at, format!("the address option {option} has no equivalent")),
        }
    }
    validate_entry("vips", &address.toml(&address.interface))
        .map_err(|reason| report.reject(at, reason))
        .ok()?;
    Some(address)
}

/// Converts a route. A route with an unsupported option is omitted, because it could misdirect traffic without the option.
pub(crate) fn route(entry: &Statement, report: &mut Report) -> Option<Route> {
    parse_route(entry).map_err(|reason| report.reject(&entry.at, reason)).ok()
}

fn parse_route(entry: &Statement) -> Result<Route, String> {
    let (mut to, mut via, mut interface, mut source, mut metric) = (None, None, None, None, None);
    let mut tokens = entry.tokens().filter(|word| !matches!(*word, "to" | "unicast" | "inet" | "inet6"));
    while let Some(word) = tokens.next() {
        let invalid = || format!("the route option {word} has an invalid value");
        let mut value = || tokens.next().ok_or_else(invalid);
        match word {
            "via" | "gw" => via = Some(value()?.parse::<IpAddr>().map_err(|_| invalid())?),
            "src" => source = Some(value()?.parse::<IpAddr>().map_err(|_| invalid())?),
            "dev" | "oif" => interface = Some(value()?.to_owned()),
            "metric" | "priority" | "preference" => {
                metric = Some(value()?.parse::<u32>().map_err(|_| invalid())?)
            }
            "table" if matches!(value()?, "main" | "254") => {}
            "scope" if matches!(value()?, "link" | "global") => {}
            _ if to.is_none() && (word.starts_with("default") || network(word).is_some()) => to = Some(word),
            _ => return Err(format!("the route option {word} has no equivalent")),
        }
    }
    let is_ipv6 =
        via.or(source).is_some_and(|address| address.is_ipv6()) || entry.tokens().any(|word| word == "inet6");
    let to = match to {
        Some("default") if !is_ipv6 => network("0.0.0.0/0"),
        Some("default" | "default6") => network("::/0"),
        other => other.and_then(network),
    };
    let to = to.ok_or("the route has no destination")?;
    if to.prefix_len() == 0 && source.is_none() {
        return Err("a default route without src would make the virtual IP the source of the holder's own connections, including \
                    those to ZooKeeper; use a static route, or add src if more specific routes cover ZooKeeper and the other nodes"
            .to_owned());
    }
    let route = Route {
        at: entry.at.clone(),
        to,
        via,
        interface,
        // The actual source is checked later, against the addresses of the instance.
        source: Some(SAMPLE_ADDRESSES[usize::from(to.addr().is_ipv6())]),
        metric: metric.filter(|metric| *metric > 0),
    };
    validate_entry("routes", &route.toml(route.interface.as_deref()))?;
    Ok(Route { source, ..route })
}
