//! The cluster's status, as `taskd cluster status` shows it. The JSON form is stable.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::archive::ArchiveStatus;
use crate::ensemble::EnsembleStatus;
use crate::failsafe::FailsafeStatus;
use crate::finding::{Finding, StalledWork};
use crate::operate::{Annotation, Drain};
use crate::runner::NodeFault;
use crate::schedule::SchedulesAhead;
use crate::task::TaskState;
use crate::{ClusterId, Epoch, NodeId};

/// The status of the cluster, as observed by one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ClusterStatus {
    /// The overall health of the cluster.
    pub health: Health,
    /// A one-sentence summary: which node is the leader or why there is none, since when, and which node is next in line.
    pub summary: String,
    /// A hint on how to fix the problem, if any.
    #[serde(default)]
    pub remedy: Option<String>,
    /// The command that the hint suggests, if any. The hint also contains the command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<RemedyCommand>,
    /// All problems mentioned in the summary, with their hints, most urgent first. Empty unless the cluster is degraded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<Finding>,
    /// Notes that do not affect the cluster's health, one sentence each.
    #[serde(default)]
    pub notes: Vec<String>,
    /// The responding node.
    pub answered_by: NodeId,
    /// The condition of the responding node. Not set if the node is running normally.
    #[serde(default)]
    pub condition: Option<Condition>,
    /// The ID of the cluster, if known.
    #[serde(default)]
    pub cluster: Option<ClusterId>,
    /// The [feature level](crate::level) of the cluster, if known.
    #[serde(default)]
    pub level: Option<u32>,
    /// The current leader, if any.
    #[serde(default)]
    pub leader: Option<LeaderStatus>,
    /// The members of the cluster, in the order in which they joined.
    pub members: Vec<MemberStatus>,
    /// The nodes that were members during the past week but have since left. Empty if the leader did not respond.
    #[serde(default)]
    pub absent: Vec<AbsentNode>,
    /// The status of the coordination service.
    pub coordination: CoordinationStatus,
    /// The status of the task log. Not set if the leader did not respond.
    #[serde(default)]
    pub log: Option<LogStatus>,
    /// The number of tasks in each state. Empty if the leader did not respond.
    #[serde(default)]
    pub tasks: BTreeMap<TaskState, u64>,
    /// The attempts on nodes that have stopped sending heartbeats. Empty if the leader did not respond.
    #[serde(default)]
    pub fences: Vec<FenceStatus>,
    /// The author, reason and time of the pause. Not set if the cluster is not paused or the leader did not respond.
    #[serde(default)]
    pub paused: Option<Annotation>,
    /// The paused task kinds, each with the author, reason and time of its pause.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub paused_kinds: BTreeMap<String, Annotation>,
    /// The problems of notification targets. Those that degrade the cluster are also in `findings`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notification_problems: Vec<Finding>,
    /// The drained nodes, which receive no new tasks. Empty if the leader did not respond.
    #[serde(default)]
    pub drained: BTreeMap<NodeId, Drain>,
    /// The schedules that temporarily create no tasks because a previous leader's clock was ahead. Not set if no schedule is
    /// affected or the leader did not respond.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedules_ahead: Option<SchedulesAhead>,
    /// The schedules and tasks that are not starting. Not set if there are none or the leader did not respond.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stalled_work: Option<StalledWork>,
    /// The access rules of the responding node. Not set if the node runs a release before 0.2.0, which has no access control.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<AccessStatus>,
    /// The failures that prevent the leader or a component from making progress. Not set if no responding node reports any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stalls: Option<Stalls>,
    /// The state of the archive. Omitted if no archive is configured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<Box<ArchiveStatus>>,
    /// The state of failsafe mode on the responding node. Releases before 0.3.0 omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failsafe: Option<Box<FailsafeStatus>>,
    /// The nodes that are in maintenance. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub maintenance: Vec<NodeId>,
}

/// Failures that prevent the leader or a component of a running node from making progress. Each has persisted for several seconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Stalls {
    /// How long the task log has had pending changes without committing any, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit_ms: Option<u64>,
    /// The failure of the leader's large requests to the coordination service, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub coordination: Option<ProbeFailure>,
    /// The members that the leader cannot reach, or that cannot reach the leader.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub members: BTreeMap<NodeId, ProbeFailure>,
    /// How long the leader's dispatcher has not responded to requests, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests_ms: Option<u64>,
    /// The stalled components of each node, such as `archive`, with the duration of each stall in milliseconds.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub components: BTreeMap<NodeId, BTreeMap<String, u64>>,
}

/// Consecutive failures of the leader's probes to one destination.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ProbeFailure {
    /// The time since the first failed probe, in milliseconds.
    pub for_ms: u64,
    /// The error from the last probe.
    pub error: String,
}

/// A command that fixes a problem in the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct RemedyCommand {
    /// The node on whose host the command must be run. If not set, the command can be run on any host from which `taskd` can
    /// reach the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on: Option<NodeId>,
    /// The shell command line.
    pub line: String,
}

/// The access rules of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct AccessStatus {
    /// An identifier for the rules: `open`, `private`, or the hash of an access file. Nodes that admit the same callers have the
    /// same identifier.
    pub rules: String,
    /// A single-line, human-readable description of the rules.
    pub words: String,
}

/// A former member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct AbsentNode {
    /// The name of the node.
    pub node: NodeId,
    /// The last RPC address of the node.
    pub address: String,
    /// The time at which the node left, in Unix milliseconds.
    pub since_ms: u64,
    /// Whether the node shut down gracefully. If so, its absence is not treated as a problem.
    pub stopped: bool,
}

/// The condition of a node that is not running normally, for example because it is starting or is disconnected from the
/// coordination service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Condition {
    /// The machine-readable category of the condition.
    pub kind: ConditionKind,
    /// A human-readable description of the condition, as a clause that does not name the node.
    pub words: String,
    /// A hint on how to resolve the condition, if any.
    #[serde(default)]
    pub remedy: Option<String>,
}

/// The category of a [`Condition`]. Variants are ordered from most to least urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ConditionKind {
    /// A component is blocking its thread. The process is about to be killed.
    Wedged,
    /// The node is shutting down, on request or because of a failure.
    Stopping,
    /// The node is the leader but currently cannot prove its authority.
    Suspended,
    /// The node was elected leader but is not serving yet.
    Recovering,
    /// The node is stepping down as leader.
    Resigning,
    /// The node is handing over leadership to a designated successor.
    HandingOver,
    /// The node is starting its components or joining the cluster.
    Starting,
    /// The node's session with the coordination service expired, and the node is rejoining the cluster.
    Rejoining,
    /// The node is not connected to the coordination service.
    Disconnected,
    /// The coordination service contains a different cluster from the one that the node belongs to.
    Barred,
    /// The node is running normally but is not a candidate for leadership.
    NotACandidate,
}

/// The attempts on a node that has stopped sending heartbeats. The leader waits until the node is guaranteed to have terminated
/// them, then runs their tasks elsewhere.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct FenceStatus {
    /// The node that has stopped sending heartbeats.
    pub node: NodeId,
    /// The number of attempts on the node.
    pub attempts: u64,
    /// The number of these attempts whose tasks will run again. The other tasks finish when their attempts do.
    pub run_again: u64,
    /// The time until the node is guaranteed to have terminated the attempts, in milliseconds.
    pub over_in_ms: u64,
}

/// The overall health of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// A leader is serving, and all members are running.
    Healthy,
    /// A leader is serving, but a problem needs attention.
    Degraded,
    /// No node is serving as leader.
    NoLeader,
}

/// The status of the current leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct LeaderStatus {
    /// The name of the leader.
    pub node: NodeId,
    /// The RPC address of the leader.
    pub address: String,
    /// The epoch of the leader's term.
    pub epoch: Epoch,
    /// The sequence number of the leader, if it is in the member list.
    #[serde(default)]
    pub sequence: Option<u64>,
    /// Whether the leader is serving requests. False while it is still preparing to serve.
    pub serving: bool,
    /// The time until the leader's lease expires unless renewed, in milliseconds. Not set if the leader did not respond.
    #[serde(default)]
    pub lease_ms: Option<u64>,
}

/// The status of a cluster member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct MemberStatus {
    /// The position of the member in the member list, starting at 1.
    pub index: u32,
    /// The sequence number assigned to the member when it joined. Members that joined later have higher numbers.
    pub sequence: u64,
    /// The name of the member.
    pub node: NodeId,
    /// The RPC address of the member.
    pub address: String,
    /// The role of the member: `leader`, `elected` (not serving yet), `was leader` (its lease has expired and there is no
    /// successor yet), `candidate` or `member`.
    pub role: String,
    /// The phase of the member's quorum component, which joins the cluster and participates in elections, or `unreachable` if
    /// the member did not respond.
    pub phase: String,
    /// The election priority of the member. Higher priorities are elected first.
    pub priority: i32,
    /// The slots of the member, if known.
    #[serde(default)]
    pub slots: Option<Slots>,
    /// The taskd release that the member runs.
    pub version: String,
    /// The highest [feature level](crate::level) that the member supports, if known to the responding node.
    #[serde(default)]
    pub level: Option<u32>,
    /// A short note about the member.
    #[serde(default)]
    pub note: Option<String>,
    /// The condition of the member. Not set if the member is running normally.
    #[serde(default)]
    pub condition: Option<Condition>,
    /// The time since the member's last heartbeat, in milliseconds. Not set if the leader did not respond or has not received a
    /// heartbeat.
    #[serde(default)]
    pub heard_ms: Option<u64>,
    /// The offset of the member's clock from the majority's clock, or else from the coordination service's,
    /// in milliseconds. Positive if the member's clock is ahead. Set only if the offset exceeds the member's
    /// `tasks.clock_offset_max`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_off_ms: Option<i64>,
    /// The fault that prevents the member from running tasks, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<NodeFault>,
    /// The identifier of the member's [access rules](AccessStatus::rules). Set only if the member was queried and responded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<String>,
    /// The encryption status of the member's connections. Set only if the member was queried and responded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption: Option<EncryptionStatus>,
    /// The reason that the member is not writing its [audit log](crate::audit), if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audit_trouble: Option<String>,
    /// Information about the member's host. Set only if the member was queried and responded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<MachineStatus>,
}

/// The encryption status of a member's connections to other hosts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct EncryptionStatus {
    /// The member's `tls.peers` mode: `accept`, `dial` or `require`. Not set if the member has no certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// The time at which the member's certificate expires, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
    /// The addresses to which the member fell back to an unencrypted connection, with the reason for each.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unencrypted: BTreeMap<String, String>,
    /// The time at which the member's HTTPS certificate expires, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http_expires_ms: Option<u64>,
    /// The member's clients whose certificates expire soon, each with that time in Unix milliseconds.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub expiring_clients: BTreeMap<String, u64>,
}

/// Properties of a member's host that must either match or be unique across hosts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct MachineStatus {
    /// The name of the time zone in which the member's tasks run, such as `Europe/Berlin`.
    pub zone: String,
    /// The rules of the time zone, in the format of the `TZ` environment variable. Zones with different names can have the same
    /// rules.
    pub zone_rules: String,
    /// A hash of the machine ID. Not set if the host has no machine ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// A hash that changes on every boot. It distinguishes hosts that have the same machine ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot: Option<String>,
}

/// The number of attempts that a node can run concurrently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Slots {
    /// The total number of slots.
    pub total: u32,
    /// The number of free slots.
    pub free: u32,
}

/// The status of the coordination service, as observed by the responding node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct CoordinationStatus {
    /// The configured hosts and root path.
    pub hosts: String,
    /// The connection state: `connected`, `disconnected` or `expired`.
    pub state: String,
    /// The time since the connection entered this state, in milliseconds.
    pub for_ms: u64,
    /// The ID of the node's session, in hexadecimal.
    #[serde(default)]
    pub session: Option<String>,
    /// The session timeout granted by the service, in milliseconds.
    pub session_timeout_ms: u64,
    /// The state of each configured server, as observed by the responding node. Servers are probed only while the node is
    /// disconnected.
    #[serde(default)]
    pub servers: Vec<ServerStatus>,
    /// The type and version of the service, if known.
    #[serde(default)]
    pub service: Option<CoordinationService>,
    /// The ZooKeeper servers, as observed by the leader. Not set for a keeper, without a leader, in the first
    /// seconds of a term, or if the leader runs a release before 0.6.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ensemble: Option<Box<EnsembleStatus>>,
    /// The IP addresses of the configured servers that belong to the responding node's machine, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub local_servers: Option<Vec<String>>,
    /// True if the clocks are compared with a majority of the nodes' clocks instead of the service's clock.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_clock_majority: bool,
    /// The offset of the service's clock from that majority, in milliseconds. Positive if the service's clock
    /// is ahead. Set only if the offset exceeds `tasks.clock_offset_max`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_off_ms: Option<i64>,
}

/// The status of one server of the coordination service, as observed by one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ServerStatus {
    /// The address of the server, as `HOST:PORT`.
    pub address: String,
    /// The result of the last probe.
    pub state: ServerState,
    /// The reason why TLS failed, if it did. The state is then `closes`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_error: Option<String>,
}

/// The result of probing a server of the coordination service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ServerState {
    /// The server is serving requests.
    #[strum(to_string = "is serving requests")]
    Serves,
    /// The server is running but not serving requests, because its ensemble has no quorum or the server is partitioned from the
    /// ensemble.
    #[strum(to_string = "is running but has no quorum")]
    NoQuorum,
    /// The connection was refused: no process is listening on the port.
    #[strum(to_string = "refuses connections")]
    Refuses,
    /// The server closes connections immediately.
    #[strum(to_string = "closes connections immediately")]
    Closes,
    /// The server accepts connections but does not respond.
    #[strum(to_string = "accepts connections but does not respond")]
    Silent,
    /// The host does not respond: it is down, or packets are being dropped.
    #[strum(to_string = "does not respond")]
    NoAnswer,
    /// The responding node has no route to the server.
    #[strum(to_string = "is unreachable (no route to host)")]
    NoRoute,
    /// The server's host name cannot be resolved.
    #[strum(to_string = "cannot be resolved")]
    UnknownName,
}

/// The type and version of the coordination service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct CoordinationService {
    /// The type of the service: keeper, standalone ZooKeeper or ZooKeeper ensemble.
    pub kind: CoordinationKind,
    /// The version reported by the service.
    pub version: String,
    /// Whether the service tolerates the loss of a machine.
    pub highly_available: bool,
}

impl CoordinationService {
    /// Creates a description of a service. Only an ensemble is considered highly available.
    pub fn new(kind: CoordinationKind, version: impl Into<String>) -> Self {
        Self { kind, version: version.into(), highly_available: kind == CoordinationKind::Ensemble }
    }
}

/// Formats a human-readable description, with a warning if the service runs on a single machine.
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
            " (one machine, not highly available; use a ZooKeeper ensemble for high availability)"
        })
    }
}

/// The type of a coordination service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum CoordinationKind {
    /// A keeper embedded in the responding node's process.
    EmbeddedKeeper,
    /// A keeper running as a separate process or embedded in another node.
    Keeper,
    /// A single ZooKeeper server.
    StandaloneZookeeper,
    /// An ensemble of several ZooKeeper servers.
    Ensemble,
}

/// A ZooKeeper limit that restricts the growth of the task log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum LogLimit {
    /// A quota limits the task log to less than its configured budget.
    #[strum(to_string = "a ZooKeeper quota limits the task log to less than its budget")]
    Quota,
    /// A quota currently allows no more znodes, so new tasks are rejected.
    #[strum(to_string = "a ZooKeeper quota prevents the task log from creating more znodes")]
    QuotaNodes,
    /// A quota is exceeded, so ZooKeeper rejects all writes.
    #[strum(to_string = "ZooKeeper rejects the leader's writes because a quota is exceeded")]
    QuotaExceeded,
    /// The next segment of the task log exceeds the maximum request size of the servers.
    #[strum(to_string = "ZooKeeper closes the connection because the leader's write exceeds jute.maxbuffer")]
    RequestBytes,
}

impl LogLimit {
    /// Returns `true` if ZooKeeper rejects all writes until an operator changes its settings.
    pub fn refuses(self) -> bool {
        match self {
            Self::Quota | Self::QuotaNodes => false,
            Self::QuotaExceeded | Self::RequestBytes => true,
        }
    }
}

/// The status of the task log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct LogStatus {
    /// The total size of the log in the coordination service, in bytes.
    pub bytes: u64,
    /// The size of the live records, in bytes.
    pub live_bytes: u64,
    /// The maximum size of the log, in bytes. This is the configured budget, or less if a quota applies.
    pub budget_bytes: u64,
    /// The number of segments.
    pub segments: u64,
    /// The ZooKeeper limit on the log, if it is lower than the configured budget.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<LogLimit>,
    /// The portion of `live_bytes` used by the idempotency keys of purged tasks. Not set if the leader runs a release before
    /// 0.3.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_bytes: Option<u64>,
}

/// Returns `true` if the leader responds to requests and commits changes. `log` is `None` if the leader has not reported it.
pub fn is_serving(log: Option<&LogStatus>, stalls: Option<&Stalls>) -> bool {
    log.is_some_and(|log| !log.limit.is_some_and(LogLimit::refuses))
        && stalls.is_none_or(|stalls| stalls.commit_ms.is_none() && stalls.requests_ms.is_none())
}

/// Returns the use of the log's budget in percent. It is rounded, because a log is full as soon as the next task does not fit.
/// A log without a budget is full.
pub fn log_percent(log: &LogStatus) -> u64 {
    log.live_bytes.saturating_mul(200).checked_div(log.budget_bytes).map_or(100, |halves| halves.div_ceil(2))
}

/// Returns the size of the log's idempotency keys if they are at least half of its live records.
pub fn dominant_key_bytes(log: &LogStatus) -> Option<u64> {
    log.key_bytes.filter(|bytes| *bytes > 0 && *bytes >= log.live_bytes / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_use_of_the_budget_is_rounded_and_a_log_without_a_budget_is_full() {
        let percent = |live_bytes, budget_bytes| {
            let bytes = live_bytes;
            log_percent(&LogStatus {
                bytes,
                live_bytes,
                budget_bytes,
                segments: 1,
                limit: None,
                key_bytes: None,
            })
        };
        assert_eq!([percent(994, 1_000), percent(996, 1_000), percent(1_243, 0)], [99, 100, 100]);
    }
}
