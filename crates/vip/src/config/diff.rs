//! Differences between two configurations, for operators.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use humantime::format_duration;
use ordered::CollectMap as _;
use proto::vip::ServiceName;

use super::{Config, Service, Vip};

/// One difference between two configurations, within one service.
#[derive(Clone, Debug, PartialEq, Eq, displaydoc::Display)]
#[displaydoc("service {service}: {what}")]
pub struct Change {
    /// Service in which the configurations differ.
    pub service: ServiceName,
    /// Description of the difference, such as `+ 172.0.20.242/24 on storage` or `failback false → true`.
    pub what: String,
}

/// Address that belongs to another service in a new configuration than in the old one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Moved {
    /// The virtual IP, without its prefix length.
    pub address: IpAddr,
    /// Service that has the address in the old configuration.
    pub from: ServiceName,
    /// Service that has the address in the new configuration.
    pub to: ServiceName,
}

/// Returns the addresses that belong to another service in `new` than in `old`. Such a change is unsafe in one step, because
/// nodes coordinate for each service separately: two nodes could have the address at the same time.
pub fn moved(old: &Config, new: &Config) -> Vec<Moved> {
    let owners: BTreeMap<IpAddr, &ServiceName> = old
        .services
        .iter()
        .flat_map(|(name, service)| service.addresses().map(move |address| (address, name)))
        .collect_map();
    let mut moved = Vec::new();
    for (to, service) in &new.services {
        for address in service.addresses() {
            if let Some(from) = owners.get(&address).filter(|from| **from != to) {
                moved.push(Moved { address, from: (*from).clone(), to: to.clone() });
            }
        }
    }
    moved
}

/// Returns the changes, by service, if `new` replaces `old`. The result is empty if the configurations are equivalent.
pub fn diff(old: &Config, new: &Config) -> Vec<Change> {
    let mut changes = Vec::new();
    let names: BTreeSet<&ServiceName> = old.services.keys().chain(new.services.keys()).collect();
    for name in names {
        let mut lines = Vec::new();
        match (old.services.get(name), new.services.get(name)) {
            (None, Some(service)) => {
                lines.push("new".to_owned());
                // The settings of a new service are shown as differences from the defaults.
                compare(&Service::new(Vec::new()), service, &mut lines);
            }
            (Some(service), None) => {
                lines.push("removed".to_owned());
                lines.extend(service.vips.iter().map(|vip| format!("- {vip}")));
            }
            (Some(old), Some(new)) => compare(old, new, &mut lines),
            (None, None) => {}
        }
        changes.extend(lines.into_iter().map(|what| Change { service: name.clone(), what }));
    }
    changes
}

fn compare(old: &Service, new: &Service, lines: &mut Vec<String>) {
    vips(&old.vips, &new.vips, lines);
    let mut setting = |name: &str, old: String, new: String| {
        if old != new {
            lines.push(format!("{name} {old} → {new}"));
        }
    };
    setting("enabled", old.enabled.to_string(), new.enabled.to_string());
    setting("preferred", list(&old.preferred), list(&new.preferred));
    setting("priority", pairs(&old.priority), pairs(&new.priority));
    setting("labels", pairs(&old.labels), pairs(&new.labels));
    setting("failback", old.failback.to_string(), new.failback.to_string());
    let spread = |service: &Service| service.spread.clone().unwrap_or_else(|| "none".to_owned());
    setting("spread", spread(old), spread(new));
    let duration = |duration| format_duration(duration).to_string();
    setting("failback_delay", duration(old.failback_delay), duration(new.failback_delay));
    setting("hold_down", duration(old.hold_down), duration(new.hold_down));
    setting("takeover_grace", duration(old.takeover_grace), duration(new.takeover_grace));
    setting("reset_connections", old.reset_connections.to_string(), new.reset_connections.to_string());
    entries("check", &old.checks, &new.checks, lines);
    entries("route", &old.routes, &new.routes, lines);
    let before = lines.len();
    entries("hook", &old.hooks, &new.hooks, lines);
    if lines.len() == before && old.hooks != new.hooks {
        lines.push("the sequence of the hooks changed".to_owned());
    }
}

fn entries<T: fmt::Display + PartialEq>(noun: &str, old: &[T], new: &[T], lines: &mut Vec<String>) {
    lines.extend(old.iter().filter(|entry| !new.contains(entry)).map(|gone| format!("- {noun} {gone}")));
    lines.extend(new.iter().filter(|entry| !old.contains(entry)).map(|added| format!("+ {noun} {added}")));
}

fn vips(old: &[Vip], new: &[Vip], lines: &mut Vec<String>) {
    let by_address = |vips: &[Vip]| vips.iter().map(|vip| (vip.address.addr(), vip.clone())).collect_map();
    let (old, new) = (by_address(old), by_address(new));
    let addresses: BTreeSet<&IpAddr> = old.keys().chain(new.keys()).collect();
    for address in addresses {
        match (old.get(address), new.get(address)) {
            (Some(gone), None) => lines.push(format!("- {gone}")),
            (None, Some(added)) => lines.push(format!("+ {added}")),
            (Some(old), Some(new)) if old != new => lines.push(format!("~ {old} → {new}")),
            _ => {}
        }
    }
}

fn list<T: fmt::Display>(items: &[T]) -> String {
    if items.is_empty() {
        return "none".to_owned();
    }
    items.iter().map(T::to_string).collect::<Vec<_>>().join(", ")
}

fn pairs(pairs: &BTreeMap<impl fmt::Display, impl fmt::Display>) -> String {
    list(&pairs.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>())
}
