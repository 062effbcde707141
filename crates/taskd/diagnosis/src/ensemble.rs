//! The ZooKeeper ensemble: its failed servers, and whether its quorum survives the loss of a machine.

use std::collections::BTreeSet;

use proto::NodeId;
use proto::ensemble::{EnsembleServer, EnsembleStatus, ServerHealth};
use proto::level::names;
use proto::status::{ClusterStatus, CoordinationKind};

use crate::finding::Finding;
use crate::paths::{self, Blockage, assured_votes};

/// The smallest number of voting servers that tolerates a failure.
const REDUNDANT_MIN: usize = 3;

/// The effect of switching a machine off on ZooKeeper's quorum.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QuorumImpact {
    /// The reason why the machine must stay on, if it must.
    pub obstacle: Option<String>,
    /// The risks that waiting does not remove.
    pub warnings: Vec<String>,
}

fn name(server: &EnsembleServer) -> String {
    match server.nodes.is_empty() {
        true => server.address.clone(),
        false => format!("{} on {}", server.address, names(&server.nodes)),
    }
}

fn describe(server: &EnsembleServer) -> String {
    format!("{} {}", name(server), server.problem.as_deref().unwrap_or("cannot be queried"))
}

/// Returns true if the server runs with an outdated member list, with which it may fail the next election.
fn is_outdated(server: &EnsembleServer) -> bool {
    server.health == ServerHealth::Up && server.problem.is_some()
}

/// Evaluates switching off the machine of `node`. The servers of the nodes that are `out` count as down, and
/// unknown servers as up.
pub fn quorum_impact(ensemble: &EnsembleStatus, node: &NodeId, out: &BTreeSet<NodeId>) -> QuorumImpact {
    let voters = ensemble.servers.iter().filter(|server| server.votes);
    let (own, others): (Vec<_>, Vec<_>) = voters.partition(|server| server.nodes.contains(node));
    let mut impact = QuorumImpact::default();
    if own.is_empty() {
        return impact;
    }
    let size = own.len() + others.len();
    if size < REDUNDANT_MIN || others.is_empty() {
        impact.warnings.push(format!(
            "the machine of {node} runs {} of {size} known ZooKeeper servers, so the cluster may have no \
             leader while it is off",
            own.len()
        ));
        return impact;
    }
    let mut missing = Vec::new();
    let mut running = Vec::new();
    for server in others {
        if server.nodes.iter().any(|other| out.contains(other)) {
            missing.push(format!("{} is in maintenance or rebooting", name(server)));
        } else if server.health == ServerHealth::Down || is_outdated(server) {
            missing.push(describe(server));
        } else {
            running.push(server);
        }
    }
    for server in running.iter().filter(|server| server.health != ServerHealth::Up) {
        let server = describe(server);
        impact
            .warnings
            .push(format!("ZooKeeper server {server}; check that it is running before {node} goes down"));
    }
    let remains = |address: &str| running.iter().any(|server| server.address == address);
    let blockages = Blockage::all(ensemble, |path| remains(&path.from) && remains(&path.to));
    missing.extend(blockages.iter().map(Blockage::describe));
    let remaining = assured_votes(ensemble, &running);
    impact.obstacle = (remaining <= size / 2).then(|| {
        let causes = text::in_parentheses(&missing.join("; "));
        format!("ZooKeeper would lose its quorum, with {remaining} of {size} servers left{causes}")
    });
    impact
}

/// Returns the number of further servers that can fail without a loss of the quorum, whichever they are.
/// Returns `None` if that depends on a server or a path whose state is unknown.
pub fn tolerated_failures(ensemble: &EnsembleStatus) -> Option<u32> {
    let voters = || ensemble.servers.iter().filter(|server| server.votes);
    let is_known = voters().all(|server| server.health != ServerHealth::Unknown)
        && ensemble.blocked_paths.iter().all(|path| path.is_confirmed);
    let reliable: Vec<_> = voters().filter(|it| it.health == ServerHealth::Up && !is_outdated(it)).collect();
    let spare = assured_votes(ensemble, &reliable).saturating_sub(voters().count() / 2 + 1);
    u32::try_from(spare).ok().filter(|_| is_known)
}

/// Explains why the coordination service is not known to survive the failure of a server. Returns `None` if
/// it is.
pub fn missing_redundancy(status: &ClusterStatus) -> Option<&'static str> {
    let kind = status.coordination.service.as_ref().map(|service| service.kind);
    match status.coordination.ensemble.as_ref().and_then(|ensemble| ensemble.tolerated_failures) {
        Some(1..) => None,
        _ if kind.is_some_and(|kind| kind != CoordinationKind::Ensemble) => {
            Some("the coordination service runs on one machine; use three ZooKeeper servers")
        }
        Some(0) => Some("no ZooKeeper server may fail"),
        None => Some("the number of ZooKeeper servers that may fail is unknown"),
    }
}

/// Describes how many more servers can fail. Returns `None` if that is unknown.
pub fn redundancy(ensemble: &EnsembleStatus) -> Option<String> {
    Some(match ensemble.tolerated_failures? {
        0 => "no more servers may fail".to_owned(),
        1 => "1 more server may fail".to_owned(),
        count => format!("{count} more servers may fail"),
    })
}

fn failure(ensemble: &EnsembleStatus, server: &EnsembleServer) -> String {
    let redundancy = text::in_parentheses(&redundancy(ensemble).unwrap_or_default());
    format!("ZooKeeper server {}{redundancy}", describe(server))
}

/// Reports the servers that are outdated, or are down without being in maintenance, and the blocked paths.
pub(crate) fn findings(ensemble: &EnsembleStatus) -> impl Iterator<Item = Finding> {
    let failed = ensemble
        .servers
        .iter()
        .filter(|it| is_outdated(it) || (it.health == ServerHealth::Down && !it.in_maintenance));
    let servers = failed.map(|server| {
        let address = &server.address;
        let hint = if is_outdated(server) {
            format!(
                "on the machine of {address}, run sudo taskd cluster update with the current list of servers"
            )
        } else if server.duplicate_id.is_some() {
            format!(
                "on the machine of {address}, write the number of its own server.N line in zoo.cfg to the \
                 file myid in ZooKeeper's data directory, and restart ZooKeeper"
            )
        } else if server.nodes.is_empty() {
            format!(
                "start ZooKeeper at {address}; if its machine is new or was replaced, complete the steps in \
                 docs/guides/install.md or replace-a-machine.md instead"
            )
        } else {
            format!("start ZooKeeper at {address}; if it is running, check its log, its network and its myid")
        };
        Finding::new(failure(ensemble, server), hint)
    });
    let redundancy = text::in_parentheses(&redundancy(ensemble).unwrap_or_default());
    let blockages = Blockage::all(ensemble, |path| path.is_confirmed);
    servers.chain(blockages.into_iter().map(move |blockage| blockage.finding(&redundancy)))
}

/// Describes the servers that are unknown, or down for maintenance, and the paths in an unknown state.
pub(crate) fn notes(ensemble: &EnsembleStatus) -> impl Iterator<Item = String> {
    let servers = ensemble.servers.iter().filter_map(|server| match server.health {
        ServerHealth::Up => None,
        ServerHealth::Down => {
            server.in_maintenance.then(|| format!("during its maintenance, {}", failure(ensemble, server)))
        }
        _ => Some(format!("ZooKeeper server {}, so its health is unknown", describe(server))),
    });
    servers.chain(paths::notes(ensemble))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses one letter for each server: up, down, unknown, outdated (`!`), in maintenance, observer, or on
    /// n0's machine too.
    fn impact_of_n0(letters: &str) -> QuorumImpact {
        let mut ensemble = EnsembleStatus::default();
        let mut out = BTreeSet::new();
        for (index, letter) in letters.char_indices() {
            let node: NodeId = format!("n{}", if letter == '0' { 0 } else { index }).parse().unwrap();
            out.extend((letter == 'm').then(|| node.clone()));
            let mut server = EnsembleServer::default();
            server.nodes.push(node);
            server.problem = (letter == '!').then(String::new);
            server.votes = letter != 'o';
            server.health = match letter {
                'd' => ServerHealth::Down,
                '?' => ServerHealth::Unknown,
                _ => ServerHealth::Up,
            };
            ensemble.servers.push(server);
        }
        quorum_impact(&ensemble, &"n0".parse().unwrap(), &out)
    }

    #[test]
    fn a_machine_may_go_down_only_if_a_majority_remains() {
        for (rows, is_rejected, warnings) in [
            ("uuu duu muu uuumu ouud", false, 0),
            ("uu? u uu u00", false, 1),
            ("uud uu! uum dum uudo uuud uuumd u0u", true, 0),
            ("u?d", true, 1),
        ] {
            for letters in rows.split(' ') {
                let impact = impact_of_n0(letters);
                assert_eq!(
                    (impact.obstacle.is_some(), impact.warnings.len()),
                    (is_rejected, warnings),
                    "{letters}"
                );
            }
        }
    }
}
