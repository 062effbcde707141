//! Monitors the ZooKeeper ensemble, and keeps maintenance and reboots from breaking its quorum.
//!
//! **Invariant:** only the leader queries the servers periodically, and a status uses its latest result. The
//! load on ZooKeeper thus depends on neither nodes nor clients, and a silent server delays no status.
//!
//! | Module | Contents |
//! |---|---|
//! | `probe` | One query to one server |
//! | `survey` | The queries to all servers, and their evaluation |
//! | `paths` | The probes of the connections between the servers |
//! | `addresses` | The nodes on each server's machine |
//! | `quorum_guard` | The approval of maintenance and reboots |

mod addresses;
mod paths;
mod probe;
mod quorum_guard;
mod survey;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use client::net::{Peers, SharedNetwork};
use coord::{Hosts, Server};
use ensemble::Word;
use futures::future::join_all;
use lifecycle::Mutex;
use proto::NodeId;
use proto::api::Via;
use proto::ensemble::{BlockedPath, EnsembleServer, EnsembleStatus, ServerHealth};
use proto::level::Feature;
use proto::status::{CoordinationKind, ServerStatus};
use quorum::{Member, View};
use rand::seq::SliceRandom as _;
use tls::Tls;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::addresses::{Machines, Reported};
use self::paths::PathHistory;
use self::probe::{Probe, Timeouts};
pub(crate) use self::quorum_guard::{Decision, QuorumGuard};
use self::survey::{SERVERS_MAX, Surveyor};
use crate::config::Config;
use crate::node_state::StateWatch;

/// The time between two surveys while no server is down.
const INTERVAL: Duration = Duration::from_secs(5);

/// The time between two surveys while a server is down or a path has begun to fail, and before the first one
/// of a term.
const SHORT_INTERVAL: Duration = Duration::from_secs(1);

/// The interval at which a node determines the servers on its own machine.
const LOCAL_INTERVAL: Duration = Duration::from_secs(60);

/// The timeout for requesting the servers on a member's machine.
const MEMBER_WITHIN: Duration = Duration::from_millis(700);

/// Upper bound on these requests in one survey.
const MEMBERS_MAX: usize = 64;

/// The state of one term of leadership.
#[derive(Debug, Default)]
struct Term {
    latest: Option<EnsembleStatus>,
    /// The result that the status shows. It omits a new failure until a second survey has confirmed it.
    confirmed: Option<EnsembleStatus>,
    paths: PathHistory,
    reported: Reported,
    /// The nodes whose servers are expected to be down, each with the time at which it was last out of service.
    excused: BTreeMap<NodeId, Instant>,
}

impl Term {
    fn record(&mut self, status: EnsembleStatus) {
        let is_new_failure = has_failure(&status) && self.latest.as_ref().is_some_and(|it| !has_failure(it));
        if !is_new_failure {
            self.confirmed = Some(with_paths(status.clone(), self.paths.reportable()));
        }
        self.latest = Some(status);
    }
}

/// Sets the blocked paths of a survey, and reduces its redundancy accordingly.
fn with_paths(mut status: EnsembleStatus, paths: Vec<BlockedPath>) -> EnsembleStatus {
    status.blocked_paths = paths;
    status.tolerated_failures = status.tolerated_failures.and(diagnosis::tolerated_failures(&status));
    status
}

/// Returns true if the next survey is due soon, to confirm a failure or to detect a server's return.
fn is_unsettled(status: &EnsembleStatus) -> bool {
    has_failure(status) || status.blocked_paths.iter().any(|path| !path.is_confirmed)
}

fn is_down(server: &EnsembleServer) -> bool {
    server.health == ServerHealth::Down
}

fn has_failure(status: &EnsembleStatus) -> bool {
    status.servers.iter().any(is_down)
}

fn parse(hosts: &str) -> Vec<Server> {
    hosts.parse::<Hosts>().into_iter().flat_map(|hosts| hosts.servers).take(SERVERS_MAX).collect()
}

/// The state of the ZooKeeper servers. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Monitor(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    surveyor: Surveyor,
    term: Mutex<Term>,
    local_servers: Mutex<Option<Vec<String>>>,
    /// The right to take a machine with a server out of service.
    turn: Semaphore,
}

impl Monitor {
    pub(crate) fn new(config: &Config, network: SharedNetwork, tls: Tls) -> Self {
        let settings = &config.coordination;
        let configured = if settings.embedded { Vec::new() } else { parse(&settings.servers()) };
        Self(Arc::new(Inner {
            surveyor: Surveyor::new(Probe { network, tls: settings.tls.then_some(tls) }, configured),
            term: Mutex::default(),
            local_servers: Mutex::default(),
            turn: Semaphore::new(1),
        }))
    }

    /// Returns the state of the ensemble without querying it. Returns `None` unless this node leads.
    pub(crate) fn status(&self) -> Option<EnsembleStatus> {
        let term = self.0.term.lock();
        let mut status = term.confirmed.clone()?;
        for server in &mut status.servers {
            server.in_maintenance = server.nodes.iter().any(|node| term.excused.contains_key(node));
        }
        Some(status)
    }

    /// Returns the IP addresses of the configured servers on this machine, once they are known.
    pub(crate) fn local_servers(&self) -> Option<Vec<String>> {
        self.0.local_servers.lock().clone()
    }

    /// Queries the servers in `hosts` with short timeouts, to explain a lost connection.
    pub(crate) async fn states(&self, hosts: &str) -> Vec<ServerStatus> {
        let query = |server: Server| async move {
            self.0.surveyor.probe.query(&server, &[], &server.host, Word::Srvr, Timeouts::SHORT).await.status
        };
        join_all(parse(hosts).into_iter().map(query)).await
    }

    /// Monitors the servers and approves reboots whenever this node is the leader, until `stop` is canceled.
    pub(crate) async fn run(self, state: StateWatch, peers: Peers, stop: CancellationToken) {
        if self.0.surveyor.configured.is_empty() {
            return;
        }
        tokio::select! {
            () = stop.cancelled() => {}
            never = self.find_local_servers() => match never {},
            never = self.follow_terms(&state, &peers) => match never {},
        }
    }

    async fn find_local_servers(&self) -> Infallible {
        let Surveyor { configured, resolver, .. } = &self.0.surveyor;
        loop {
            let all = join_all(configured.iter().map(|server| resolver.resolve(&server.host))).await;
            let local = all
                .into_iter()
                .flatten()
                .filter(|it| !it.is_loopback() && coord::is_local((*it, coord::DEFAULT_PORT).into()));
            *self.0.local_servers.lock() = Some(local.map(|address| address.to_string()).collect());
            sleep(LOCAL_INTERVAL).await;
        }
    }

    async fn follow_terms(&self, state: &StateWatch, peers: &Peers) -> Infallible {
        let term = || state.0.borrow().dispatcher.clone();
        let mut changes = state.clone();
        loop {
            *self.0.term.lock() = Term::default();
            let Some((epoch, dispatcher)) = term() else {
                changes.changed().await;
                continue;
            };
            let term_ended = async {
                while term().is_some_and(|(current, _)| current == epoch) {
                    changes.changed().await;
                }
            };
            let guard = QuorumGuard { monitor: self, state, peers, dispatcher: &dispatcher };
            tokio::select! {
                () = term_ended => {}
                never = self.survey_periodically(state, peers) => match never {},
                never = guard.supervise_reboots() => match never {},
            }
        }
    }

    async fn survey_periodically(&self, state: &StateWatch, peers: &Peers) -> Infallible {
        if state.0.borrow().service.is_none() {
            // The service may turn out to be a keeper.
            sleep(SHORT_INTERVAL).await;
        }
        let members = || state.view().map(|view| view.members.len());
        let mut changes = state.clone();
        loop {
            let known = members();
            let is_urgent = self.survey(state, peers).await.as_ref().is_some_and(is_unsettled);
            sleep(SHORT_INTERVAL).await;
            // A new member may be able to check the paths from its machine.
            let joined = async {
                while !is_urgent && members() <= known {
                    changes.changed().await;
                }
            };
            drop(timeout(INTERVAL.saturating_sub(SHORT_INTERVAL), joined).await);
        }
    }

    /// Queries all servers, and records the result. Returns `None` for a keeper. The result lists every
    /// failing path, but only [`status`](Self::status) includes the paths in `tolerated_failures`.
    async fn survey(&self, state: &StateWatch, peers: &Peers) -> Option<EnsembleStatus> {
        let Inner { surveyor, term, .. } = &*self.0;
        let kind = state.0.borrow().service.as_ref().map(|service| service.kind);
        if surveyor.configured.is_empty() || kind == Some(CoordinationKind::Keeper) {
            *term.lock() = Term::default();
            return None;
        }
        let view = state.view()?;
        let reported = Box::pin(self.query_members(&view, peers)).await;
        let machines = Box::pin(Machines::of(&view, &surveyor.resolver, &reported)).await;
        let (mut status, plan) = Box::pin(surveyor.survey(&|addresses| machines.nodes_at(addresses))).await;
        Box::pin(self.check_paths(&mut status, &plan, &view, peers)).await;
        if state.dispatcher().is_some() {
            let mut term = term.lock();
            term.reported = reported;
            term.record(status.clone());
        }
        Some(status)
    }

    /// Requests the servers on their machines from new members, whose RPC addresses may be in another network.
    async fn query_members(&self, view: &View, peers: &Peers) -> Reported {
        let mut reported = self.0.term.lock().reported.clone();
        reported.retain(|node, _| {
            view.members.iter().any(|it| it.node == *node) || view.absent.iter().any(|it| it.node == *node)
        });
        let is_new = |member: &&Member| {
            Feature::QuorumGuard.is_available_at(member.level)
                && reported.get(&member.node).is_none_or(|(known, _)| *known != member.incarnation)
        };
        // The choice is random, so that unreachable members do not hide the others.
        let mut new: Vec<_> = view.members.iter().filter(is_new).collect();
        new.shuffle(&mut rand::rng());
        new.truncate(MEMBERS_MAX);
        let requests = new.iter().map(|member| {
            timeout(MEMBER_WITHIN, async move {
                if member.node == view.node {
                    return self.local_servers();
                }
                let client = peers.api(&member.address).await.ok()?;
                client
                    .status(tarpc::context::current(), Via::Peer)
                    .await
                    .ok()?
                    .ok()?
                    .coordination
                    .local_servers
            })
        });
        let responses = join_all(requests).await;
        for (member, response) in new.into_iter().zip(responses) {
            let Ok(Some(local)) = response else { continue };
            let addresses = local.iter().filter_map(|address| address.parse().ok()).collect();
            reported.insert(member.node.clone(), (member.incarnation, addresses));
        }
        reported
    }
}
