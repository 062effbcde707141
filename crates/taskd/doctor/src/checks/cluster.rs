//! Whether the cluster is healthy and its nodes are consistent. The health check reuses the summary of `taskd cluster status`.

use std::collections::BTreeMap;

use proto::NodeId;
use proto::level::{FIRST, Levels, MemberLevel, names, pending_upgrade};
use proto::status::{ClusterStatus, Health, MachineStatus, Stalls, is_serving};

use crate::report::{Finding, Report};

pub(crate) fn cluster(status: &ClusterStatus) -> Report {
    let starvation = status.stalls.as_ref().map(starvation).unwrap_or_default();
    Report::all([
        health(status),
        starvation,
        failsafe(status),
        notifications(status),
        releases(status),
        machines(status),
    ])
}

/// Reports that the local node has stopped. `file` is its configuration file, and `unit` its systemd unit.
pub(crate) fn down(file: &str, unit: Option<&str>) -> Report {
    let hint = match unit {
        Some(unit) => {
            format!("run systemctl start {unit}; to see why the node stopped, run journalctl -u {unit} -n 50")
        }
        None => format!(
            "run taskd serve --config {file} or start the service; check the log to see why the node stopped"
        ),
    };
    let finding = Finding::error(
        "node-down",
        "the node on this machine is no longer running",
        "tasks run only on the remaining nodes, if there are any",
        hint,
    );
    Report::of("node", vec![finding], "")
}

fn health(status: &ClusterStatus) -> Report {
    let hint = status
        .remedy
        .clone()
        .unwrap_or_else(|| "run taskd cluster status for the state of each node".to_owned());
    let hint = proto::finding::further_hints(status).fold(hint, |all, next| format!("{all}; {next}"));
    let finding = match status.health {
        Health::Healthy => None,
        Health::Degraded if !is_serving(status.log.as_ref(), status.stalls.as_ref()) => Some(Finding::error(
            "cluster-degraded",
            &status.summary,
            "the leader is not serving requests, so tasks are not accepted or started",
            hint,
        )),
        Health::Degraded => Some(Finding::warning(
            "cluster-degraded",
            &status.summary,
            if status.stalled_work.as_ref().is_some_and(|work| work.schedules > 0) {
                "scheduled tasks are not running"
            } else if status.findings.first().is_some_and(|it| status.notification_problems.contains(it)) {
                "tasks still run, but alerts do not arrive"
            } else {
                "tasks still run, but the cluster has reduced capacity or redundancy"
            },
            hint,
        )),
        Health::NoLeader => Some(Finding::error(
            "cluster-no-leader",
            &status.summary,
            "no tasks start until a leader is elected",
            hint,
        )),
    };
    Report::of("cluster", finding.into_iter().collect(), &status.summary)
}

/// Reports the nodes that are starved of CPU time, which does not affect the cluster's health until they lose their leases.
fn starvation(stalls: &Stalls) -> Report {
    let starved = stalls.components.iter().filter(|(_, it)| it.contains_key(diagnosis::STARVED_COMPONENT));
    Report::all(starved.map(|(node, _)| {
        let message =
            format!("{node} is starved of CPU time; check its load, its CPU limit and its swap use");
        Report::note("cluster", message)
    }))
}

/// Reports whether the cluster would survive an outage of ZooKeeper. Skipped without a leader, which the summary already reports.
fn failsafe(status: &ClusterStatus) -> Report {
    let failsafe = status.failsafe.as_ref().filter(|it| it.enabled && status.health != Health::NoLeader);
    let Some(failsafe) = failsafe else { return Report::default() };
    let absent =
        failsafe.roster.iter().filter(|node| status.members.iter().all(|member| member.node != **node));
    let absent = absent.map(NodeId::as_str).collect::<Vec<_>>().join(" ");
    let hint = if absent.is_empty() {
        "run taskd doctor again if a node has just started; otherwise, correct the cause".to_owned()
    } else {
        format!("start the absent nodes or, if they are powered off, run taskd node release {absent}")
    };
    let finding = failsafe.problem.as_ref().map(|problem| {
        Finding::warning(
            "failsafe-unavailable",
            format!("failsafe mode is unavailable because {problem}"),
            "an outage of ZooKeeper would remove virtual IPs or terminate running tasks",
            hint,
        )
    });
    Report::of(
        "failsafe mode",
        finding.into_iter().collect(),
        "virtual IPs and tasks would survive an outage of ZooKeeper",
    )
}

fn notifications(status: &ClusterStatus) -> Report {
    let findings = status.notification_problems.iter().map(|it| {
        let hint = it.remedy.clone().unwrap_or_default();
        Finding::warning("notify-target", &it.problem, "failures may go unreported", hint)
    });
    let findings: Vec<_> = findings.collect();
    if findings.is_empty() { Report::default() } else { Report::of("notifications", findings, "") }
}

fn releases(status: &ClusterStatus) -> Report {
    let members = status.members.iter().map(|member| MemberLevel {
        node: member.node.clone(),
        release: member.version.clone(),
        level: member.level.unwrap_or(FIRST),
    });
    let levels = Levels { cluster: status.level.unwrap_or(FIRST), members: members.collect() };
    let finding = pending_upgrade(&levels).filter(|_| status.level.is_some()).map(|(problem, hint)| {
        Finding::warning(
            "upgrade-unfinished",
            format!("an upgrade has not been finished: {problem}"),
            "the features of the new release remain disabled, and nodes of the old release can still rejoin",
            hint,
        )
    });
    let release =
        status.members.first().map_or_else(|| "unknown".to_owned(), |member| member.version.clone());
    Report::of("releases", finding.into_iter().collect(), format!("every node runs {release}"))
}

/// Compares the machines of the members. Members that run older releases do not report theirs.
fn machines(status: &ClusterStatus) -> Report {
    let known: Vec<_> =
        status.members.iter().filter_map(|member| Some((&member.node, member.machine.as_ref()?))).collect();
    let findings = [zones(&known), copies(&known)].into_iter().flatten().collect();
    Report::of("machines", findings, "time zones match and machine IDs are unique")
}

fn zones(known: &[(&NodeId, &MachineStatus)]) -> Option<Finding> {
    let mut zones: BTreeMap<&str, (&str, Vec<&NodeId>)> = BTreeMap::new();
    for (node, machine) in known {
        zones.entry(&machine.zone_rules).or_insert((&machine.zone, Vec::new())).1.push(node);
    }
    let groups: Vec<_> =
        zones.values().map(|(zone, nodes)| format!("{} in {zone}", names(nodes.iter().copied()))).collect();
    (groups.len() > 1).then(|| {
        Finding::warning(
            "zones-differ",
            format!("the nodes are in different time zones: {}", text::and(&groups)),
            "a task's local time depends on the node that runs it (schedules use their own --tz)",
            "run timedatectl set-timezone UTC on every node, and remove any other TZ from the node's unit",
        )
    })
}

/// Finds different machines with the same machine ID. Nodes on one machine also share the boot ID, and are not reported.
fn copies(known: &[(&NodeId, &MachineStatus)]) -> Option<Finding> {
    let mut ids: BTreeMap<&str, BTreeMap<&str, &NodeId>> = BTreeMap::new();
    for (node, machine) in known {
        if let (Some(id), Some(boot)) = (&machine.id, &machine.boot) {
            ids.entry(id).or_default().entry(boot).or_insert(node);
        }
    }
    let copies = ids.into_values().find(|boots| boots.len() > 1)?;
    let nodes = names(copies.into_values());
    Some(Finding::warning(
        "machine-id-copied",
        format!("{nodes} have the same /etc/machine-id; their machines may have been cloned"),
        "taskd cannot detect a copied data directory, and DHCP may assign the machines the same address",
        "on each clone, stop taskd and run: rm /etc/machine-id DATA_DIR/machine-id; systemd-machine-id-setup; reboot",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(zone: &str, rules: &str, id: &str, boot: &str) -> MachineStatus {
        let text = |text: &str| Some(text.to_owned());
        MachineStatus { zone: zone.to_owned(), zone_rules: rules.to_owned(), id: text(id), boot: text(boot) }
    }

    #[test]
    fn only_starved_nodes_get_a_note() {
        let mut stalls = Stalls::default();
        for (node, component) in [("n1", "archive"), ("n2", diagnosis::STARVED_COMPONENT)] {
            stalls.components.insert(node.parse().unwrap(), [(component.to_owned(), 5_000)].into());
        }
        let notes: Vec<_> = starvation(&stalls).notes.into_iter().map(|note| note.message).collect();
        assert_eq!(notes, ["n2 is starved of CPU time; check its load, its CPU limit and its swap use"]);
    }

    #[test]
    fn machines_are_compared_by_what_they_do() {
        let nodes: Vec<NodeId> = ["n1", "n2"].iter().map(|id| id.parse().unwrap()).collect();
        let berlin = machine("Europe/Berlin", "CET-1CEST", "a", "1");
        let found = |other: MachineStatus| {
            let known = [(&nodes[0], &berlin), (&nodes[1], &other)];
            (zones(&known).map(|finding| finding.problem), copies(&known).is_some())
        };
        assert_eq!(found(machine("Europe/Oslo", "CET-1CEST", "b", "2")), (None, false));
        assert_eq!(found(berlin.clone()), (None, false), "two nodes of one machine");
        assert_eq!(found(machine("Europe/Berlin", "CET-1CEST", "a", "2")), (None, true));
        let (problem, _) = found(machine("UTC", "UTC0", "b", "2"));
        let expected = "the nodes are in different time zones: n1 in Europe/Berlin and n2 in UTC";
        assert_eq!(problem.as_deref(), Some(expected));
    }
}
