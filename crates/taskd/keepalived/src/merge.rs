//! Merges the units of all nodes into services.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;

use proto::NodeId;

use crate::addresses::Address;
use crate::instance::Unit;
use crate::names;
use crate::output::{duration, list, quoted, tables, validate};
use crate::report::Report;

/// The maximum number of addresses, routes, checks and hooks of a unit. No service can have as many, and it bounds the comparisons.
const ENTRIES_MAX: usize = 256;

/// The maximum number of services in a cluster.
const SERVICES_MAX: usize = 64;

type Member<'a> = (&'a NodeId, &'a Unit);

/// Returns the section of each service.
pub(crate) fn services<'a>(units: impl Iterator<Item = Member<'a>>, report: &mut Report) -> Vec<String> {
    let mut groups: Vec<Vec<Member<'a>>> = Vec::new();
    let mut owners: BTreeMap<IpAddr, usize> = BTreeMap::new();
    for (node, unit) in units {
        let addresses = || unit.addresses.iter().map(|address| address.network.addr());
        let index = addresses().find_map(|address| owners.get(&address).copied()).unwrap_or(groups.len());
        let is_repeated =
            groups.get(index).is_some_and(|members| members.iter().any(|(other, _)| *other == node));
        if is_repeated || addresses().any(|address| owners.get(&address).is_some_and(|owner| *owner != index))
        {
            report.reject(
                &unit.at,
                format!(
                    "{}: an address can belong to only one service; group the addresses alike on all nodes",
                    unit.name
                ),
            );
        } else if index == SERVICES_MAX {
            report.reject(
                &unit.at,
                format!("{}: a cluster can have at most {SERVICES_MAX} services", unit.name),
            );
        } else if unit.addresses.len() + unit.routes.len() + unit.checks.len() + unit.hooks.len()
            > ENTRIES_MAX
        {
            report
                .reject(&unit.at, format!("{} has too many addresses, routes, checks and hooks", unit.name));
        } else {
            owners.extend(addresses().map(|address| (address, index)));
            groups.resize_with(groups.len().max(index + 1), Vec::new);
            groups[index].push((node, unit));
        }
    }
    let mut taken = Vec::new();
    let sections = groups.into_iter().filter_map(|mut members| {
        members.sort_by_key(|(_, unit)| Reverse(unit.election.priority));
        let (_, first) = *members.first()?;
        let name = Some(names::label(&first.name)).filter(|name| !name.is_empty());
        let name = names::unique(name.as_deref().unwrap_or("service"), &mut taken);
        let section = Service { name, first, members, roles: Vec::new(), report }.section();
        validate(&section)
            .map_err(|reason| report.reject(&first.at, format!("{}: {reason}", first.name)))
            .ok()?;
        Some(section)
    });
    sections.collect()
}

struct Service<'a> {
    name: String,
    /// The unit with the highest priority, whose settings apply if the nodes disagree.
    first: &'a Unit,
    /// The nodes with their units, highest priority first.
    members: Vec<Member<'a>>,
    /// The roles that stand for an interface whose name differs between the nodes, each with the interface of each node.
    roles: Vec<(String, BTreeMap<&'a NodeId, &'a str>)>,
    report: &'a mut Report,
}

impl<'a> Service<'a> {
    fn section(mut self) -> String {
        let mut text = format!("[service.{}]\nenabled = false\n", self.name);
        text.push_str(&tables("vips", &self.addresses()));
        let priorities =
            self.members.iter().map(|(node, unit)| format!("{node} = {}", unit.election.priority));
        text.push_str(&format!("priority = {{ {} }}\n", priorities.collect::<Vec<_>>().join(", ")));
        if let Some(delay_ms) = self.failback_delay_ms() {
            text.push_str("failback = true\n");
            text.extend((delay_ms > 0).then(|| format!("failback_delay = {}\n", duration(delay_ms))));
        }
        // keepalived does not skip a node that has just lost the addresses.
        text.push_str("hold_down = \"0s\"\n");
        text.push_str(&tables("routes", &self.routes()));
        let mut taken = Vec::new();
        let checks =
            self.collect(|_, unit| unit.checks.iter().collect()).into_iter().map(|(check, nodes)| {
                format!(
                    "name = {}, {}{}",
                    quoted(&names::unique(&check.name, &mut taken)),
                    check.keys,
                    self.only_on(&nodes)
                )
            });
        text.push_str(&tables("check", &checks.collect::<Vec<_>>()));
        let hooks = self.collect(|_, unit| unit.hooks.iter().collect()).into_iter();
        let hooks: Vec<_> = hooks.map(|(keys, nodes)| format!("{keys}{}", self.only_on(&nodes))).collect();
        text.push_str(&tables("hook", &hooks));
        self.add_notes();
        text
    }

    /// Returns the distinct entries of all units, each with the nodes that have it.
    fn collect<T: PartialEq>(
        &self,
        entries: impl Fn(&'a NodeId, &'a Unit) -> Vec<T>,
    ) -> Vec<(T, Vec<&'a str>)> {
        let mut all: Vec<(T, Vec<&str>)> = Vec::new();
        for &(node, unit) in &self.members {
            for entry in entries(node, unit) {
                match all.iter_mut().find(|(other, _)| *other == entry) {
                    Some((_, nodes)) if nodes.contains(&node.as_str()) => {}
                    Some((_, nodes)) => nodes.push(node.as_str()),
                    None => all.push((entry, vec![node.as_str()])),
                }
            }
        }
        all
    }

    fn only_on(&self, nodes: &[&str]) -> String {
        if nodes.len() == self.members.len() { String::new() } else { format!(", nodes = {}", list(nodes)) }
    }

    fn addresses(&mut self) -> Vec<String> {
        let distinct =
            self.collect(|_, unit| unit.addresses.iter().map(|address| address.network.addr()).collect());
        let mut entries = Vec::new();
        for (ip, nodes) in distinct {
            let on_node = |&(node, unit): &Member<'a>| {
                Some((node, unit.addresses.iter().find(|it| it.network.addr() == ip)?))
            };
            let versions: Vec<(&NodeId, &Address)> = self.members.iter().filter_map(on_node).collect();
            let Some(&(_, first)) = versions.first() else { continue };
            if nodes.len() < self.members.len() {
                self.report.reject(
                    &first.at,
                    format!("only some nodes have {ip}, but every holder of the service will add it"),
                );
            }
            for (_, other) in
                versions.iter().filter(|(_, it)| (it.network, &it.label) != (first.network, &first.label))
            {
                self.report.warn(
                    &other.at,
                    format!("all nodes will use the prefix length and the label at {}", first.at),
                );
            }
            let interfaces = versions.iter().map(|&(node, address)| (node, address.interface.as_str()));
            let is_uniform = versions.iter().all(|(_, address)| address.interface == first.interface);
            let interface =
                if is_uniform { first.interface.clone() } else { self.role(interfaces.collect()) };
            entries.push(first.toml(&interface));
        }
        entries
    }

    fn role(&mut self, interfaces: BTreeMap<&'a NodeId, &'a str>) -> String {
        if let Some((role, _)) = self.roles.iter().find(|(_, known)| *known == interfaces) {
            return role.clone();
        }
        let role = format!("{}-if{}", self.name, self.roles.len() + 1);
        // A role has at most 32 characters. The end of the name has the suffix that makes it unique.
        let role = role[role.len().saturating_sub(32)..].to_owned();
        for (node, interface) in &interfaces {
            self.report.note(format!(
                "on {node}, add {role} = {} to [vip.interfaces] in the node configuration",
                quoted(interface)
            ));
        }
        self.roles.push((role.clone(), interfaces));
        role
    }

    fn routes(&mut self) -> Vec<String> {
        let keys = |node: &NodeId, unit: &Unit| -> Vec<String> {
            let routes = unit.routes.iter().map(|route| {
                let interface = route.interface.as_deref();
                let role = self
                    .roles
                    .iter()
                    .find(|(_, on)| interface.is_some() && on.get(node).copied() == interface);
                route.toml(role.map(|(role, _)| role.as_str()).or(interface))
            });
            routes.collect()
        };
        let distinct = self.collect(keys);
        let shared: Vec<_> = distinct
            .into_iter()
            .filter(|(_, nodes)| nodes.len() == self.members.len())
            .map(|(keys, _)| keys)
            .collect();
        let mut omitted = Vec::new();
        for &(node, unit) in &self.members {
            omitted
                .extend(unit.routes.iter().zip(keys(node, unit)).filter(|(_, keys)| !shared.contains(keys)));
        }
        for (route, _) in omitted {
            self.report.reject(&route.at, format!("the route to {} is not the same on all nodes", route.to));
        }
        shared
    }

    /// Returns the delay of the failback, or `None` if the service does not fail back.
    fn failback_delay_ms(&mut self) -> Option<u64> {
        let extreme = |unit: &Unit, sign: i32| {
            let weights =
                unit.checks.iter().map(|check| check.weight).filter(|weight| weight.signum() == sign);
            unit.election.priority + weights.sum::<i32>()
        };
        // The setting of a node that can never outrank another one has no effect.
        let can_outrank = |&&(node, unit): &&Member<'a>| {
            self.members
                .iter()
                .any(|&(other, theirs)| other != node && extreme(unit, 1) > extreme(theirs, -1))
        };
        let mut deciding = self.members.iter().filter(can_outrank).map(|&(_, unit)| unit);
        let first = deciding.next().unwrap_or(self.first);
        let chosen = first.election.preempts_after_ms;
        for unit in deciding.filter(|unit| unit.election.preempts_after_ms != chosen) {
            let message = format!(
                "nopreempt and preempt_delay cannot differ between nodes; using those at {}",
                first.at
            );
            self.report.reject(&unit.at, message);
        }
        chosen
    }

    fn add_notes(&mut self) {
        if let [(node, _)] = self.members.as_slice() {
            self.report.note(format!(
                "only {node} can hold service {}; import the files of all nodes together, or add the others to priority",
                self.name
            ));
        }
        let units = || self.members.iter().map(|(_, unit)| unit);
        let has_hooks = units().any(|unit| !unit.hooks.is_empty());
        if has_hooks || units().flat_map(|unit| &unit.checks).any(|check| check.is_script) {
            self.report.note(
                "set vip.scripts = true on the nodes; scripts run as exec.user, whereas keepalived runs them as \
                 keepalived_script or root by default",
            );
        }
        if has_hooks {
            self.report.note("hooks are killed after 10 s; set timeout on those that take longer. When taskd shuts down, all hooks, including \
                 notify_stop, have 1 s regardless of timeout");
        }
    }
}
