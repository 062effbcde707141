//! Collects the facts for `cluster status`, which the crate [`diagnosis`] explains.
//!
//! Every node can respond. It collects its own state ([`collect`]), queries the other members for theirs, gets task figures from
//! the leader, and queries the coordination service's servers if it has no connection.

mod collect;
mod health;
mod machine;
mod members;
mod requests;
mod unit;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use audit::Audit;
use client::net::Peers;
use clock::{Instant, SharedClock};
use coord::LinkState;
use diagnosis::input::{Link, StatusInput, TargetProblem, TermState};
use futures::StreamExt;
use futures::stream;
use proto::NodeId;
use proto::api::Via;
use proto::finding::Advice;
use proto::millis;
use proto::status::{ClusterStatus, CoordinationStatus, Health, ServerStatus, Stalls};
use tokio::sync::watch;

pub(crate) use self::machine::Machine;
pub(crate) use self::members::leader;
pub(crate) use self::requests::Requests;
use crate::config::Config;
use crate::encryption::Encryption;
use crate::guard::Gate;
use crate::node_state::{NodeState, StateWatch};
use crate::{progress, promising, zookeeper};

/// The number of members that are queried concurrently.
const MEMBER_CONCURRENCY: usize = 16;

/// The timeout for querying all members. In a large cluster with many unreachable nodes, the status shows the remaining members
/// from this node's view.
const MEMBERS_WITHIN: Duration = Duration::from_secs(2);

/// The timeout for counting tasks when another member requests this node's status. It is shorter than that member's timeout, so
/// that the response arrives even if the dispatcher is busy or hung.
const FIGURES_WITHIN: Duration = Duration::from_millis(400);

/// The largest cluster in which every node's periodic report queries all other members.
const SMALL_CLUSTER: usize = 7;

/// The other nodes that are queried for a status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    /// None, because a member has requested the status.
    Local,
    Leader,
    Members,
}

/// Settings of this node that `taskd cluster status` needs. They do not change while the node runs.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    node: NodeId,
    root: String,
    embedded: bool,
    /// The configured servers, if the node reaches them through the TLS tunnel.
    secure_hosts: Option<String>,
    eligible: bool,
    session_timeout: Duration,
    tick: Duration,
    serve_deadline: Duration,
    /// Systemd unit of the daemon.
    unit: Option<String>,
}

impl Identity {
    pub(crate) fn of(config: &Config) -> Self {
        Self {
            node: config.node.id.clone(),
            root: config.coordination.root.clone(),
            embedded: config.coordination.embedded,
            secure_hosts: config.coordination.tls.then(|| config.coordination.servers()),
            eligible: config.node.eligible,
            session_timeout: config.coordination.session_timeout,
            tick: config.coordination.tick,
            serve_deadline: config.election.serve_deadline,
            unit: unit::own(),
        }
    }

    /// Returns the addresses of the coordination service, never those of the tunnel.
    fn hosts<'a>(&'a self, published: &'a NodeState) -> &'a str {
        self.secure_hosts.as_ref().unwrap_or(&published.hosts)
    }
}

/// Produces the output of `taskd cluster status` on one node.
#[derive(Clone, Debug)]
pub(crate) struct Reporter {
    pub(crate) identity: Identity,
    /// `HOST:PORT` at which other nodes reach this one.
    pub(crate) address: String,
    pub(crate) clock: SharedClock,
    pub(crate) zookeeper: zookeeper::Monitor,
    pub(crate) peers: Peers,
    pub(crate) requests: Requests,
    pub(crate) node_state: StateWatch,
    pub(crate) gate: Gate,
    pub(crate) encryption: Encryption,
    /// The local tunnel addresses for the ZooKeeper servers, each paired with the server's real address.
    pub(crate) ways: Arc<[(String, String)]>,
    pub(crate) audit: Audit,
    pub(crate) archive: Option<archive::Handle>,
    pub(crate) failsafe: failsafe::Handle,
    pub(crate) marks: Arc<quorum::Marks>,
    pub(crate) machine: Machine,
    /// The failures that this node experiences as the leader.
    pub(crate) stalls: watch::Receiver<Stalls>,
    pub(crate) progress: progress::Monitor,
    /// Problems of notification targets. Empty unless this node leads.
    pub(crate) target_problems: watch::Receiver<Vec<TargetProblem>>,
}

impl Reporter {
    /// Returns the cluster's status as this node sees it. Also queries the other members, unless the request came from a member.
    pub(crate) async fn report(&self, via: Via) -> ClusterStatus {
        self.compile(if via == Via::Peer { Scope::Local } else { Scope::Members }).await
    }

    /// Returns the status for a report that every node makes periodically. In a large cluster, only the leader queries all
    /// members.
    pub(crate) async fn periodic_report(&self) -> ClusterStatus {
        let is_large = self.node_state.view().is_some_and(|view| view.members.len() > SMALL_CLUSTER);
        let is_follower = self.node_state.dispatcher().is_none();
        self.compile(if is_large && is_follower { Scope::Leader } else { Scope::Members }).await
    }

    async fn compile(&self, scope: Scope) -> ClusterStatus {
        let published = self.node_state.snapshot();
        let now = self.clock.now();
        let mut input = self.input(&published, now);
        input.wall_ms = self.clock.wall().0;
        input.archives.insert(input.node.clone(), self.archive.as_ref().map(archive::Handle::status));
        input.notification_problems = self.target_problems.borrow().clone();
        let mut status = frame(&self.identity, &published, now);
        if scope == Scope::Local && status.cluster.is_none() {
            // A joining machine must distinguish a new cluster from one that has lost its quorum.
            status.cluster = self.marks.last_cluster().await;
        }
        status.coordination.local_servers = self.zookeeper.local_servers();
        input.service.ensemble = self.zookeeper.status().map(Box::new);
        let access = self.gate.status();
        if let Some(me) = input.members.iter_mut().find(|member| member.address == self.address) {
            me.access = Some(access.rules.clone());
            let encryption = self.encryption.status(input.wall_ms);
            // Drop the unencrypted connections, so that their next use tests whether the peers support TLS by now.
            self.encryption.due_for_tls_retry().iter().for_each(|address| self.peers.forget(address));
            me.encryption = Some(encryption);
            me.audit_trouble = self.audit.problem();
            me.machine = self.machine.status().await;
        }
        status.access = Some(access);
        let within = if scope == Scope::Local { FIGURES_WITHIN } else { MEMBERS_WITHIN };
        if let Some(sample) = self.progress.sample(&published, within).await {
            input.log = Some(sample.log);
            status.tasks = sample.tasks.into_iter().collect();
            for seen in sample.runners {
                members::merge_runner(&mut input, seen);
            }
            input.fences = sample.fences;
            members::merge_operator_settings(&mut input, sample.operations);
        }
        let leader_stalls = self.stalls.borrow().clone();
        input.stalls = self.progress.stalls(&published, leader_stalls);
        if let Some(failure) = &mut input.stalls.coordination {
            failure.error = self.name_servers(&failure.error);
        }
        // A member that requests the status has its own findings about virtual IPs.
        if scope != Scope::Local {
            input.vips = collect::vips(&published);
            if let Some(quorum) = published.quorum.as_ref().filter(|_| scope == Scope::Members) {
                quorum.refresh();
            }
            let ((), servers) = tokio::join!(
                self.query_members(scope, &mut input, &mut status),
                self.query_servers(&published)
            );
            input.service.servers = servers;
        }
        let mut status = diagnosis::complete(status, input);
        if scope == Scope::Local
            && status.leader.as_ref().is_none_or(|leader| leader.node != status.answered_by)
        {
            // Only the leader's list is used. If every member sent its list, the cost of a status would be quadratic in the
            // cluster's size.
            status.members.retain(|member| member.address == self.address);
        }
        status
    }

    /// Replaces the local tunnel addresses in `text` with the real addresses of the ZooKeeper servers.
    fn name_servers(&self, text: &str) -> String {
        self.ways.iter().fold(text.to_owned(), |text, (near, server)| text.replace(near, server))
    }

    /// Queries the leader's state, then that of all other members. The leader comes first because its member list is the most
    /// recent.
    async fn query_members(&self, scope: Scope, input: &mut StatusInput, status: &mut ClusterStatus) {
        // Compared by address, because another member may have the same id by mistake.
        let leader = input.leader.as_ref().filter(|leader| leader.address != self.address);
        let leader = leader.map(|leader| leader.address.clone());
        if let Some(address) = &leader {
            let response = requests::send(&self.peers, address).await;
            if let Ok(theirs) = &response {
                diagnosis::adopt_members(input, &self.address, theirs);
            }
            diagnosis::merge_response(input, status, address, response);
        }
        if scope == Scope::Leader {
            return;
        }
        let mut others: Vec<_> = input
            .members
            .iter()
            .filter(|member| member.address != self.address && Some(&member.address) != leader.as_ref())
            .map(|member| member.address.clone())
            .collect();
        others.sort_unstable();
        others.dedup();
        let responses: Vec<_> = stream::iter(others)
            .map(|address| async move {
                let response = self.requests.join(&self.peers, &address).await;
                (address, response)
            })
            .buffer_unordered(MEMBER_CONCURRENCY)
            .take_until(tokio::time::sleep(MEMBERS_WITHIN))
            .collect()
            .await;
        for (address, response) in responses {
            diagnosis::merge_response(input, status, &address, response);
        }
        input.members_queried = true;
    }

    /// Queries the state of the coordination service's servers. Returns an empty list without a query while this node's
    /// connection works.
    async fn query_servers(&self, published: &NodeState) -> Vec<ServerStatus> {
        let fine = published.view.as_ref().is_some_and(|view| {
            matches!(view.link, LinkState::Connected { .. })
                && view.sessionless.is_none()
                && !matches!(view.pause, Some(quorum::Pause::Suspended { .. }))
        });
        if fine || published.hosts.is_empty() {
            return Vec::new();
        }
        self.zookeeper.states(self.identity.hosts(published)).await
    }

    /// Explains why the cluster has no leader, based only on local state.
    pub(crate) fn why_no_leader(&self) -> String {
        diagnosis::why_no_leader(&self.input(&self.node_state.snapshot(), self.clock.now()))
    }

    /// Explains why the cluster has no leader if this node is not connected to the coordination service.
    pub(crate) fn why_disconnected(&self) -> Option<String> {
        let input = self.input(&self.node_state.snapshot(), self.clock.now());
        (!matches!(input.link, Link::Connected)).then(|| diagnosis::why_no_leader(&input))
    }

    /// Returns the diagnosis input from this node's local state.
    fn input(&self, published: &NodeState, now: Instant) -> StatusInput {
        let mut input =
            collect::input(&self.identity, published, promising::status(&self.failsafe, published), now);
        // The errors of the ZooKeeper client name the addresses to which it connects.
        let own = &mut input.own;
        let failure = own.ending.as_mut().and_then(|ending| ending.failure.as_mut());
        let terms = input.line.iter_mut().filter_map(|place| Some(&mut place.failed.as_mut()?.1));
        for error in own.last_error.iter_mut().chain(failure).chain(terms) {
            *error = self.name_servers(error);
        }
        if let Some(TermState::Resigning { why, .. }) = own.term.as_mut().map(|term| &mut term.state) {
            *why = self.name_servers(why);
        }
        for advice in [&mut own.barrier, &mut input.obstacle, &mut input.exposed].into_iter().flatten() {
            if self.name_servers(advice) != **advice {
                let (problem, hint) = advice.parts();
                *advice = Advice::new(&self.name_servers(problem), self.name_servers(hint));
            }
        }
        input
    }
}

/// Returns the part of the status that needs no diagnosis.
fn frame(identity: &Identity, published: &NodeState, now: Instant) -> ClusterStatus {
    let view = published.view.as_deref();
    ClusterStatus {
        health: Health::NoLeader,
        summary: String::new(),
        remedy: None,
        command: None,
        findings: Vec::new(),
        notes: Vec::new(),
        answered_by: identity.node.clone(),
        condition: None,
        cluster: view.and_then(|view| view.cluster),
        level: view.filter(|view| view.cluster.is_some()).map(|view| view.level),
        leader: view.and_then(leader),
        members: Vec::new(),
        coordination: coordination_now(identity, published, now),
        log: None,
        tasks: BTreeMap::new(),
        fences: Vec::new(),
        paused: None,
        paused_kinds: BTreeMap::new(),
        notification_problems: Vec::new(),
        drained: BTreeMap::new(),
        schedules_ahead: None,
        stalled_work: None,
        absent: Vec::new(),
        access: None,
        stalls: None,
        archive: None,
        failsafe: None,
        maintenance: Vec::new(),
    }
}

fn coordination_now(identity: &Identity, published: &NodeState, now: Instant) -> CoordinationStatus {
    let view = published.view.as_deref();
    let (state, since) = match view.map(|view| &view.link) {
        Some(LinkState::Connected { since, .. }) => ("connected", Some(*since)),
        Some(LinkState::Disconnected { since }) => ("disconnected", Some(*since)),
        Some(LinkState::Ended(_)) => ("expired", view.and_then(|view| view.sessionless).map(|gap| gap.since)),
        None => ("disconnected", published.busy.first().map(|busy| busy.since)),
    };
    CoordinationStatus {
        hosts: format!("{}{}", identity.hosts(published), identity.root),
        state: state.to_owned(),
        for_ms: since.map_or(0, |since| millis(now.since(since))),
        session: view.and_then(|view| view.session).map(|session| session.to_string()),
        session_timeout_ms: millis(view.map_or(identity.session_timeout, |view| view.session_timeout)),
        servers: Vec::new(),
        service: published.service.clone(),
        ensemble: None,
        local_servers: None,
        has_clock_majority: false,
        clock_off_ms: None,
    }
}
