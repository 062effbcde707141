//! Routes that belong to a virtual IP.
//!
//! Each route is in the main table, has the virtual IP as its preferred source, and has the protocol [`ADDRESS_PROTO`]. The kernel
//! matches the protocol when it deletes a route, so the routes of other programs are never deleted.
//!
//! | The address is removed by | IPv4 route | IPv6 route |
//! |---|---|---|
//! | the daemon that added it | deleted by the kernel with its source | deleted after the address |
//! | the guard, or a restarted daemon | deleted by the kernel with its source | loses its source, and is deleted as an orphan |
//! | the kernel, at the end of its lifetime | deleted by the kernel with its source | expires, because it has the same lifetime |

use std::collections::BTreeMap;
use std::net::IpAddr;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL};
use netlink_packet_route::route::{
    RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use nix::errno::Errno;

use super::super::{ADDRESS_PROTO, NetError, Route};
use super::explain;
use super::socket::{Exchange, KernelError};

const PROTOCOL: RouteProtocol = RouteProtocol::Other(ADDRESS_PROTO);

/// The default metric of an IPv6 route. Static and advertised routes have 1024, and renewing a route with the same metric would
/// change their lifetime.
const IPV6_METRIC: u32 = 1023;

/// The routes that this process has added and not removed, by source address.
#[derive(Debug, Default)]
pub(super) struct Added(BTreeMap<IpAddr, Vec<Route>>);

impl Added {
    /// Makes `wanted` the routes of `source`. Returns the first error, after processing all routes.
    pub(super) fn set(
        &mut self,
        exchange: &mut Exchange,
        source: IpAddr,
        wanted: &[Route],
        valid_s: u32,
    ) -> Result<(), NetError> {
        let mut added = self.0.remove(&source).unwrap_or_default();
        let mut first_error = None;
        let mut failed = |action: &str, route: &Route, why| {
            let doing = format!("{action} the route to {}", route.to);
            first_error.get_or_insert(match why {
                KernelError::Rejected(Errno::EEXIST) => NetError::Failed {
                    doing: format!("failed to {doing}"),
                    why: "another route has the same destination and metric; set a different metric"
                        .to_owned(),
                },
                why => explain(&doing, &format!("index {}", route.link), why),
            });
        };
        added.retain(|route| {
            wanted.contains(route)
                || delete(exchange, source, route).map_err(|why| failed("remove", route, why)).is_err()
        });
        for route in wanted {
            let is_new = !added.contains(route);
            let result = add(exchange, source, route, valid_s, is_new);
            // Without a response, the route may exist.
            if is_new && !matches!(result, Err(KernelError::Rejected(_))) {
                added.push(*route);
            }
            if let Err(why) = result {
                failed("add", route, why);
            }
        }
        if !added.is_empty() {
            self.0.insert(source, added);
        }
        first_error.map_or(Ok(()), Err)
    }

    /// Deletes the remaining routes of an address that was removed. Stops at the first error, so that an unresponsive kernel does
    /// not delay the removal of other addresses once per route.
    pub(super) fn remove(&mut self, exchange: &mut Exchange, source: IpAddr) -> Result<(), NetError> {
        self.0.remove(&source).unwrap_or_default().iter().try_for_each(|route| {
            delete(exchange, source, route).map_err(|why| {
                explain(&format!("remove the route to {}", route.to), &format!("index {}", route.link), why)
            })
        })
    }
}

/// Adds a route, or renews it. Never replaces a route: an IPv4 route is inserted before others of the same metric.
fn add(
    exchange: &mut Exchange,
    source: IpAddr,
    route: &Route,
    valid_s: u32,
    is_new: bool,
) -> Result<(), KernelError> {
    let mut request = message(source, route);
    let mut flags = NLM_F_CREATE;
    if source.is_ipv6() {
        request.attributes.push(RouteAttribute::Expires(valid_s));
        if is_new {
            // The kernel would merge the route with another one of the same metric, or give that one this lifetime. An expired
            // route of an earlier daemon can still be listed.
            delete(exchange, source, route)?;
            flags |= NLM_F_EXCL;
        }
    }
    match exchange.change(RouteNetlinkMessage::NewRoute(request), flags) {
        // The same route exists. For IPv6, the kernel has renewed its lifetime.
        Err(KernelError::Rejected(Errno::EEXIST)) if flags & NLM_F_EXCL == 0 => Ok(()),
        result => result,
    }
}

fn delete(exchange: &mut Exchange, source: IpAddr, route: &Route) -> Result<(), KernelError> {
    match exchange.change(RouteNetlinkMessage::DelRoute(message(source, route)), 0) {
        Err(KernelError::Rejected(Errno::ESRCH | Errno::ENODEV)) => Ok(()),
        result => result,
    }
}

fn message(source: IpAddr, route: &Route) -> RouteMessage {
    let mut message = RouteMessage::default();
    message.header = RouteHeader {
        address_family: if source.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 },
        destination_prefix_length: route.to.prefix_len(),
        table: RouteHeader::RT_TABLE_MAIN,
        protocol: PROTOCOL,
        scope: if route.via.is_none() && source.is_ipv4() { RouteScope::Link } else { RouteScope::Universe },
        kind: RouteType::Unicast,
        ..RouteHeader::default()
    };
    message.attributes = vec![
        RouteAttribute::Destination(route.to.addr().into()),
        RouteAttribute::PrefSource(source.into()),
        RouteAttribute::Oif(route.link),
    ];
    message.attributes.extend(route.via.map(|via| RouteAttribute::Gateway(via.into())));
    let metric = route.metric.or(source.is_ipv6().then_some(IPV6_METRIC));
    message.attributes.extend(metric.map(RouteAttribute::Priority));
    message
}

/// Deletes taskd's IPv6 routes whose source address was removed. Ignores failures, because the routes expire within seconds.
pub(super) fn remove_orphans(exchange: &mut Exchange) {
    let mut request = RouteMessage::default();
    request.header.address_family = AddressFamily::Inet6;
    for listed in exchange.request(RouteNetlinkMessage::GetRoute(request), NLM_F_DUMP).unwrap_or_default() {
        let RouteNetlinkMessage::NewRoute(mut route) = listed else { continue };
        // Deleting a multipath route would also delete the paths that other programs added.
        let is_kept = |attribute: &RouteAttribute| {
            matches!(attribute, RouteAttribute::PrefSource(_) | RouteAttribute::MultiPath(_))
        };
        if route.header.protocol != PROTOCOL
            || route.header.table != RouteHeader::RT_TABLE_MAIN
            || route.attributes.iter().any(is_kept)
        {
            continue;
        }
        route.attributes.retain(|attribute| {
            use RouteAttribute::{Destination, Gateway, Oif, Priority};
            matches!(attribute, Destination(_) | Gateway(_) | Oif(_) | Priority(_))
        });
        let _ = exchange.change(RouteNetlinkMessage::DelRoute(route), 0);
    }
}
