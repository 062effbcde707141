//! Checks that the voting servers can connect to each other's quorum and election ports.
//!
//! A running ensemble uses only some of these paths, but the next election can need any of them. In each
//! survey, the leader asks a node on each server's machine to probe the other servers. [`PathHistory`]
//! filters out transient failures.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use client::net::Peers;
use ensemble::{PortState, probe_port};
use futures::future::join_all;
use proto::NodeId;
use proto::ensemble::{BlockedPath, EnsembleServer, EnsembleStatus, PortProbe, PortVerdict};
use proto::level::Feature;
use quorum::{Member, View};
use tokio::time::{Instant, timeout};

use super::Monitor;
use super::addresses::preferred_family;
use super::survey::SERVERS_MAX;

/// The timeout of a request to a node, which covers a name lookup and a probe.
const REQUEST_WITHIN: Duration = Duration::from_secs(3);

/// Upper bound on the addresses of one host that are probed.
const ADDRESSES_MAX: usize = 4;

/// The time for which a path must fail to count as blocked, if it has not been open since the survey began.
const CONFIRM_NEW_AFTER: Duration = Duration::from_secs(4);

/// The time for which a path that has been open must fail to count as blocked.
const CONFIRM_AFTER: Duration = Duration::from_secs(10);

/// The time for which a result is retained while the path cannot be probed. It covers the restart of a node.
const RETAINED_FOR: Duration = Duration::from_secs(30);

/// A connection from one server to a port of another. Servers are identified by their addresses in the
/// status.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Path {
    pub(super) from: String,
    pub(super) to: String,
    pub(super) port: u16,
    pub(super) is_election_port: bool,
}

/// The paths between the voting servers that are up, each with its probe.
pub(super) type Plan = Vec<(Path, PortProbe)>;

/// The latest results for one path.
#[derive(Debug)]
struct Record {
    probed: Instant,
    was_open: bool,
    /// The time of the first of the consecutive failures, and the symptom of the last.
    failure: Option<(Instant, String)>,
}

/// The results of the probes in one term of leadership.
#[derive(Debug, Default)]
pub(super) struct PathHistory(BTreeMap<Path, Record>);

impl PathHistory {
    /// Records a survey. A path is missing from it if one of its servers is down, and is then forgotten.
    pub(super) fn record(&mut self, results: Vec<(Path, PortVerdict)>, now: Instant) {
        let mut earlier = std::mem::take(&mut self.0);
        for (path, verdict) in results {
            let record = match (verdict, earlier.remove(&path)) {
                (PortVerdict::Open, _) => Record { probed: now, was_open: true, failure: None },
                (PortVerdict::Blocked(problem), earlier) => {
                    let was_open = earlier.as_ref().is_some_and(|it| it.was_open);
                    let since = earlier.and_then(|it| it.failure).map_or(now, |(since, _)| since);
                    Record { probed: now, was_open, failure: Some((since, problem)) }
                }
                (PortVerdict::Unknown, Some(earlier)) if now - earlier.probed < RETAINED_FOR => earlier,
                (PortVerdict::Unknown, _) => continue,
            };
            self.0.insert(path, record);
        }
    }

    /// Returns all paths whose latest probe has failed.
    pub(super) fn failing(&self) -> Vec<BlockedPath> {
        self.0.iter().filter_map(|(path, record)| record.blocked(path)).collect()
    }

    /// Like [`failing`](Self::failing), without the unconfirmed failures of paths that have been open.
    pub(super) fn reportable(&self) -> Vec<BlockedPath> {
        let reported = |(path, record): (&Path, &Record)| {
            record.blocked(path).filter(|blocked| blocked.is_confirmed || !record.was_open)
        };
        self.0.iter().filter_map(reported).collect()
    }

    /// Returns true if a recent result of the path is known.
    fn knows(&self, path: &Path) -> bool {
        self.0.contains_key(path)
    }
}

impl Record {
    fn blocked(&self, path: &Path) -> Option<BlockedPath> {
        let (since, problem) = self.failure.as_ref()?;
        let delay = if self.was_open { CONFIRM_AFTER } else { CONFIRM_NEW_AFTER };
        let mut blocked = BlockedPath::default();
        blocked.from.clone_from(&path.from);
        blocked.to.clone_from(&path.to);
        blocked.port = path.port;
        blocked.is_election_port = path.is_election_port;
        blocked.problem.clone_from(problem);
        blocked.is_confirmed = self.probed - *since >= delay;
        Some(blocked)
    }
}

impl Monitor {
    /// Probes ports from this machine.
    pub(crate) async fn probe_ports(&self, ports: &[PortProbe]) -> Vec<PortVerdict> {
        let probe = async |target: &PortProbe| {
            // ZooKeeper does not fall back to IPv6, so an open port there would hide a blocked path.
            let addresses = preferred_family(self.0.surveyor.resolver.resolve(&target.host).await);
            let probes = addresses.into_iter().map(|ip| probe_port(SocketAddr::new(ip, target.port)));
            let mut states = join_all(probes.take(ADDRESSES_MAX)).await;
            states.retain(|state| *state != PortState::Unknown);
            if states.iter().any(|state| !state.is_blocked(target.is_listening)) {
                return PortVerdict::Open;
            }
            // The server may have moved.
            self.0.surveyor.resolver.expire(&target.host);
            states.first().map_or(PortVerdict::Unknown, |state| PortVerdict::Blocked(state.to_string()))
        };
        join_all(ports.iter().take(2 * SERVERS_MAX).map(probe)).await
    }

    /// Has the paths in `plan` probed and records the results. Notes the servers without results in `status`.
    pub(super) async fn check_paths(
        &self,
        status: &mut EnsembleStatus,
        plan: &Plan,
        view: &View,
        peers: &Peers,
    ) {
        let paths_from = |server: &EnsembleServer| {
            Vec::from_iter(plan.iter().filter(|(path, _)| path.from == server.address).cloned())
        };
        let requests = status.servers.iter().map(|server| async move {
            let (paths, probes): (Vec<_>, Vec<_>) = paths_from(server).into_iter().unzip();
            (paths, self.request_probes(server, probes, view, peers).await)
        });
        let responses = join_all(requests).await;
        let results = responses.iter().flat_map(|(paths, response)| {
            let verdicts = response.iter().flatten().cloned().chain(std::iter::repeat(PortVerdict::Unknown));
            paths.iter().cloned().zip(verdicts)
        });
        let history = &mut self.0.term.lock().paths;
        history.record(results.collect(), Instant::now());
        for (server, (paths, response)) in status.servers.iter_mut().zip(responses) {
            if !paths.iter().all(|path| history.knows(path)) {
                let reason = response.err().unwrap_or("the node there cannot send the probes");
                server.unchecked = Some(reason.to_owned());
            }
        }
        status.blocked_paths = history.failing();
    }

    /// Asks a node on the machine of `server` to send the probes. The error is the reason why none does.
    async fn request_probes(
        &self,
        server: &EnsembleServer,
        probes: Vec<PortProbe>,
        view: &View,
        peers: &Peers,
    ) -> Result<Vec<PortVerdict>, &'static str> {
        if probes.is_empty() || server.nodes.contains(&view.node) {
            return Ok(self.probe_ports(&probes).await);
        }
        let member = prober(&view.members, &server.nodes).ok_or("no node is running there")?;
        if !Feature::QuorumPortProbes.is_available_at(member.level) {
            return Err("the node there runs an older release");
        }
        let request = async {
            let client = peers.leader(&member.address).await.ok()?;
            client.probe_ports(tarpc::context::current(), probes).await.ok()
        };
        let response = timeout(REQUEST_WITHIN, request).await.ok().flatten();
        response.ok_or("the node there does not respond")
    }
}

/// Returns the member with the newest release among `nodes`.
fn prober<'a>(members: &'a [Member], nodes: &[NodeId]) -> Option<&'a Member> {
    // After a rollback, the node's former session still lists the newer release at the same address.
    let current = |node: &NodeId| members.iter().filter(|it| it.node == *node).max_by_key(|it| it.sequence);
    nodes.iter().filter_map(current).max_by_key(|member| (member.level, member.sequence))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_former_session_of_a_node_is_not_asked_to_probe() {
        let member = |sequence, node: &str, level| Member {
            sequence,
            path: String::new(),
            node: node.parse().unwrap(),
            incarnation: proto::Incarnation::from_u128(sequence.into()),
            address: String::new(),
            labels: BTreeMap::new(),
            version: String::new(),
            level,
            credentials: None,
            tls: None,
        };
        let members = [member(1, "a", 7), member(2, "b", 7), member(3, "a", 6)];
        let nodes = ["a", "b"].map(|node| node.parse().unwrap());
        let chosen = |nodes| prober(&members, nodes).map(|member| member.sequence);
        assert_eq!([chosen(&nodes[..1]), chosen(&nodes), chosen(&[])], [Some(3), Some(2), None]);
    }

    #[test]
    fn only_a_lasting_failure_is_reported_as_blocked() {
        // Surveys 3 s apart find the path open, blocked (`x`) or unknown, or a server down (`-`). The status
        // then shows nothing (`.`), an unconfirmed failure (`?`) or a confirmed one (`!`).
        let rows = [
            ("xxxo", "??!."),
            ("oxxxxoxo", "........"),
            ("oxxxxxo", ".....!."),
            ("oxxx-xo", ".....?."),
            ("xuuux", "????!"),
            ("xxxuuuuuuuuuu", "??!!!!!!!!!!."),
        ];
        let path = Path { from: "a".into(), to: "b".into(), port: 3888, is_election_port: true };
        for (surveys, expected) in rows {
            let mut history = PathHistory::default();
            let mut now = Instant::now();
            let mut shown = String::new();
            for survey in surveys.chars() {
                let verdict = match survey {
                    'o' => Some(PortVerdict::Open),
                    'x' => Some(PortVerdict::Blocked(String::new())),
                    'u' => Some(PortVerdict::Unknown),
                    _ => None,
                };
                history.record(verdict.map(|it| (path.clone(), it)).into_iter().collect(), now);
                assert!(survey != 'x' || history.failing().len() == 1, "the quorum guard sees every failure");
                let reported = history.reportable().pop();
                shown.push(reported.map_or('.', |it| if it.is_confirmed { '!' } else { '?' }));
                now += Duration::from_secs(3);
            }
            assert_eq!(shown, expected, "{surveys}");
        }
    }
}
