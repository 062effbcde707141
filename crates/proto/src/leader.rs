//! The RPC service that runners call on the leader.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::ensemble::{PortProbe, PortVerdict};
use crate::failsafe::{PromiseRequest, PromiseResponse};
use crate::job::{WorkspaceId, WorkspaceState};
use crate::progress::AttemptReport;
use crate::runner::{Capacity, Outcome};
use crate::vip::ServiceName;
use crate::{AttemptId, FencingToken, Grant, Incarnation, NodeId};

/// RPC service for runners. Every node serves it, but only a leader with a valid lease accepts heartbeats and outcomes.
#[tarpc::service]
pub trait LeaderRpc {
    /// Reports that the runner is alive, and which attempts it runs. The reply permits the runner to continue running attempts
    /// until `fence_after_ms` after the heartbeat was *sent*, according to the runner's clock.
    async fn heartbeat(beat: Heartbeat) -> Result<HeartbeatReply, NotLeading>;

    /// Reports finished attempts. Returns the IDs of those whose outcomes the leader has stored durably. The runner can discard
    /// these, and reports the rest again.
    async fn outcomes(report: OutcomeReport) -> Result<Vec<AttemptId>, NotLeading>;

    /// Prepares a node to lead next: the node reads the task log and follows it for some seconds. Returns when the node has
    /// caught up with the log. Optional: an unprepared node can lead too, but starts more slowly.
    async fn prepare() -> Result<(), String>;

    /// Checks that large messages pass in both directions. With `call_back`, the node first makes the same call to that node
    /// at that address, over a new connection. Every node responds, whether it leads or not. Since release 0.3.0.
    async fn probe(padding: Padding, call_back: Option<(NodeId, String)>) -> Result<Padding, String>;

    /// Requests a promise that the node will not take over virtual IPs or attempts for a limited time. Every node responds, even
    /// without ZooKeeper. Since release 0.3.0.
    async fn promise(request: PromiseRequest) -> PromiseResponse;

    /// Evaluates the virtual IP services that the cluster configuration `text` would change, without applying it. New script checks
    /// run only with `run_scripts`. Every node responds. Since release 0.5.0.
    async fn try_services(
        text: String,
        run_scripts: bool,
    ) -> Result<BTreeMap<ServiceName, ServiceTrial>, String>;

    /// Lists this node's TCP connections on the addresses of a service, each as its local and its remote address. Returns `None` if
    /// `known` is the digest of that list. Every node responds. Since release 0.5.0.
    async fn connections(
        service: ServiceName,
        known: u64,
    ) -> Result<Option<Vec<(SocketAddr, SocketAddr)>>, String>;

    /// Probes ports of ZooKeeper servers from this node's machine, and returns the results in the same order.
    /// Every node responds. Since release 0.7.0.
    async fn probe_ports(ports: Vec<PortProbe>) -> Vec<PortVerdict>;

    /// Reads this node's wall clock. Every node responds. Since release 0.7.0.
    async fn read_clock() -> ClockReading;
}

/// A node's wall clock, and the time on which a majority of the nodes agree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockReading {
    /// The node's time, in Unix milliseconds.
    pub wall_ms: u64,
    /// The majority's time at the same moment, if the node knows it.
    pub majority_ms: Option<u64>,
    /// The time since the majority was last observed, in milliseconds.
    pub majority_age_ms: u64,
}

/// A node's evaluation of a proposed virtual IP service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ServiceTrial {
    /// The reason why this node could not hold the service, if there is one.
    pub unhealthy: Option<String>,
    /// A description of a new address that another machine uses, which would keep every node from taking the service.
    pub conflict: Option<String>,
}

/// Filler bytes that increase the size of a message.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Padding(#[serde(with = "serde_bytes")] pub Vec<u8>);

/// A runner's heartbeat.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The runner's node.
    pub node: NodeId,
    /// Address on which the node's RPC services listen.
    pub address: String,
    /// The node's current incarnation, which changes with every restart.
    pub incarnation: Incarnation,
    /// Earlier incarnations of this node whose attempts have all finished, or were adopted by the current incarnation and are
    /// listed in `running`. Sent with each heartbeat until the node restarts.
    pub ended_incarnations: Vec<Incarnation>,
    /// The runner's current grant, or `None` if it has expired because no leader replied in time. The leader then issues a new
    /// grant, and starts attempts only after a heartbeat has confirmed it.
    pub grant: Option<Grant>,
    /// The runner's slots, labels and kinds.
    pub capacity: Capacity,
    /// The attempts that are running or starting, including those adopted from `ended_incarnations`.
    pub running: Vec<AttemptId>,
    /// Time until the latest deadline of the runner and of all its attempts, in milliseconds. Lets a leader disregard longer grants
    /// of its predecessors. None for releases before 0.3.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline_in_ms: Option<u64>,
    /// The requested extension of the permission to run attempts, in milliseconds. Set when the daemon is about to stop and leave
    /// its attempts running for its successor. The leader replies once the extension is in the log.
    #[serde(default)]
    pub leave_ms: Option<u64>,
    /// New reports of running attempts since the last heartbeat that this leader responded to. A heartbeat contains a limited
    /// number of reports; the rest are sent with later heartbeats.
    ///
    /// From level 3 on, there is also an empty report for each finished attempt whose outcome no leader has acknowledged. An
    /// attempt that is neither here nor in `running` has then not started, and cannot start under a grant before `grant`.
    #[serde(default)]
    pub reports: Vec<AttemptReport>,
    /// The shutdown report of a daemon that will start no more attempts: the finished attempts whose outcomes no leader has
    /// acknowledged. Its unfinished attempts are in `running`, so an attempt that is still assigned to the daemon but is in
    /// neither list never ran there and never will. The leader replies once the resulting changes are in the log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub farewell: Option<Vec<AttemptId>>,
    /// Workspaces that the node stores. If there are many, successive heartbeats list different ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub workspaces: Vec<WorkspaceId>,
}

/// The leader's reply to a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeartbeatReply {
    /// The leader's proof of authority. From now on, the runner rejects tokens with a lower epoch.
    pub token: FencingToken,
    /// The runner's permission to run attempts. The leader includes it in every request to start attempts.
    pub grant: Grant,
    /// The time for which the runner may run attempts without another reply, in milliseconds since it sent the heartbeat.
    pub fence_after_ms: u64,
    /// Attempts that the runner reported as running, and must terminate because the leader has abandoned them.
    pub end: Vec<AttemptId>,
    /// Finished attempts whose tasks the leader has purged, so that the runner can delete their output.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub forgotten: Vec<AttemptId>,
    /// The longest disconnect tolerance of the cluster's unfinished tasks, in milliseconds. After a rollback, nodes wait that much
    /// longer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tolerance_ms: Option<u64>,
    /// The states of the workspaces that the heartbeat has listed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub workspaces: Vec<(WorkspaceId, WorkspaceState)>,
}

/// Finished attempts that a runner reports for acknowledgment.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OutcomeReport {
    /// The runner's node.
    pub node: NodeId,
    /// The node's current incarnation, which changes with every restart.
    pub incarnation: Incarnation,
    /// Outcomes of the attempts, oldest first.
    pub outcomes: Vec<Outcome>,
}

/// The error returned by a node that is not the leader, or whose lease is not currently valid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("node {node} is not the leader{}", leader.as_deref().map(|l| format!("; the leader is {l}")).unwrap_or_default())]
pub struct NotLeading {
    /// The responding node.
    pub node: NodeId,
    /// The leader's address, if the node knows it.
    pub leader: Option<String>,
}
