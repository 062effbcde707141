//! Calls to the leader and to its successor, over tarpc: the runner's link, and the server of these calls.

use std::sync::Arc;
use std::time::{Duration, Instant};

use clock::SharedClock;
use futures::future::BoxFuture;
use proto::ensemble::{PortProbe, PortVerdict};
use proto::failsafe::{PromiseRequest, PromiseResponse};
use proto::hello::Service;
use proto::leader::{
    ClockReading, Heartbeat, HeartbeatReply, LeaderRpc, LeaderRpcClient, NotLeading, OutcomeReport, Padding,
};
use proto::placement::NODE_LABEL;
use proto::vip::ServiceName;
use proto::{AttemptId, NodeId};
use quorum::{Marks, View};
use runner::LinkError;
use tarpc::client::RpcError;
use tarpc::context::Context;
use vip::connections::{Connection, Table};
use vip::impact::Trial;

use crate::clocks::MajorityClock;
use crate::node_state::StateWatch;
use crate::reach::MemberProbe;
use crate::standby::{self, StandbyHandle};
use crate::{vips, zookeeper};
use client::net::{Peers, evict_if_silent};

/// Timeout of a runner's report of finished attempts. Long enough for the leader to write to disk.
const REPORT_WITHIN: Duration = Duration::from_secs(3);

/// The maximum time that a newly elected leader delays its response to a heartbeat until it is ready. After a "not leading"
/// response, the runner would start no task before its next heartbeat.
const SERVES_SOON: Duration = Duration::from_secs(1);

fn context_for(within: Duration) -> Context {
    let mut context = tarpc::context::current();
    context.deadline = Instant::now() + within;
    context
}

/// Records the epoch, the fence and the longest tolerance that `reply` grants, so that they are known after a rollback.
async fn record_grant(marks: &Marks, clock: &SharedClock, reply: &HeartbeatReply) -> std::io::Result<()> {
    let fence = Duration::from_millis(reply.fence_after_ms);
    let tolerance = Duration::from_millis(reply.tolerance_ms.unwrap_or(0));
    marks.record_grant(reply.token, fence, tolerance, clock.now()).await
}

/// The runner's link to the leader, in this process or on another node.
#[derive(Clone, Debug)]
pub(crate) struct ToLeader {
    pub(crate) node_state: StateWatch,
    pub(crate) peers: Peers,
    pub(crate) address: String,
    pub(crate) clock: SharedClock,
    pub(crate) marks: Arc<Marks>,
}

/// The leader's dispatcher: in this process, or on another node at an address.
enum Found {
    Here(dispatcher::Handle),
    There(String, LeaderRpcClient),
}

impl ToLeader {
    async fn find(&self) -> Result<Found, LinkError> {
        if let Some(handle) = self.node_state.dispatcher().filter(|_| !self.node_state.has_leader_hint()) {
            // This node leads now, so the former leader's silence no longer matters.
            self.node_state.peer_history().leader_responded();
            return Ok(Found::Here(handle));
        }
        match self.node_state.leader_address() {
            Some(address) if address != self.address => {
                let begun = self.clock.now();
                // Checked here, because the runner drops a heartbeat at its timeout.
                evict_if_silent(&self.peers, Service::Leader, &address);
                match self.peers.leader(&address).await {
                    Ok(client) => Ok(Found::There(address, client)),
                    Err(error) => {
                        self.node_state.peer_history().leader_silent(&address, begun);
                        Err(LinkError::Unreachable(error.to_string()))
                    }
                }
            }
            _ => Err(LinkError::NoLeader),
        }
    }

    fn handle_response<T>(
        &self,
        address: &str,
        begun: clock::Instant,
        response: Result<Result<T, NotLeading>, RpcError>,
    ) -> Result<T, LinkError> {
        match response {
            Ok(response) => {
                self.node_state.peer_history().leader_responded();
                response.map_err(LinkError::NotLeading)
            }
            Err(error) => {
                self.node_state.peer_history().leader_silent(address, begun);
                Err(LinkError::Unreachable(error.to_string()))
            }
        }
    }
}

impl runner::LeaderLink for ToLeader {
    fn heartbeat(&self, beat: Heartbeat) -> BoxFuture<'_, Result<HeartbeatReply, LinkError>> {
        Box::pin(async move {
            let beat = crate::tls_state::restrict(beat, self.node_state.view().as_deref());
            let reply = match self.find().await? {
                Found::Here(handle) => handle.heartbeat(beat).await.map_err(LinkError::NotLeading),
                Found::There(address, client) => {
                    let begun = self.clock.now();
                    // Recorded in advance, because the runner abandons a heartbeat that gets no response in time.
                    self.node_state.peer_history().leader_silent(&address, begun);
                    let response = client.heartbeat(tarpc::context::current(), beat).await;
                    self.handle_response(&address, begun, response)
                }
            }?;
            let recorded = record_grant(&self.marks, &self.clock, &reply).await;
            recorded.map_err(|error| {
                LinkError::Unreachable(format!("cannot record the leader's epoch: {error}"))
            })?;
            Ok(reply)
        })
    }

    fn outcomes(&self, report: OutcomeReport) -> BoxFuture<'_, Result<Vec<AttemptId>, LinkError>> {
        Box::pin(async move {
            match self.find().await? {
                Found::Here(handle) => handle.outcomes(report).await.map_err(LinkError::NotLeading),
                Found::There(address, client) => {
                    let begun = self.clock.now();
                    let response = client.outcomes(context_for(REPORT_WITHIN), report).await;
                    self.handle_response(&address, begun, response)
                }
            }
        })
    }

    fn changed(&self) -> BoxFuture<'_, ()> {
        let mut node_state = self.node_state.clone();
        let leader = |node_state: &StateWatch| {
            // The leader has to learn of an exclusion immediately, too.
            let is_excluded = node_state.view().is_some_and(|view| view.exclusions.own.is_some());
            (node_state.leader_address(), node_state.dispatcher().is_some(), is_excluded)
        };
        let known = leader(&node_state);
        Box::pin(async move {
            while leader(&node_state) == known {
                node_state.changed().await;
            }
        })
    }

    fn is_expected(&self) -> bool {
        let other = self.node_state.leader_address().is_some_and(|leader| leader != self.address);
        let next = |view: Arc<View>| {
            matches!(view.link, coord::LinkState::Connected { .. }) && next_leader(&view, None).is_some()
        };
        other || self.node_state.dispatcher().is_some() || self.node_state.view().is_some_and(next)
    }
}

/// Log message when the next leader has not read the task log in time.
pub(crate) const NO_STANDBY: &str =
    "the next leader has not preloaded the task log and will take longer to start";

/// Returns the node that takes over the leadership next, and its address: `to` if given, otherwise the first candidate after this
/// node. `None` if there is no such candidate.
pub(crate) fn next_leader(view: &View, to: Option<&NodeId>) -> Option<(NodeId, String)> {
    let mut able = view.candidates.iter().filter(|node| **node != view.node);
    let next = able.find(|node| to.is_none_or(|to| to == *node))?;
    let member = view.members.iter().find(|member| member.node == *next)?;
    Some((member.node.clone(), member.address.clone()))
}

/// Requests that the next leader, at `address`, preload the task log within the given time.
///
/// # Errors
/// The node has not read the log. The message gives the reason.
///
/// # Cancel safety
/// Dropping the future does not cancel the request.
pub(crate) async fn prepare(peers: &Peers, address: &str, within: Duration) -> Result<(), String> {
    let client = peers.leader(address).await.map_err(|error| error.to_string())?;
    let response = client.prepare(context_for(within.min(standby::READ_WITHIN))).await;
    response.unwrap_or_else(|error| Err(error.to_string()))
}

/// The server for [`ToLeader`]. It handles the heartbeats and reports of runners while this node leads.
#[derive(Clone, Debug)]
pub(crate) struct LeaderServer {
    pub(crate) node_state: StateWatch,
    pub(crate) node: NodeId,
    /// `HOST:PORT` at which other nodes reach this one.
    pub(crate) address: String,
    pub(crate) standby: StandbyHandle,
    pub(crate) probe: MemberProbe,
    pub(crate) failsafe: failsafe::Handle,
    pub(crate) vip_connections: Table,
    pub(crate) zookeeper: zookeeper::Monitor,
    pub(crate) majority_clock: MajorityClock,
    pub(crate) marks: Arc<Marks>,
    pub(crate) clock: SharedClock,
}

impl LeaderServer {
    fn dispatcher(&self) -> Result<dispatcher::Handle, NotLeading> {
        self.node_state
            .dispatcher()
            .ok_or_else(|| NotLeading { node: self.node.clone(), leader: self.node_state.leader_address() })
    }

    /// Returns this node's dispatcher. If the node was elected just now, waits up to a second until the dispatcher is ready.
    ///
    /// # Cancel safety
    /// Cancel safe.
    async fn dispatcher_soon(&self) -> Result<dispatcher::Handle, NotLeading> {
        let mut node_state = self.node_state.clone();
        let serves = async {
            // The caller may have seen this node's election before the node itself.
            let other = |leader: Option<String>| leader.is_some_and(|leader| leader != self.address);
            while node_state.dispatcher().is_none() && !other(node_state.leader_address()) {
                node_state.changed().await;
            }
        };
        // After a timeout, the call below returns `NotLeading`.
        let _ = tokio::time::timeout(SERVES_SOON, serves).await;
        self.dispatcher()
    }
}

impl LeaderRpc for LeaderServer {
    async fn heartbeat(self, _: Context, mut beat: Heartbeat) -> Result<HeartbeatReply, NotLeading> {
        // Heartbeats of release 0.1.0 lack the `node` label.
        beat.capacity.labels.insert(NODE_LABEL.to_owned(), beat.node.to_string());
        let reply = self.dispatcher_soon().await?.heartbeat(beat).await?;
        // This cannot fail, because the leader's own epoch is on disk.
        drop(record_grant(&self.marks, &self.clock, &reply).await);
        Ok(reply)
    }

    async fn prepare(self, _: Context) -> Result<(), String> {
        if self.node_state.snapshot().ending.is_some() {
            return Err("this node is also shutting down".to_owned());
        }
        self.standby.prepare().await
    }

    async fn probe(
        self,
        _: Context,
        _: Padding,
        call_back: Option<(NodeId, String)>,
    ) -> Result<Padding, String> {
        self.probe.respond(call_back).await
    }

    async fn promise(self, _: Context, request: PromiseRequest) -> PromiseResponse {
        self.failsafe.promise(&request)
    }

    async fn try_services(self, _: Context, text: String, run_scripts: bool) -> Result<Trial, String> {
        vips::try_services(&self.node_state, text, run_scripts).await
    }

    async fn connections(
        self,
        _: Context,
        service: ServiceName,
        known: u64,
    ) -> Result<Option<Vec<Connection>>, String> {
        vips::connections(&self.node_state, &self.vip_connections, &service, known).await
    }

    async fn probe_ports(self, _: Context, ports: Vec<PortProbe>) -> Vec<PortVerdict> {
        self.zookeeper.probe_ports(&ports).await
    }

    async fn read_clock(self, _: Context) -> ClockReading {
        self.majority_clock.reading()
    }

    async fn outcomes(self, _: Context, report: OutcomeReport) -> Result<Vec<AttemptId>, NotLeading> {
        self.dispatcher()?.outcomes(report).await
    }
}
