//! The cluster's status, as `taskd cluster status` shows it. The JSON form is stable.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::finding::{Finding, StalledWork};
use crate::operate::{Drain, Said};
use crate::runner::NodeFault;
use crate::schedule::SchedulesAhead;
use crate::task::TaskState;
use crate::{ClusterId, Epoch, NodeId};

/// The cluster's status, as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ClusterStatus {
    /// Overall health of the cluster.
    pub health: Health,
    /// Summary in one sentence: which node leads, or why no node does, since when, and which node is next.
    pub summary: String,
    /// Remedy for the problem, if there is one.
    #[serde(default)]
    pub remedy: Option<String>,
    /// Command of the remedy, if it can be typed. The text of the remedy contains it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<RemedyCommand>,
    /// All problems that the summary names, each with its remedy, the most urgent first. Empty unless the cluster is degraded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<Finding>,
    /// Remarks that do not affect the cluster's health, as sentences.
    #[serde(default)]
    pub notes: Vec<String>,
    /// The node that answered.
    pub answered_by: NodeId,
    /// Condition of the node that answered; none if it runs normally.
    #[serde(default)]
    pub condition: Option<Condition>,
    /// Id of the cluster, once known.
    #[serde(default)]
    pub cluster: Option<ClusterId>,
    /// The cluster's [level](crate::level), once known.
    #[serde(default)]
    pub level: Option<u32>,
    /// The present leader, if there is one.
    #[serde(default)]
    pub leader: Option<LeaderStatus>,
    /// Members of the cluster, in the order in which they joined.
    pub members: Vec<MemberStatus>,
    /// Nodes that were members during the last week but are not now. Empty without the leader's answer.
    #[serde(default)]
    pub absent: Vec<AbsentNode>,
    /// The coordination service's status.
    pub coordination: CoordinationStatus,
    /// The task log's status, if the leader answered.
    #[serde(default)]
    pub log: Option<LogStatus>,
    /// Number of tasks in each state. Empty without the leader's answer.
    #[serde(default)]
    pub tasks: BTreeMap<TaskState, u64>,
    /// Attempts on nodes that have stopped sending heartbeats. Empty without the leader's answer.
    #[serde(default)]
    pub fences: Vec<FenceStatus>,
    /// Author, reason and time of the pause, if the cluster is paused and the leader answered.
    #[serde(default)]
    pub paused: Option<Said>,
    /// Drained nodes, which get no new tasks. Empty without the leader's answer.
    #[serde(default)]
    pub drained: BTreeMap<NodeId, Drain>,
    /// Schedules that create no tasks for now because an earlier leader's clock was ahead. None if this affects no schedule, or
    /// without the leader's answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedules_ahead: Option<SchedulesAhead>,
    /// Schedules and tasks that do not start. None if there are none, or without the leader's answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stalled_work: Option<StalledWork>,
    /// Access rules of the answering node. None if it runs a release before 0.2.0, which lets everybody in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<AccessStatus>,
    /// Failures that keep the leader from making progress. None if it has none, or without the leader's answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stalls: Option<Stalls>,
}

/// Failures that keep the leader from making progress although it holds its lease. Each has lasted for several seconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Stalls {
    /// Milliseconds for which the task log has had outstanding changes without committing any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit_ms: Option<u64>,
    /// Failure of the leader's large requests to the coordination service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub coordination: Option<ProbeFailure>,
    /// Members that the leader cannot reach, or that cannot reach the leader.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub members: BTreeMap<NodeId, ProbeFailure>,
}

/// Consecutive failures of the leader's probes of one destination.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ProbeFailure {
    /// Milliseconds since the first failed probe.
    pub for_ms: u64,
    /// Error of the last probe.
    pub error: String,
}

/// A command that solves the cluster's problem.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct RemedyCommand {
    /// The node on whose machine the command has to be typed. None if it works wherever `taskd` reaches the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on: Option<NodeId>,
    /// The command as it is typed into a shell.
    pub line: String,
}

/// Access rules of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct AccessStatus {
    /// Name of the rules, equal on nodes that let in the same callers: `open`, `private`, or the hash of an access file.
    pub rules: String,
    /// Description in one line, for users.
    pub words: String,
}

/// A node that was a member of the cluster and is not now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct AbsentNode {
    /// The node's name.
    pub node: NodeId,
    /// Address on which the node's RPC services listened.
    pub address: String,
    /// Time at which the node left: Unix time in milliseconds.
    pub since_ms: u64,
    /// True if the node was stopped in an orderly way, so that its absence is no problem.
    pub stopped: bool,
}

/// Condition of a node that does not run normally: it is starting, for example, or has no connection to the coordination service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Condition {
    /// Category of the condition, for scripts.
    pub kind: ConditionKind,
    /// Description as a clause that calls the node "it": "its runner has been booting for 4.1 s".
    pub words: String,
    /// Remedy for the condition, if there is one.
    #[serde(default)]
    pub remedy: Option<String>,
}

/// Category of a [`Condition`], the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ConditionKind {
    /// A component blocks its thread; the process is about to be killed.
    Wedged,
    /// The node is being stopped, or stops because of a failure.
    Stopping,
    /// The node leads, but cannot prove its authority at the moment.
    Suspended,
    /// The node was elected and does not serve as leader yet.
    Recovering,
    /// The node is giving up its term as leader.
    Resigning,
    /// The node is handing its leadership over to a chosen successor.
    HandingOver,
    /// The node's components are starting, or it is joining the cluster.
    Starting,
    /// The node's session with the coordination service has expired, and the node is joining the cluster again.
    Rejoining,
    /// The node has no connection to the coordination service.
    Disconnected,
    /// The coordination service contains another cluster than the one that the node belongs to.
    Barred,
    /// The node runs normally, but is not a candidate for the leadership.
    NotACandidate,
}

/// Attempts on a node that has stopped sending heartbeats. The leader waits until the node must have ended them, and then runs
/// their tasks elsewhere.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct FenceStatus {
    /// The node that sends no heartbeats.
    pub node: NodeId,
    /// Number of attempts on the node.
    pub attempts: u64,
    /// Number of these attempts whose tasks will run again. The remaining tasks end with their attempts.
    pub run_again: u64,
    /// Milliseconds until the node must have ended the attempts.
    pub over_in_ms: u64,
}

/// Overall health of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// A leader serves, and all members are running.
    Healthy,
    /// A leader serves, but something needs attention.
    Degraded,
    /// No node serves as leader.
    NoLeader,
}

/// Status of the present leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct LeaderStatus {
    /// The leading node.
    pub node: NodeId,
    /// Address on which the leader's RPC services listen.
    pub address: String,
    /// Epoch of the leader's term.
    pub epoch: Epoch,
    /// The leader's sequence number, if it is among the members.
    #[serde(default)]
    pub sequence: Option<u64>,
    /// True if the leader serves requests; false while it is still preparing for that.
    pub serving: bool,
    /// Milliseconds until the leader's lease ends unless it is renewed; none without the leader's answer.
    #[serde(default)]
    pub lease_ms: Option<u64>,
}

/// Status of a member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct MemberStatus {
    /// Position of the member in the list of members, from 1.
    pub index: u32,
    /// Sequence number that the member got when it joined; later members have higher ones.
    pub sequence: u64,
    /// The member's name.
    pub node: NodeId,
    /// Address on which the member's RPC services listen.
    pub address: String,
    /// Role of the member: `leader`; `elected` (does not serve yet); `was leader` (its lease has ended, and it has no successor
    /// yet); `candidate`; `member`.
    pub role: String,
    /// Phase of the member's quorum component, which joins the cluster and takes part in elections; `unreachable` if the member
    /// does not answer.
    pub phase: String,
    /// The member's priority in elections; the highest leads first.
    pub priority: i32,
    /// Slots of the member, if known.
    #[serde(default)]
    pub slots: Option<Slots>,
    /// The member's release.
    pub version: String,
    /// The highest [level](crate::level) that the member supports, if the node that answers knows it.
    #[serde(default)]
    pub level: Option<u32>,
    /// Remark about the member, as a phrase.
    #[serde(default)]
    pub note: Option<String>,
    /// Condition of the member; none if it runs normally.
    #[serde(default)]
    pub condition: Option<Condition>,
    /// Milliseconds since the member's last heartbeat, if the leader answered and has received one.
    #[serde(default)]
    pub heard_ms: Option<u64>,
    /// Difference between the member's wall clock and the coordination service's, in milliseconds; positive if the member's clock
    /// is ahead. Set only if the difference exceeds the member's `tasks.clock_offset_max`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_off_ms: Option<i64>,
    /// The failure that prevents the member from running tasks, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<NodeFault>,
    /// Name of the member's [access rules](AccessStatus::rules), if the member was asked and answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<String>,
    /// Encryption of the member's connections, if the member was asked and answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption: Option<EncryptionStatus>,
    /// Reason why the member does not write its [audit log](crate::audit), if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audit_trouble: Option<String>,
    /// The member's machine, if the member was asked and answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<MachineStatus>,
}

/// Encryption of a member's connections with other machines.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct EncryptionStatus {
    /// The step that the member has taken: `accept`, `dial` or `require`, as in `tls.peers`. None if it has no certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// Time at which the member's certificate expires, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
    /// Addresses that the member reaches without encryption although it prefers to encrypt, with the reasons.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unencrypted: BTreeMap<String, String>,
}

/// Facts about a member's machine that have to agree, or to differ, between machines.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct MachineStatus {
    /// Name of the time zone in which the member's tasks run, for example `Europe/Berlin`.
    pub zone: String,
    /// Rules of the zone, as in the variable `TZ`. Zones with other names can have the same rules.
    pub zone_rules: String,
    /// Hash of the machine's id. None if the machine has no id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Hash that is new with each boot, so that two machines with the same id can be told apart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot: Option<String>,
}

/// Number of attempts that a node can run at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Slots {
    /// Number of all slots.
    pub total: u32,
    /// Number of free slots.
    pub free: u32,
}

/// Status of the coordination service, as the answering node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct CoordinationStatus {
    /// The configured hosts and root path.
    pub hosts: String,
    /// Connection state: `connected`, `disconnected` or `expired`.
    pub state: String,
    /// Milliseconds since the connection entered this state.
    pub for_ms: u64,
    /// Id of the node's session, in hexadecimal.
    #[serde(default)]
    pub session: Option<String>,
    /// Session timeout that the service granted, in milliseconds.
    pub session_timeout_ms: u64,
    /// State of each configured server, as seen from the answering node. Only queried while the node has no connection.
    #[serde(default)]
    pub servers: Vec<ServerStatus>,
    /// Kind and release of the service, once known.
    #[serde(default)]
    pub service: Option<CoordinationService>,
}

/// A server of the coordination service, as seen from one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ServerStatus {
    /// Address of the server, `HOST:PORT`.
    pub address: String,
    /// Result of the last probe of the server.
    pub state: ServerState,
}

/// Result of probing a server of the coordination service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ServerState {
    /// The server answers requests.
    Serves,
    /// The server runs but answers no requests: its ensemble has no quorum, or the server is cut off from it.
    NoQuorum,
    /// The server's machine refuses connections: nothing listens on the port.
    Refuses,
    /// The server closes connections at once.
    Closes,
    /// The server accepts connections but sends nothing.
    Silent,
    /// No reply arrives at all: the machine is off, or packets are lost.
    NoAnswer,
    /// The answering node has no route to the server.
    NoRoute,
    /// The server's host name cannot be resolved.
    UnknownName,
}

/// Writes the state as a phrase that follows the server's address.
impl fmt::Display for ServerState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Serves => "answers",
            Self::NoQuorum => "runs but has no quorum",
            Self::Refuses => "refuses connections",
            Self::Closes => "closes connections at once",
            Self::Silent => "takes connections and stays silent",
            Self::NoAnswer => "does not answer",
            Self::NoRoute => "cannot be reached: no route",
            Self::UnknownName => "has a name that cannot be resolved",
        })
    }
}

/// Kind and release of the coordination service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct CoordinationService {
    /// Kind of the service: keeper or ZooKeeper, one server or several.
    pub kind: CoordinationKind,
    /// Release that the service reports.
    pub version: String,
    /// True if the service survives the loss of a machine.
    pub highly_available: bool,
}

impl CoordinationService {
    /// Creates the description of a service. Only an ensemble counts as highly available.
    pub fn new(kind: CoordinationKind, version: impl Into<String>) -> Self {
        Self { kind, version: version.into(), highly_available: kind == CoordinationKind::Ensemble }
    }
}

/// Writes a description for users, which points out a service that runs on a single machine.
impl fmt::Display for CoordinationService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            CoordinationKind::EmbeddedKeeper => f.write_str("embedded keeper")?,
            CoordinationKind::Keeper => f.write_str("keeper")?,
            CoordinationKind::StandaloneZookeeper => write!(f, "standalone ZooKeeper {}", self.version)?,
            CoordinationKind::Ensemble => write!(f, "ZooKeeper {} ensemble", self.version)?,
        }
        f.write_str(if self.highly_available {
            ""
        } else {
            " (one machine, not highly available; for more, ZooKeeper)"
        })
    }
}

/// Kinds of coordination service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum CoordinationKind {
    /// A keeper inside the answering node's own process.
    EmbeddedKeeper,
    /// A keeper in a process of its own, or inside another node.
    Keeper,
    /// A single ZooKeeper server.
    StandaloneZookeeper,
    /// An ensemble of several ZooKeeper servers.
    Ensemble,
}

/// A limit of ZooKeeper that restricts the growth of the task log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum LogLimit {
    /// A quota allows the task log less space than its configured budget.
    Quota,
    /// A quota allows no further znodes at present: new tasks are refused.
    QuotaNodes,
    /// A quota is used up: ZooKeeper refuses every write.
    QuotaExceeded,
    /// The next segment of the task log is larger than the servers accept in one request.
    RequestBytes,
}

impl LogLimit {
    /// Returns true if ZooKeeper refuses all writes until an operator changes its settings.
    pub fn refuses(self) -> bool {
        match self {
            Self::Quota | Self::QuotaNodes => false,
            Self::QuotaExceeded | Self::RequestBytes => true,
        }
    }
}

/// Writes the limit's effect, as a clause.
impl fmt::Display for LogLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Quota => "a quota of ZooKeeper's leaves the task log less than its budget",
            Self::QuotaNodes => "a quota of ZooKeeper's leaves the task log no more nodes",
            Self::QuotaExceeded => "ZooKeeper refuses what the leader writes, since a quota is used up",
            Self::RequestBytes => {
                "ZooKeeper closes the connection at what the leader writes, since it is above jute.maxbuffer"
            }
        })
    }
}

/// Status of the task log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct LogStatus {
    /// Size of the whole log in the coordination service, in bytes.
    pub bytes: u64,
    /// Size of the records that are still needed, in bytes.
    pub live_bytes: u64,
    /// Maximum size of the log, in bytes: the configured budget, or less if a quota restricts it.
    pub budget_bytes: u64,
    /// Number of segments.
    pub segments: u64,
    /// Limit that ZooKeeper sets on the log, if it is smaller than the log's configured budget.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<LogLimit>,
    /// Part of `live_bytes` that the idempotency keys of purged tasks occupy. None if the leader runs a release before 0.3.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_bytes: Option<u64>,
}

/// Returns the size of the log's idempotency keys if they are at least half of its live records.
pub fn dominant_key_bytes(log: &LogStatus) -> Option<u64> {
    log.key_bytes.filter(|bytes| *bytes > 0 && *bytes >= log.live_bytes / 2)
}
