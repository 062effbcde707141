//! Queries all servers of an ensemble: the configured ones, and the other members that they report.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use coord::Server;
use ensemble::{Conf, Mode, Peer, Srvr, Word};
use futures::future::join_all;
use lifecycle::Mutex;
use proto::NodeId;
use proto::ensemble::{EnsembleServer, EnsembleStatus, PortProbe, ServerHealth};
use proto::status::ServerState;
use tokio::time::Instant;

use super::addresses::{Resolver, preferred_family};
use super::paths::{Path, Plan};
use super::probe::{Probe, Response, Timeouts};

/// Upper bound on the configured servers that are queried, and on the other members.
pub(super) const SERVERS_MAX: usize = 16;

/// The interval at which the member list of a running server is read again.
const CONF_INTERVAL: Duration = Duration::from_secs(60);

/// The setting that identifies a server of `taskd cluster init`. Such servers must have identical member lists,
/// whereas others may use different names for one machine.
const MANAGED: &str = "dataDir=/var/lib/taskd-zookeeper/";

/// The latest facts from a server, which are still needed while it is down.
#[derive(Clone, Debug, Default)]
struct Known {
    mode: Option<Mode>,
    conf: Option<Conf>,
    conf_read: Option<Instant>,
    is_managed: bool,
    expires_ms: Option<u64>,
}

/// The result of a survey for one server.
#[derive(Debug)]
struct Row {
    at: Server,
    addresses: Vec<IpAddr>,
    known: Known,
    status: EnsembleServer,
}

impl Row {
    fn id(&self) -> Option<u8> {
        let conf = self.known.conf.as_ref().filter(|conf| !conf.peers.is_empty());
        conf.map(|conf| conf.id).filter(|_| self.status.duplicate_id.is_none())
    }

    /// Returns the member `id` as this server's own list describes it.
    fn peer(&self, id: u8) -> Option<&Peer> {
        self.known.conf.as_ref()?.peers.iter().find(|(other, _)| *other == id).map(|(_, peer)| peer)
    }

    fn is_at(&self, peer: &Peer, addresses: &[IpAddr]) -> bool {
        self.at.host == peer.host || self.addresses.iter().any(|it| addresses.contains(it))
    }

    fn is_up(&self) -> bool {
        self.status.health == ServerHealth::Up
    }

    fn overrule(&mut self, health: ServerHealth, problem: &str) {
        self.status.health = health;
        self.status.mode = None;
        self.status.problem = Some(problem.to_owned());
    }
}

#[derive(Debug)]
pub(super) struct Surveyor {
    pub(super) probe: Probe,
    pub(super) resolver: Resolver,
    pub(super) configured: Vec<Server>,
    known: Mutex<BTreeMap<Server, Known>>,
}

impl Surveyor {
    pub(super) fn new(probe: Probe, configured: Vec<Server>) -> Self {
        Self { probe, resolver: Resolver::default(), configured, known: Mutex::default() }
    }

    /// Queries the servers concurrently, and returns their state and the paths to probe. `nodes_at` returns
    /// the nodes on the machine with the given addresses.
    pub(super) async fn survey(
        &self,
        nodes_at: &(dyn Fn(&[IpAddr]) -> Vec<NodeId> + Sync),
    ) -> (EnsembleStatus, Plan) {
        let endpoints = self.endpoints().await;
        let mut rows = join_all(endpoints.into_iter().map(|(at, name)| self.query(at, name))).await;
        let informed = rows.iter().filter(|row| row.id().is_some());
        let source = informed.max_by_key(|row| (row.is_up(), row.known.mode == Some(Mode::Leader)));
        let peers = source.and_then(|row| row.known.conf.clone()).map(|conf| conf.peers).unwrap_or_default();
        if !peers.is_empty() {
            let unlisted = self.match_peers(&mut rows, &peers).await;
            let queries = unlisted.into_iter().take(SERVERS_MAX).map(|peer| self.query_unlisted(peer, &rows));
            let others = join_all(queries).await;
            rows.extend(others);
        }
        mark_outdated(&mut rows);
        let mut known = BTreeMap::new();
        known.extend(rows.iter().map(|row| (row.at.clone(), row.known.clone())));
        *self.known.lock() = known;

        let is_replicated = rows.iter().any(|row| row.known.mode.is_some_and(|it| it != Mode::Standalone));
        let voters: Vec<_> = rows.iter().filter(|row| row.status.votes).filter_map(Row::id).collect();
        // A server can be listed under several addresses.
        rows.retain(|row| row.status.votes || row.id().is_none_or(|id| !voters.contains(&id)));
        let plan = plan_probes(&mut rows);
        let mut status = EnsembleStatus::default();
        for mut row in rows {
            if is_replicated && row.is_up() && row.known.mode == Some(Mode::Standalone) {
                row.overrule(ServerHealth::Down, "is a standalone server outside the ensemble");
            }
            row.status.nodes = nodes_at(&row.addresses);
            status.servers.push(row.status);
        }
        let is_partial = peers.is_empty() && is_replicated && status.servers.len() < 3;
        status.tolerated_failures = diagnosis::tolerated_failures(&status).filter(|_| !is_partial);
        (status, plan)
    }

    /// Returns the configured servers, each with the name in its certificate. A name with several addresses of
    /// one family represents several servers.
    async fn endpoints(&self) -> Vec<(Server, &str)> {
        let resolved = join_all(self.configured.iter().map(|it| self.resolver.resolve(&it.host))).await;
        let mut endpoints: Vec<(Server, &str)> = Vec::new();
        for (server, addresses) in self.configured.iter().zip(resolved) {
            let addresses = preferred_family(addresses);
            let hosts = match addresses.len() {
                0 | 1 => vec![server.host.clone()],
                _ => addresses.iter().map(ToString::to_string).collect(),
            };
            for at in hosts.into_iter().map(|host| Server { host, port: server.port }) {
                if endpoints.len() < SERVERS_MAX && endpoints.iter().all(|(other, _)| *other != at) {
                    endpoints.push((at, &server.host));
                }
            }
        }
        endpoints
    }

    async fn query(&self, at: Server, name: &str) -> Row {
        let mut known = self.known.lock().get(&at).cloned().unwrap_or_default();
        let addresses = self.resolver.cached(&at.host);
        let response = self.probe.query(&at, &addresses, name, Word::Srvr, Timeouts::LONG).await;
        known.expires_ms = response.expires_ms.or(known.expires_ms);
        let mut status = EnsembleServer::default();
        match classify(&response) {
            Ok(mode) => {
                if known.mode != Some(mode) || known.conf_read.is_none_or(|at| at.elapsed() >= CONF_INTERVAL)
                {
                    let conf = self.probe.query(&at, &addresses, name, Word::Conf, Timeouts::LONG).await;
                    known.is_managed |= conf.text.contains(MANAGED);
                    known.conf = Conf::parse(&conf.text).or(known.conf);
                    known.conf_read = (conf.status.state == ServerState::Serves).then(Instant::now);
                }
                known.mode = Some(mode);
                status.health = ServerHealth::Up;
                status.mode = Some(mode.to_string());
            }
            Err((health, problem)) => {
                self.resolver.expire(name);
                known.conf_read = None;
                status.health = if addresses.is_empty() { ServerHealth::Unknown } else { health };
                status.problem = Some(problem);
            }
        }
        status.address = response.status.address;
        status.votes = known.mode != Some(Mode::Observer);
        status.certificate_expires_ms = known.expires_ms;
        Row { addresses, at, known, status }
    }

    /// Assigns each member to at most one row, which then has its vote. Returns the remaining members.
    async fn match_peers<'a>(&self, rows: &mut [Row], peers: &'a [(u8, Peer)]) -> Vec<&'a (u8, Peer)> {
        let resolved = join_all(peers.iter().map(|(_, peer)| self.resolver.resolve(&peer.host))).await;
        let mut remaining: Vec<_> = peers.iter().zip(resolved).collect();
        mark_duplicates(rows, &remaining);
        let mut unmatched: Vec<_> = rows.iter_mut().collect();
        for evidence in [Evidence::Response, Evidence::EarlierResponse, Evidence::Address, Evidence::None] {
            remaining.retain(|(member, addresses)| {
                let Some(index) = unmatched.iter().position(|row| evidence.links(row, member, addresses))
                else {
                    return true;
                };
                let row = unmatched.remove(index);
                row.status.votes = member.1.votes;
                if evidence != Evidence::None {
                    row.addresses.extend(addresses);
                }
                false
            });
        }
        unmatched.into_iter().for_each(|row| row.status.votes = false);
        remaining.into_iter().map(|(member, _)| member).collect()
    }

    /// Queries a member that is not configured. Its port is a guess and a firewall may block it, so it can be
    /// down only if it has responded before.
    async fn query_unlisted(&self, (id, peer): &(u8, Peer), listed: &[Row]) -> Row {
        let usual_port = listed.first().map_or(coord::DEFAULT_PORT, |row| row.at.port);
        let port = peer.client_port.filter(|_| self.probe.tls.is_none()).unwrap_or(usual_port);
        let mut row = self.query(Server { host: peer.host.clone(), port }, &peer.host).await;
        if row.id().is_some_and(|other| other != *id) {
            // The members share a machine, and the port belongs to another one.
            row.at.port = peer.quorum_port;
            row.known = Known::default();
            row.status = EnsembleServer::default();
            row.status.address = row.at.to_string();
        }
        if row.known.mode.is_none() {
            row.overrule(ServerHealth::Unknown, "is not in coordination.hosts and cannot be queried");
        }
        row.status.votes = peer.votes;
        row
    }
}

/// The evidence that a configured server is a certain member, from the strongest to the weakest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Evidence {
    Response,
    EarlierResponse,
    Address,
    /// Members can use another network than clients, so an unidentified server is one of the remaining members.
    None,
}

impl Evidence {
    fn links(self, row: &Row, (id, peer): &(u8, Peer), addresses: &[IpAddr]) -> bool {
        match self {
            Self::Response => row.id() == Some(*id) && row.is_up(),
            Self::EarlierResponse => row.id() == Some(*id),
            Self::Address => row.id().is_none() && row.is_at(peer, addresses),
            Self::None => row.id().is_none(),
        }
    }
}

/// Reports the servers that run with the ID of another running server, on the machine of a member for which
/// no server responds. Any other servers with one ID are taken for one server with several addresses.
fn mark_duplicates(rows: &mut [Row], members: &[(&(u8, Peer), Vec<IpAddr>)]) {
    let running = |id: u8| rows.iter().filter(move |row| row.is_up() && row.id() == Some(id));
    let duplicate_id = |row: &Row| {
        let id = row.id().filter(|id| row.is_up() && running(*id).count() > 1)?;
        let local = members.iter().filter(|((_, peer), addresses)| row.is_at(peer, addresses));
        let local: Vec<_> = local.map(|((member, _), _)| *member).collect();
        (!local.contains(&id) && local.iter().any(|member| running(*member).next().is_none())).then_some(id)
    };
    let ids: Vec<_> = rows.iter().map(duplicate_id).collect();
    for (row, id) in rows.iter_mut().zip(ids) {
        let Some(id) = id else { continue };
        row.overrule(ServerHealth::Down, &format!("has the ID of another server ({id})"));
        row.status.duplicate_id = Some(id);
        row.known.conf_read = None;
    }
}

/// Returns the paths between the voting servers that are up, with the addresses that each server itself uses.
fn plan_probes(rows: &mut [Row]) -> Plan {
    let is_replicated = |row: &Row| matches!(row.known.mode, Some(Mode::Leader | Mode::Follower));
    let mut voters: Vec<_> =
        rows.iter_mut().filter(|row| row.is_up() && row.status.votes && is_replicated(row)).collect();
    for row in voters.iter_mut().filter(|row| row.id().is_none()) {
        row.status.unchecked =
            Some("the member list is unknown; allow conf in 4lw.commands.whitelist".to_owned());
    }
    let mut plan = Plan::new();
    // An outdated member list is reported as such.
    for from in voters.iter().filter(|row| row.status.problem.is_none()) {
        for to in voters.iter().filter(|to| to.id() != from.id()) {
            let Some(peer) = to.id().and_then(|id| from.peer(id)) else { continue };
            for (port, is_election_port) in [(peer.quorum_port, false), (peer.election_port, true)] {
                let is_listening = is_election_port || to.known.mode == Some(Mode::Leader);
                let path = Path {
                    from: from.status.address.clone(),
                    to: to.status.address.clone(),
                    port,
                    is_election_port,
                };
                plan.push((path, PortProbe { host: peer.host.clone(), port, is_listening }));
            }
        }
    }
    plan
}

/// Reports the servers that list another running member at a wrong address, and so cannot follow that member.
fn mark_outdated(rows: &mut [Row]) {
    let is_comparable = |row: &Row| row.is_up() && row.known.is_managed;
    let host_of = |row: &Row, id: u8| Some(row.peer(id)?.host.clone());
    let running = rows.iter().filter(|row| is_comparable(row));
    let actual: Vec<_> = running.filter_map(|row| Some((row.id()?, host_of(row, row.id()?)?))).collect();
    for row in rows.iter_mut().filter(|row| is_comparable(row)) {
        for (id, host) in &actual {
            if let Some(listed) = host_of(row, *id).filter(|listed| listed != host) {
                row.status.problem = Some(format!("lists {listed} as a server instead of {host}"));
                row.known.conf_read = None;
            }
        }
    }
}

/// Returns the mode of a server that is up, or else its health and the cause.
fn classify(response: &Response) -> Result<Mode, (ServerHealth, String)> {
    let unknown = |problem: &str| Err((ServerHealth::Unknown, problem.to_owned()));
    match (response.status.state, Srvr::parse(&response.text)) {
        (ServerState::Serves, Srvr::Serves { mode, .. }) => Ok(mode),
        (ServerState::Serves, Srvr::Forbidden) => unknown("does not have srvr in 4lw.commands.whitelist"),
        (ServerState::Serves, _) => unknown("sends an unexpected response"),
        // The server may reject only this node, because of its certificate or a connection limit.
        (ServerState::Closes, _) => unknown(&diagnosis::server_state(&response.status)),
        (state, _) => Err((ServerHealth::Down, state.to_string())),
    }
}
