//! The connections between ZooKeeper servers: their effect on the quorum, and their descriptions.

use std::collections::{BTreeMap, BTreeSet};

use proto::ensemble::{BlockedPath, EnsembleServer, EnsembleStatus};
use proto::level::{Feature, names};
use proto::status::ClusterStatus;
use text::and;

use crate::finding::Finding;

/// Returns the number of `servers` that are certain to join the next leader, including that leader.
///
/// Any server can win an election, and one that the others cannot connect to can win every repetition. The
/// server with the fewest possible followers therefore decides. A port that is blocked for one machine also
/// counts as blocked for those that cannot check it.
pub(crate) fn assured_votes(ensemble: &EnsembleStatus, servers: &[&EnsembleServer]) -> usize {
    let blocks = |path: &BlockedPath, from: &EnsembleServer, to: &EnsembleServer| {
        path.to == to.address && (path.from == from.address || from.unchecked.is_some())
    };
    let can_follow = |follower: &EnsembleServer, leader: &EnsembleServer| {
        let is_obstacle = |path| {
            blocks(path, follower, leader) || (path.is_election_port && blocks(path, leader, follower))
        };
        follower.address == leader.address || !ensemble.blocked_paths.iter().any(is_obstacle)
    };
    let votes = |leader: &&EnsembleServer| servers.iter().filter(|it| can_follow(it, leader)).count();
    servers.iter().map(votes).min().unwrap_or(0)
}

/// Names the machine of the server at `address`, such as "10.0.0.3 (n3)".
pub(crate) fn machine(ensemble: &EnsembleStatus, address: &str) -> String {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    match ensemble.servers.iter().find(|server| server.address == address && !server.nodes.is_empty()) {
        Some(server) => format!("{host} ({})", names(&server.nodes)),
        None => host.to_owned(),
    }
}

/// The blocked paths to one machine that have the same ports and symptoms.
pub(crate) struct Blockage {
    sources: String,
    target: String,
    ports: String,
    symptoms: String,
}

impl Blockage {
    /// Groups the paths that `filter` selects.
    pub(crate) fn all(ensemble: &EnsembleStatus, filter: impl Fn(&BlockedPath) -> bool) -> Vec<Self> {
        let mut pairs = BTreeMap::<_, (BTreeSet<u16>, BTreeSet<&str>)>::new();
        for path in ensemble.blocked_paths.iter().filter(|path| filter(path)) {
            let (ports, symptoms) = pairs.entry((&path.to, &path.from)).or_default();
            ports.insert(path.port);
            symptoms.insert(&path.problem);
        }
        let mut groups = BTreeMap::<_, Vec<String>>::new();
        for ((to, from), failure) in pairs {
            groups.entry((to, failure)).or_default().push(machine(ensemble, from));
        }
        let blockages = groups.into_iter().map(|((to, (ports, symptoms)), sources)| {
            let numbers: Vec<_> = ports.iter().map(u16::to_string).collect();
            Self {
                sources: and(&sources),
                target: machine(ensemble, to),
                ports: format!("{} {}", if numbers.len() == 1 { "port" } else { "ports" }, and(&numbers)),
                symptoms: Vec::from_iter(symptoms).join(", or "),
            }
        });
        blockages.collect()
    }

    pub(crate) fn describe(&self) -> String {
        let Self { sources, target, ports, symptoms } = self;
        format!("{sources} cannot connect to ZooKeeper's {ports} on {target}: {symptoms}")
    }

    /// Reports the blockage. `redundancy` is appended to its description.
    pub(crate) fn finding(&self, redundancy: &str) -> Finding {
        let Self { sources, target, ports, .. } = self;
        Finding::new(
            format!("{}{redundancy}", self.describe()),
            format!(
                "allow TCP connections from {sources} to {ports} on {target}, in the firewalls of these \
                 machines and of their network; if they are allowed, check on which address that \
                 server listens"
            ),
        )
    }
}

/// Describes the failures that are not confirmed yet, and the paths that cannot be checked.
pub(crate) fn notes(ensemble: &EnsembleStatus) -> impl Iterator<Item = String> {
    let unconfirmed = Blockage::all(ensemble, |path| !path.is_confirmed);
    let unconfirmed = unconfirmed.into_iter().map(|it| format!("{}; checking again", it.describe()));
    let mut unchecked = BTreeMap::<_, Vec<String>>::new();
    for server in ensemble.servers.iter().filter(|server| !server.in_maintenance) {
        if let Some(reason) = &server.unchecked {
            unchecked.entry(reason).or_default().push(machine(ensemble, &server.address));
        }
    }
    unconfirmed.chain(unchecked.into_iter().map(|(reason, machines)| {
        let machines = and(&machines);
        format!("the connections from {machines} to the other ZooKeeper servers are not checked: {reason}")
    }))
}

/// Returns a note if the status lacks the results of probes, because an older node leads or has responded.
pub fn omitted_probes(status: &ClusterStatus) -> Option<String> {
    status.coordination.ensemble.as_ref().filter(|ensemble| ensemble.servers.len() > 1)?;
    let leader = status.leader.as_ref().map(|leader| &leader.node);
    let older = status.members.iter().find(|member| {
        (member.node == status.answered_by || Some(&member.node) == leader)
            && member.level.is_some_and(|level| !Feature::QuorumPortProbes.is_available_at(level))
    })?;
    Some(format!(
        "the connections between the ZooKeeper servers are not checked: {} runs an older release",
        older.node
    ))
}

#[cfg(test)]
mod tests {
    use proto::ensemble::ServerHealth;

    use super::*;
    use crate::{quorum_impact, tolerated_failures};

    /// Returns running servers on the nodes n1, n2 and so on. The path `1e3` is from the first server to the
    /// election port of the third, and `1q3` to its quorum port. `1?` means that the first cannot check.
    fn ensemble(size: u8, blocked: &str) -> EnsembleStatus {
        let mut ensemble = EnsembleStatus::default();
        for id in 1..=size {
            let mut server = EnsembleServer::default();
            server.address = format!("10.0.0.{id}:2181");
            server.nodes.push(format!("n{id}").parse().unwrap());
            server.health = ServerHealth::Up;
            server.votes = true;
            ensemble.servers.push(server);
        }
        for code in blocked.split_whitespace() {
            if let Some(id) = code.strip_suffix('?') {
                ensemble.servers[id.parse::<usize>().unwrap() - 1].unchecked = Some("no node".to_owned());
                continue;
            }
            let mut path = BlockedPath::default();
            path.from = format!("10.0.0.{}:2181", &code[..1]);
            path.to = format!("10.0.0.{}:2181", &code[2..]);
            path.is_election_port = code.contains('e');
            path.port = if path.is_election_port { 3888 } else { 2888 };
            path.problem = "packets are dropped".to_owned();
            path.is_confirmed = true;
            ensemble.blocked_paths.push(path);
        }
        ensemble.tolerated_failures = tolerated_failures(&ensemble);
        ensemble
    }

    #[test]
    fn blocked_paths_reduce_the_redundancy_and_restrict_maintenance() {
        // The size, the blocked paths, the tolerated failures, and the nodes that may go down.
        let rows = [
            (3, "", 1, "123"),
            (3, "1q3", 0, "13"),
            (3, "3e1", 0, "13"),
            (3, "1q3 1e3 2q3 2e3", 0, "3"),
            (3, "1?", 1, "123"),
            (3, "1? 2q3 2e3", 0, "3"),
            (5, "", 2, "12345"),
            (5, "1e2 2e1", 1, "12345"),
            (5, "1q5 2q5", 0, "125"),
            (5, "5q1 5q2 5q3 5q4", 1, "12345"),
            (5, "1q5 2q5 3q5 4q5", 0, "5"),
        ];
        for (size, blocked, tolerated, dispensable) in rows {
            let ensemble = ensemble(size, blocked);
            let may_go = |id: &u8| {
                quorum_impact(&ensemble, &format!("n{id}").parse().unwrap(), &BTreeSet::new())
                    .obstacle
                    .is_none()
            };
            let found: String = (1..=size).filter(may_go).map(|id| id.to_string()).collect();
            assert_eq!((ensemble.tolerated_failures, &*found), (Some(tolerated), dispensable), "{blocked}");
        }
    }

    #[test]
    fn a_finding_names_the_machines_the_ports_and_the_direction() {
        let ensemble = ensemble(3, "1q3 1e3 2q3 2e3");
        let findings: Vec<_> = crate::ensemble::findings(&ensemble).map(Finding::published).collect();
        let [finding] = &findings[..] else { panic!("{findings:?}") };
        assert_eq!(
            finding.problem,
            "10.0.0.1 (n1) and 10.0.0.2 (n2) cannot connect to ZooKeeper's ports 2888 and 3888 on 10.0.0.3 \
             (n3): packets are dropped (no more servers may fail)"
        );
        let direction = "from 10.0.0.1 (n1) and 10.0.0.2 (n2) to ports 2888 and 3888 on 10.0.0.3 (n3)";
        assert!(finding.remedy.as_ref().unwrap().contains(direction), "{finding:?}");
    }

    #[test]
    fn unconfirmed_and_unchecked_paths_are_only_notes() {
        let mut ensemble = ensemble(3, "1e3");
        ensemble.blocked_paths[0].is_confirmed = false;
        ensemble.servers[1].unchecked = Some("no node is running there".to_owned());
        assert_eq!(crate::ensemble::findings(&ensemble).count(), 0);
        assert_eq!(notes(&ensemble).count(), 2);
        assert_eq!(tolerated_failures(&ensemble), None);
        ensemble.blocked_paths.clear();
        assert_eq!(tolerated_failures(&ensemble), Some(1));
    }
}
