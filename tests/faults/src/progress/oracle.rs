//! The oracle: derives from a case what the best possible cluster would achieve. No IO.

use std::collections::BTreeSet;
use std::fmt;

use super::case::{Case, Mode, Peer};

/// Leader changes that one fault may cause, including its healing.
const CHANGES_MAX: usize = 2;

/// The quality of calls from one host to another, worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Path {
    Broken,
    /// Calls may or may not meet their deadlines, so the checks accept either result.
    Unreliable,
    /// Calls work on connections that were opened before the fault.
    Established,
    Works,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Size {
    /// Heartbeats and lease probes.
    Small,
    /// Tasks of several KB.
    Large,
}

/// The requirements for a cluster under one fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Expectation {
    /// The best possible leaders; empty unless a working leader is certainly possible.
    pub(super) leaders: Vec<Peer>,
    /// The nodes that each of these leaders reaches. Their tasks must survive.
    pub(super) reached: BTreeSet<Peer>,
    /// True if all nodes reach each other, so that failsafe mode keeps every task running without a leader.
    pub(super) is_connected: bool,
    /// The quality of each node's heartbeats. A start can be revoked before the fence only on a node whose heartbeats work.
    pub(super) heartbeats: [Path; 3],
    /// Upper bound on leader changes; `None` if the case requests them.
    pub(super) changes_max: Option<usize>,
}

/// Returns the requirements for a case.
pub(super) fn expect(case: Case) -> Expectation {
    let candidates = Peer::NODES.into_iter().filter(|&node| is_eligible(case, node));
    // A leader that commits is better than one that reaches more nodes.
    let rank = |node| (commits(case, node), reach(case, node, false).len());
    let best = candidates.clone().map(rank).max();
    let mut leaders: Vec<_> = candidates.filter(|&node| Some(rank(node)) == best).collect();
    let stays = leaders.contains(&Peer::Leader) && !may_resign(case);
    if stays {
        leaders = vec![Peer::Leader];
    }
    leaders.retain(|&node| commits(case, node) >= Path::Established);

    let reached = leaders.iter().map(|&leader| reach(case, leader, stays)).reduce(|a, b| &a & &b);
    let heartbeats = Peer::NODES.map(|node| {
        let paths =
            leaders.iter().map(|&leader| usable(case, node, call(case, node, leader, Size::Small), stays));
        paths.min().unwrap_or(Path::Broken)
    });
    let changes_max = (case != Case::Dead).then_some(if stays { 0 } else { CHANGES_MAX });
    let reaches_all =
        |from| Peer::NODES.into_iter().all(|to| call(case, from, to, Size::Large) == Path::Works);
    let is_connected = Peer::NODES.into_iter().all(reaches_all);
    Expectation { leaders, reached: reached.unwrap_or_default(), is_connected, heartbeats, changes_max }
}

/// Returns the quality of calls on connections that `from` opens to `to`.
fn call(case: Case, from: Peer, to: Peer, size: Size) -> Path {
    let involves = |peer| from != to && (from == peer || to == peer);
    match case {
        Case::Network(_, _, mode) => {
            let flows = case.flows();
            let (forward, back) = (flows.contains(&(from, to)), flows.contains(&(to, from)));
            match mode {
                _ if !forward && !back => Path::Works,
                Mode::Drop | Mode::Reject => Path::Broken,
                Mode::Firewall if forward => Path::Broken,
                Mode::Mtu if size == Size::Large => Path::Broken,
                Mode::NoNew if forward => Path::Established,
                Mode::Loss | Mode::Bandwidth | Mode::Latency => Path::Unreliable,
                Mode::Firewall | Mode::Mtu | Mode::NoNew | Mode::Stale | Mode::LightLoss => Path::Works,
            }
        }
        Case::HungDisk(Peer::ZooKeeper) if involves(Peer::ZooKeeper) => Path::Broken,
        Case::SlowDisk(Peer::ZooKeeper) if involves(Peer::ZooKeeper) => Path::Unreliable,
        Case::Denied | Case::NoCertificate if involves(Peer::Leader) && to != Peer::ZooKeeper => Path::Broken,
        Case::Dead if involves(Peer::Follower) => Path::Broken,
        _ => Path::Works,
    }
}

fn commits(case: Case, node: Peer) -> Path {
    call(case, node, Peer::ZooKeeper, Size::Large)
}

/// Returns whether the node keeps a session. An established connection suffices for that.
fn membership(case: Case, node: Peer) -> Path {
    match call(case, node, Peer::ZooKeeper, Size::Small) {
        Path::Established => Path::Works,
        path => path,
    }
}

fn is_eligible(case: Case, node: Peer) -> bool {
    !(matches!(case, Case::Denied | Case::NoCertificate) && node == Peer::Leader)
}

/// Returns the quality of a path between a node and a leader. An incumbent that `stays` has its connections, and is known to every
/// node. A new leader needs new connections, and nodes learn of it from ZooKeeper.
fn usable(case: Case, node: Peer, path: Path, stays: bool) -> Path {
    match (path, stays) {
        (Path::Established, true) => Path::Works,
        (_, true) => path,
        (Path::Established, false) => membership(case, node).min(Path::Unreliable),
        (_, false) => membership(case, node).min(path),
    }
}

/// Returns the nodes that can exchange calls of any size with `leader`, on connections that either side opens.
fn reach(case: Case, leader: Peer, stays: bool) -> BTreeSet<Peer> {
    let reaches = |&node: &Peer| {
        let path = call(case, leader, node, Size::Large).min(call(case, node, leader, Size::Large));
        usable(case, node, path, stays) == Path::Works
    };
    Peer::NODES.into_iter().filter(reaches).collect()
}

/// Returns whether the incumbent's term may end although no candidate is better connected.
fn may_resign(case: Case) -> bool {
    match case {
        // The session can expire before the client has replaced its connection.
        Case::Network(_, _, Mode::Stale) => {
            let flows = case.flows();
            flows.contains(&(Peer::Leader, Peer::ZooKeeper))
                || flows.contains(&(Peer::ZooKeeper, Peer::Leader))
        }
        Case::SlowDisk(Peer::Leader) | Case::HungDisk(Peer::Leader) | Case::Dead => true,
        _ => membership(case, Peer::Leader) != Path::Works,
    }
}

impl fmt::Display for Expectation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.leaders.is_empty() {
            f.write_str("no working leader is certain")?;
        } else {
            let leaders: Vec<_> = self.leaders.iter().map(|node| node.name()).collect();
            let reached: Vec<_> = self.reached.iter().map(|node| node.name()).collect();
            write!(f, "{} can lead and reach {}", leaders.join(" or "), reached.join(" "))?;
        }
        self.changes_max.map_or(Ok(()), |changes| write!(f, "; at most {changes} leader changes"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(name: &str) -> Expectation {
        expect(Case::named(name).unwrap())
    }

    #[test]
    fn the_best_leader_and_its_reach_follow_from_the_case() {
        for (name, leaders, reached, changes_max) in [
            ("leader-follower/out/drop", "n3", "n1 n2 n3", Some(2)),
            ("leader-follower/in/firewall", "n3", "n1 n2 n3", Some(2)),
            ("leader-followers/both/mtu", "n2 n3", "n2 n3", Some(2)),
            ("leader-followers/both/stale", "n1", "n1 n2 n3", Some(0)),
            ("follower-nodes/in/firewall", "n1", "n1 n3", Some(0)),
            ("follower-nodes/both/loss", "n1", "n1 n3", Some(0)),
            ("follower-nodes/both/no-new", "n1", "n1 n2 n3", Some(0)),
            ("follower-follower/both/drop", "n1", "n1 n2 n3", Some(0)),
            ("leader-zookeeper/out/mtu", "n2 n3", "n1 n2 n3", Some(2)),
            ("leader-zookeeper/in/drop", "n2 n3", "n2 n3", Some(2)),
            ("leader-zookeeper/both/stale", "n1 n2 n3", "n1 n2 n3", Some(2)),
            ("follower-zookeeper/both/reject", "n1", "n1 n2 n3", Some(0)),
            ("nodes-zookeeper/out/mtu", "", "", Some(0)),
            ("nodes-zookeeper/out/no-new", "n1", "n1 n2 n3", Some(0)),
            ("nodes-zookeeper/both/drop", "", "", Some(2)),
            ("nodes-zookeeper/both/latency", "", "", Some(2)),
            ("leader-host/in/firewall", "n2 n3", "n2 n3", Some(2)),
            ("all-hosts/both/light-loss", "n1", "n1 n2 n3", Some(0)),
            ("disk/leader/hung", "n1 n2 n3", "n1 n2 n3", Some(2)),
            ("disk/follower/slow", "n1", "n1 n2 n3", Some(0)),
            ("disk/zookeeper/hung", "", "", Some(2)),
            ("tls/leader/denied", "n2 n3", "n2 n3", Some(2)),
            ("power/follower/handovers", "n1 n3", "n1 n3", None),
        ] {
            let names = |nodes: Vec<Peer>| nodes.into_iter().map(Peer::name).collect::<Vec<_>>().join(" ");
            let found = of(name);
            let found = (names(found.leaders), names(Vec::from_iter(found.reached)), found.changes_max);
            assert_eq!(found, (leaders.to_owned(), reached.to_owned(), changes_max), "{name}");
        }
    }

    #[test]
    fn heartbeats_need_only_small_calls_to_the_leader() {
        for (name, path) in [
            ("follower-nodes/in/firewall", Path::Works),
            ("follower-nodes/both/mtu", Path::Works),
            ("follower-nodes/out/firewall", Path::Broken),
            ("follower-nodes/out/loss", Path::Unreliable),
            ("follower-zookeeper/out/drop", Path::Works),
        ] {
            assert_eq!(of(name).heartbeats, [Path::Works, path, Path::Works], "{name}");
        }
    }

    #[test]
    fn only_a_fault_of_all_paths_to_zookeeper_excuses_a_stall_and_no_follower_deposes_the_leader() {
        for case in Case::all() {
            let found = expect(case);
            let excused = case.matches("nodes-zookeeper/*") || case.matches("disk/zookeeper/*");
            assert!(excused || found.reached.len() >= 2, "{case}: {found}");
            assert!(!case.matches("follower-*") || found.changes_max == Some(0), "{case}: {found}");
        }
    }
}
