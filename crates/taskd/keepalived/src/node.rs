//! Converts the top-level statements of one node's configuration.

use std::collections::BTreeMap;

use crate::instance::{Reader, Unit, last};
use crate::report::Report;
use crate::syntax::Statement;
use crate::trackers::{Kind, Trackers};
use crate::{keywords, mail};

#[derive(Debug, Default)]
pub(crate) struct Node {
    pub(crate) router_id: Option<String>,
    pub(crate) units: Vec<Unit>,
    pub(crate) mail: Option<mail::Target>,
    pub(crate) has_instance: bool,
    pub(crate) has_virtual_server: bool,
}

pub(crate) fn read(statements: &[Statement], report: &mut Report) -> Node {
    let mut node = Node { mail: mail::read(statements, report), ..Node::default() };
    let mut reader = Reader { trackers: Trackers::default(), default_interface: "eth0", report };
    let (mut instances, mut groups) = (Vec::new(), Vec::new());
    for statement in statements {
        let Reader { trackers, default_interface, report } = &mut reader;
        node.has_virtual_server |= statement.keyword == "virtual_server";
        match statement.keyword.as_str() {
            "vrrp_instance" => instances.push(Some(statement)),
            "vrrp_sync_group" => groups.push(statement),
            "vrrp_script" => trackers.define(Kind::Script, statement, report),
            "vrrp_track_process" => trackers.define(Kind::Process, statement, report),
            "track_file" | "vrrp_track_file" => trackers.define(Kind::File, statement, report),
            "global_defs" => {
                for setting in &statement.block {
                    match (setting.keyword.as_str(), setting.arguments.first()) {
                        ("router_id", id) => node.router_id = id.cloned(),
                        ("default_interface", Some(name)) => *default_interface = name,
                        _ => keywords::report(setting, report),
                    }
                }
            }
            _ => keywords::report(statement, report),
        }
    }
    node.has_instance = !instances.is_empty();
    let names = instances
        .iter()
        .enumerate()
        .filter_map(|(index, it)| Some(((*it)?.arguments.first()?.as_str(), index)));
    let indexes: BTreeMap<_, _> = names.collect();
    for group in groups {
        let mut take = |name: &str| instances.get_mut(*indexes.get(name)?)?.take();
        node.units.extend(sync_group(group, &mut take, &mut reader));
    }
    node.units.extend(instances.into_iter().flatten().map(|instance| reader.instance(instance, true)));
    reader.trackers.report_unused(reader.report);
    node.units.retain_mut(|unit| {
        if unit.addresses.is_empty() {
            report.reject(&unit.at, format!("{} has no valid virtual IP", unit.name));
        }
        unit.routes.retain(|route| route.check_source(&unit.addresses, report));
        !unit.addresses.is_empty()
    });
    node
}

/// Combines the instances of a sync group. `take` returns the instance with a name, unless another group has taken it.
fn sync_group<'a>(
    group: &Statement,
    take: &mut dyn FnMut(&str) -> Option<&'a Statement>,
    reader: &mut Reader<'_>,
) -> Option<Unit> {
    let allows_weights = last(group, "sync_group_tracking_weight").is_some();
    let mut combined: Option<Unit> = None;
    for entry in
        group.block.iter().filter(|statement| statement.keyword == "group").flat_map(|list| &list.block)
    {
        for name in entry.tokens() {
            let Some(instance) = take(name) else {
                reader
                    .report
                    .warn(&entry.at, format!("{name} is not an instance, or belongs to another group"));
                continue;
            };
            let member = reader.instance(instance, allows_weights);
            let Some(unit) = &mut combined else {
                combined = Some(member);
                continue;
            };
            if member.election != unit.election {
                let message = format!(
                    "a service has one priority and preemption setting per node; using those of {}",
                    unit.name
                );
                reader.report.warn(&member.at, message);
            }
            if !has_weights_of(unit, &member) || !has_weights_of(&member, unit) {
                let message = format!(
                    "{} and {} track different weighted checks; keepalived keeps a priority for each instance, but the service \
                     adds up all weights",
                    unit.name, member.name
                );
                reader.report.reject(&member.at, message);
            }
            unit.addresses.extend(member.addresses);
            unit.routes.extend(member.routes);
            unit.checks.extend(member.checks);
            unit.hooks.extend(member.hooks);
        }
    }
    let Some(mut unit) = combined else {
        reader
            .report
            .warn(&group.at, "the group has no instances; keepalived ignores it, and so does the import");
        return None;
    };
    unit.at = group.at.clone();
    group.value(reader.report).unwrap_or_default().clone_into(&mut unit.name);
    let subject = ["GROUP".to_owned(), unit.name.clone(), "0".to_owned()];
    for statement in &group.block {
        if !matches!(statement.keyword.as_str(), "group" | "sync_group_tracking_weight") {
            reader.common(statement, &subject, true, &mut unit);
        }
    }
    Some(unit)
}

/// Returns whether `unit` has every weighted check of `other`.
fn has_weights_of(unit: &Unit, other: &Unit) -> bool {
    other.checks.iter().all(|check| check.weight == 0 || unit.checks.contains(check))
}
