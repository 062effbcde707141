//! The RPC service that runners call on the leader.

use serde::{Deserialize, Serialize};

use crate::failsafe::{PromiseRequest, PromiseResponse};
use crate::job::{WorkspaceId, WorkspaceState};
use crate::progress::AttemptReport;
use crate::runner::{Capacity, Outcome};
use crate::{AttemptId, FencingToken, Grant, Incarnation, NodeId};

/// RPC service for runners. Every node serves it, but only a leader with a valid lease answers.
#[tarpc::service]
pub trait LeaderRpc {
    /// Reports that the runner is alive, and which attempts it runs. The reply permits the runner to go on running attempts until
    /// `fence_after_ms` after the heartbeat was *sent*, by the runner's own clock.
    async fn heartbeat(beat: Heartbeat) -> Result<HeartbeatReply, NotLeading>;

    /// Reports ended attempts. Returns the ids of those whose end the leader has stored durably. The runner can forget these, and
    /// repeats its report of the rest.
    async fn outcomes(report: OutcomeReport) -> Result<Vec<AttemptId>, NotLeading>;

    /// Prepares a node to lead next: the node reads the task log and follows it for some seconds. Returns when the node has
    /// caught up with the log. Optional: an unprepared node can lead too, but starts more slowly.
    async fn prepare() -> Result<(), String>;

    /// Checks that large messages pass in both directions. With `call_back`, the node first makes the same call to that node
    /// at that address, over a new connection. Every node responds, whether it leads or not. Since release 0.3.0.
    async fn probe(padding: Padding, call_back: Option<(NodeId, String)>) -> Result<Padding, String>;

    /// Asks the node not to take over virtual IPs or attempts for a limited time. Every node responds, even without ZooKeeper.
    /// Since release 0.3.0.
    async fn promise(request: PromiseRequest) -> PromiseResponse;
}

/// Bytes that only give a message its size.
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
    /// The node's present incarnation, which changes with every restart.
    pub incarnation: Incarnation,
    /// Earlier incarnations of this node that are over: their attempts have all ended, or were adopted by the present incarnation
    /// and are listed in `running`. Sent with each heartbeat until the node restarts.
    pub ended_incarnations: Vec<Incarnation>,
    /// The runner's present grant. None if the grant has expired because no leader replied in time. The leader then issues a new
    /// grant, and sends starts only after a heartbeat has confirmed it.
    pub grant: Option<Grant>,
    /// The runner's slots, labels and kinds.
    pub capacity: Capacity,
    /// Attempts that run or are being started, including those adopted from `ended_incarnations`.
    pub running: Vec<AttemptId>,
    /// Time until the latest deadline of the runner and of all its attempts, in milliseconds. Lets a leader disregard longer grants
    /// of its predecessors. None for releases before 0.3.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline_in_ms: Option<u64>,
    /// Set when the daemon is about to stop and to leave its attempts running for its successor: the number of milliseconds by
    /// which the permission to run them should last longer than usual. The leader replies once the extension is in the log.
    #[serde(default)]
    pub leave_ms: Option<u64>,
    /// New reports of running attempts since the last heartbeat that this leader answered. A heartbeat contains a limited number
    /// of reports; the rest follows with the next heartbeats.
    ///
    /// From level 3 on, there is also an empty report for each finished attempt whose outcome no leader has acknowledged. An attempt
    /// that is neither here nor in `running` has then not started, and cannot start under a grant before `grant`.
    #[serde(default)]
    pub reports: Vec<AttemptReport>,
    /// The farewell of a daemon that is being stopped: from now on it starts no attempt. Lists the attempts that have ended and
    /// whose outcomes no leader has acknowledged. All others that the daemon ever had are in `running`, so that an attempt in
    /// neither list never ran there and never will. The leader replies once what follows from this is in the log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub farewell: Option<Vec<AttemptId>>,
    /// Workspaces that the node stores. If there are many, successive heartbeats list different ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub workspaces: Vec<WorkspaceId>,
}

/// The leader's reply to a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeartbeatReply {
    /// The leader's authority. From now on the runner refuses tokens with a lower epoch.
    pub token: FencingToken,
    /// The runner's permission to run attempts. The leader names it in every request to start attempts.
    pub grant: Grant,
    /// Time for which the runner may go on running attempts without another reply, in milliseconds since it sent the heartbeat.
    pub fence_after_ms: u64,
    /// Attempts that the runner reported as running, and must end because the leader has given them up.
    pub end: Vec<AttemptId>,
    /// Ended attempts whose tasks the leader has deleted, so that the runner can delete their output.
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

/// Ended attempts that a runner reports for acknowledgement.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OutcomeReport {
    /// The runner's node.
    pub node: NodeId,
    /// The node's present incarnation, which changes with every restart.
    pub incarnation: Incarnation,
    /// Outcomes of the attempts, oldest first.
    pub outcomes: Vec<Outcome>,
}

/// Error of a node that does not lead, or whose lease is not valid at the moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("node {node} is not the leader{}", leader.as_deref().map(|l| format!("; the leader is {l}")).unwrap_or_default())]
pub struct NotLeading {
    /// The node that was asked.
    pub node: NodeId,
    /// The leader's address, if the node knows it.
    pub leader: Option<String>,
}
