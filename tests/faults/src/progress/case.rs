//! The cases: which part of a cluster is broken, and how.

use std::collections::BTreeSet;
use std::fmt;

/// A host of the lab, named after its role when the fault begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Peer {
    Leader,
    /// The follower that faults single out. It is the next candidate, so a handover has to skip it.
    Follower,
    Third,
    ZooKeeper,
    Client,
}

use Peer::{Client, Follower, Leader, Third, ZooKeeper};

impl Peer {
    pub(super) const NODES: [Self; 3] = [Leader, Follower, Third];
    pub(super) const ALL: [Self; 5] = [Leader, Follower, Third, ZooKeeper, Client];

    /// Returns the host's name, which is also the id of its node.
    pub(super) const fn name(self) -> &'static str {
        ["n1", "n2", "n3", "z1", "client"][self as usize]
    }
}

/// The network between two groups of hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Link {
    name: &'static str,
    near: &'static [Peer],
    far: &'static [Peer],
}

const fn link(name: &'static str, near: &'static [Peer], far: &'static [Peer]) -> Link {
    Link { name, near, far }
}

const BETWEEN_FOLLOWERS: Link = link("follower-follower", &[Follower], &[Third]);
const LEADER_HOST: Link = link("leader-host", &[Leader], &[Follower, Third, ZooKeeper, Client]);
const ALL_HOSTS: Link = link("all-hosts", &Peer::ALL, &Peer::ALL);
const LINKS: [Link; 9] = [
    link("leader-follower", &[Leader], &[Follower]),
    link("leader-followers", &[Leader], &[Follower, Third]),
    link("follower-nodes", &[Follower], &[Leader, Third]),
    BETWEEN_FOLLOWERS,
    link("leader-zookeeper", &[Leader], &[ZooKeeper]),
    link("follower-zookeeper", &[Follower], &[ZooKeeper]),
    link("nodes-zookeeper", &Peer::NODES, &[ZooKeeper]),
    LEADER_HOST,
    link("follower-host", &[Follower], &[Leader, Third, ZooKeeper, Client]),
];

/// The affected direction of a link, seen from the end that its name begins with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    Out,
    In,
    Both,
}

/// The way in which traffic from a sender to a receiver fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// Packets are dropped.
    Drop,
    /// Packets are rejected with a TCP reset.
    Reject,
    /// Connections that the sender opens or has opened are blocked; those of the receiver work.
    Firewall,
    /// Large packets are dropped.
    Mtu,
    /// The sender cannot open connections; established ones work.
    NoNew,
    /// Packets of established connections are dropped; new connections work.
    Stale,
    /// Half of the packets are lost.
    Loss,
    /// The bandwidth is very low.
    Bandwidth,
    /// The latency is high.
    Latency,
    /// A tenth of the packets is lost, which a cluster has to tolerate.
    LightLoss,
}

/// The modes of the matrix.
const MODES: [Mode; 9] = [
    Mode::Drop,
    Mode::Reject,
    Mode::Firewall,
    Mode::Mtu,
    Mode::NoNew,
    Mode::Stale,
    Mode::Loss,
    Mode::Bandwidth,
    Mode::Latency,
];

/// A fault that lasts longer than the fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Case {
    Network(Link, Direction, Mode),
    /// Writes to the host's data directory take most of a second.
    SlowDisk(Peer),
    /// Writes to the host's data directory block.
    HungDisk(Peer),
    /// The followers deny the leader's certificate.
    Denied,
    /// The followers begin to require TLS, and the leader has no certificate.
    NoCertificate,
    /// The follower loses power, and an operator requests one handover after another.
    Dead,
}

impl Case {
    /// Returns every case, the longest first.
    pub(super) fn all() -> Vec<Self> {
        let long = [LEADER_HOST, ALL_HOSTS].map(|link| Self::Network(link, Direction::Both, Mode::LightLoss));
        let disks = [Leader, Follower, ZooKeeper].map(|peer| [Self::SlowDisk(peer), Self::HungDisk(peer)]);
        let mut cases =
            [&long, &[Self::Dead, Self::Denied, Self::NoCertificate][..], disks.as_flattened()].concat();
        cases.extend(Self::combinations().filter(|case| case.redundancy().is_none()));
        cases
    }

    /// Returns each link with each direction and each mode.
    pub(super) fn combinations() -> impl Iterator<Item = Self> {
        let directed =
            LINKS.map(|link| [Direction::Out, Direction::In, Direction::Both].map(|way| (link, way)));
        directed
            .into_iter()
            .flatten()
            .flat_map(|(link, way)| MODES.map(|mode| Self::Network(link, way, mode)))
    }

    /// Returns the reason why a combination adds nothing to the matrix.
    pub(super) fn redundancy(self) -> Option<&'static str> {
        let Self::Network(link, direction, mode) = self else { return None };
        let to_zookeeper = link.far == [ZooKeeper];
        match (direction, mode) {
            (Direction::In, _) if link == BETWEEN_FOLLOWERS => Some("the mirror image of `out`"),
            (Direction::In, Mode::Firewall | Mode::NoNew) if to_zookeeper => {
                Some("no fault, because ZooKeeper opens no connections")
            }
            (Direction::Both, Mode::Firewall | Mode::NoNew) if to_zookeeper => {
                Some("the same as `out`, because ZooKeeper opens no connections")
            }
            (Direction::Both, Mode::Firewall) => Some("the same as `drop`"),
            (Direction::Out, Mode::Firewall) if to_zookeeper => Some("the same as `drop`"),
            _ => None,
        }
    }

    /// Returns the sender and the receiver of each affected flow of packets.
    pub(super) fn flows(self) -> BTreeSet<(Peer, Peer)> {
        let Self::Network(Link { near, far, .. }, direction, _) = self else { return BTreeSet::new() };
        let pairs = near.iter().flat_map(|&a| far.iter().map(move |&b| (a, b))).filter(|(a, b)| a != b);
        let directed = pairs.flat_map(|(a, b)| {
            [(direction != Direction::In).then_some((a, b)), (direction != Direction::Out).then_some((b, a))]
        });
        directed.flatten().collect()
    }

    /// Returns the host whose disk is affected.
    pub(super) const fn disk(self) -> Option<Peer> {
        match self {
            Self::SlowDisk(peer) | Self::HungDisk(peer) => Some(peer),
            _ => None,
        }
    }

    /// Returns whether the case's name matches a pattern, in which `*` stands for any text.
    pub(super) fn matches(self, pattern: &str) -> bool {
        fn matches(name: &str, pattern: &str) -> bool {
            let Some((head, tail)) = pattern.split_once('*') else { return name == pattern };
            name.strip_prefix(head).is_some_and(|rest| (0..=rest.len()).any(|at| matches(&rest[at..], tail)))
        }
        matches(&self.to_string(), pattern)
    }

    /// Finds a case by its name.
    pub(super) fn named(name: &str) -> Option<Self> {
        Self::all().into_iter().find(|case| case.to_string() == name)
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lower = |value: &dyn fmt::Debug| format!("{value:?}").to_lowercase();
        f.pad(&match self {
            Self::Network(link, direction, mode) => {
                let mode = match mode {
                    Mode::NoNew => "no-new".to_owned(),
                    Mode::LightLoss => "light-loss".to_owned(),
                    mode => lower(mode),
                };
                format!("{}/{}/{mode}", link.name, lower(direction))
            }
            Self::SlowDisk(peer) => format!("disk/{}/slow", lower(peer)),
            Self::HungDisk(peer) => format!("disk/{}/hung", lower(peer)),
            Self::Denied => "tls/leader/denied".to_owned(),
            Self::NoCertificate => "tls/leader/no-certificate".to_owned(),
            Self::Dead => "power/follower/handovers".to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_matrix_has_each_distinct_case_once() {
        let names: BTreeSet<_> = Case::all().iter().map(ToString::to_string).collect();
        let redundant = Case::combinations().filter_map(Case::redundancy).count();
        assert_eq!((Case::combinations().count(), redundant), (243, 30));
        assert_eq!((names.len(), Case::all().len()), (224, 224));
    }

    #[test]
    fn a_direction_selects_flows() {
        let flows = |name| Vec::from_iter(Case::named(name).unwrap().flows());
        assert_eq!(flows("leader-followers/out/drop"), [(Leader, Follower), (Leader, Third)]);
        assert_eq!(flows("leader-zookeeper/in/mtu"), [(ZooKeeper, Leader)]);
        assert_eq!(flows("leader-follower/both/loss"), [(Leader, Follower), (Follower, Leader)]);
        assert_eq!(flows("all-hosts/both/light-loss").len(), 20);
    }

    #[test]
    fn patterns_match_whole_names() {
        let count = |pattern| Case::all().iter().filter(|case| case.matches(pattern)).count();
        let counts = ["disk/*", "*light-loss", "leader-follower/*/mtu", "disk", "*"].map(count);
        assert_eq!(counts, [6, 2, 3, 0, 224]);
    }
}
