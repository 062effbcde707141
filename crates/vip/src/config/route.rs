//! The routes of a service: `routes = [{ to = …, via = … }]`.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;
use sections::{Field, Problems};

use super::{Vip, address};

/// The maximum number of routes in a service. The holder rewrites each of them whenever it renews the addresses.
const ROUTES_MAX: usize = 32;

/// A route in the main table that moves with the addresses of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Route {
    /// The destination network (`to`).
    pub to: IpNet,
    /// The gateway (`via`), or `None` for a directly connected network.
    pub via: Option<IpAddr>,
    /// The outgoing interface or role (`interface`). The default is the interface of `source`.
    pub interface: String,
    /// The address of the service that is the route's preferred source (`source`). The route is removed with this address.
    pub source: IpAddr,
    /// The metric (`metric`), or `None` for 0 with IPv4 and 1023 with IPv6.
    pub metric: Option<u32>,
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let via = self.via.map(|via| format!(" via {via}")).unwrap_or_default();
        let metric = self.metric.map(|metric| format!(" metric {metric}")).unwrap_or_default();
        write!(f, "{}{via} on {} source {}{metric}", self.to, self.interface, self.source)
    }
}

pub(super) fn parse_all(field: &Field<'_, '_>, vips: &[Vip], problems: &mut Problems<'_>) -> Vec<Route> {
    let mut routes: Vec<Route> = Vec::new();
    for field in field.list(problems, ROUTES_MAX, r#"routes = [{ to = "10.1.0.0/16", via = "172.0.20.1" }]"#)
    {
        let Some(route) = parse(&field, vips, problems) else { continue };
        if routes.iter().any(|other| (other.to, other.metric) == (route.to, route.metric)) {
            field.reject(
                problems,
                format!("duplicate route to {}: remove it or set a different metric", route.to),
            );
        }
        routes.push(route);
    }
    routes
}

fn parse(field: &Field<'_, '_>, vips: &[Vip], problems: &mut Problems<'_>) -> Option<Route> {
    const NETWORK: &str = "a network such as \"10.1.0.0/16\"";
    let mut section =
        field.table(problems, r#"a table such as { to = "10.1.0.0/16", via = "172.0.20.1" }"#)?;
    let problems_before = problems.count();
    let to = section.take("to");
    if to.is_none() {
        problems.add(
            &section.span,
            format!("{}.to", section.key),
            format!("is required: expected {NETWORK}"),
        );
    }
    let to = to.and_then(|field| {
        field.parsed(problems, NETWORK, |text| match address::network(text) {
            Some(to) if to == to.trunc() => Ok(to),
            Some(to) => Err(format!("{to} has host bits set: use {}", to.trunc())),
            None => Err(format!("invalid network {text:?}: expected {NETWORK}")),
        })
    });
    let [via, source] = ["via", "source"].map(|key| {
        section.take(key)?.parsed(problems, "an IP address", |text| match text.parse::<IpAddr>() {
            Ok(address) if to.is_none_or(|to| to.addr().is_ipv4() == address.is_ipv4()) => Ok(address),
            Ok(address) => Err(format!("{address} and the destination have different IP versions")),
            Err(_) => {
                Err(format!("invalid address {text:?}: expected an IP address without a prefix length"))
            }
        })
    });
    let interface = section.take("interface").and_then(|field| {
        let checked = |name: &str| address::check_interface(name).map(|()| name.to_owned());
        field.parsed(problems, "an interface name or role", checked)
    });
    let metric = section.take("metric").and_then(|field| field.number(problems, 1..=u32::MAX.into()));
    section.end(problems);
    let to = to.filter(|_| problems.count() == problems_before)?;
    let candidates = vips.iter().filter(|vip| {
        let address = vip.address.addr();
        address.is_ipv4() == to.addr().is_ipv4() && source.is_none_or(|source| source == address)
    });
    // Prefers an address on the route's interface, and then one in the gateway's network.
    let distance = |vip: &&Vip| {
        (interface.as_ref() != Some(&vip.interface), !via.is_some_and(|via| vip.address.contains(&via)))
    };
    let Some(vip) = candidates.min_by_key(distance) else {
        let what = match source {
            Some(source) => format!("source {source} is not an address of this service"),
            None => format!("the service has no address of the same IP version as {to}"),
        };
        field.reject(problems, format!("{what}: a route moves with its source address"));
        return None;
    };
    if to.prefix_len() == 0 && source.is_none() {
        let what = format!(
            "a default route requires source, because the holder's own connections over it, including those to ZooKeeper and \
             other nodes, would use the virtual IP and break when it moves: use a narrower destination, or set source = \"{}\" \
             if more specific routes cover those hosts",
            vip.address.addr()
        );
        field.reject(problems, what);
        return None;
    }
    Some(Route {
        to,
        via,
        interface: interface.unwrap_or_else(|| vip.interface.clone()),
        source: vip.address.addr(),
        metric: metric.and_then(|metric| u32::try_from(metric).ok()),
    })
}
