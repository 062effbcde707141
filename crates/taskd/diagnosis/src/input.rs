//! A snapshot of a node's view of the cluster as plain data, which is the only input of the diagnosis.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::archive::ArchiveStatus;
use proto::ensemble::EnsembleStatus;
use proto::failsafe::FailsafeStatus;
use proto::finding::{Advice, Finding, StalledWork};
use proto::operate::{Annotation, Drain};
use proto::schedule::SchedulesAhead;
use proto::status::{
    AbsentNode, CoordinationKind, FenceStatus, LogStatus, MemberStatus, ServerStatus, Stalls,
};
use proto::{Epoch, NodeId};

/// This node's view of the cluster at the time of a status request. Durations are relative to that time.
#[derive(Clone, Debug)]
pub struct StatusInput {
    /// The node that responds.
    pub node: NodeId,
    /// This node's wall clock, in milliseconds since 1970.
    pub wall_ms: u64,
    /// True if the other members were also queried for their state.
    pub members_queried: bool,
    /// State of this node.
    pub own: Own,
    /// State of this node's connection to the coordination service.
    pub link: Link,
    /// The node that is recorded as the leader in ZooKeeper.
    pub leader: Option<Holder>,
    /// The member that reports itself as the serving leader, and its epoch.
    pub serving: Option<(NodeId, Epoch)>,
    /// Time for which no leader has been recorded.
    pub leaderless_for: Option<Duration>,
    /// The candidates, in the order in which they would lead.
    pub line: Vec<InLine>,
    /// The reason why no node can become the leader until an operator intervenes.
    pub obstacle: Option<Advice>,
    /// Unresolved rollback of the cluster's state.
    pub rollback: Option<Rollback>,
    /// The reason why this node cannot write the current epoch to its disk.
    pub unrecorded: Option<String>,
    /// One row for each member.
    pub members: Vec<MemberStatus>,
    /// The reasons why queries to members were rejected, by member address.
    pub rejections: BTreeMap<String, String>,
    /// Members that the others deny, or that lack required TLS.
    pub excluded: Vec<Excluded>,
    /// The reason why every ZooKeeper client can access the cluster's data although the nodes have credentials, with a hint.
    pub exposed: Option<Advice>,
    /// The cluster's feature level, which increases when an upgrade is finished.
    pub level: u32,
    /// Attempts on lost nodes that wait for their fence to expire.
    pub fences: Vec<FenceStatus>,
    /// Set while an operator has paused the cluster, so that no new task starts.
    pub paused: Option<Annotation>,
    /// The task kinds that an operator has paused.
    pub paused_kinds: BTreeMap<String, Annotation>,
    /// Nodes that get no new tasks because an operator has drained them.
    pub drained: BTreeMap<NodeId, Drain>,
    /// Nodes that an operator has taken out of service, so that they may be switched off at any time.
    pub maintenance: BTreeSet<NodeId>,
    /// Schedules that wait because a former leader's clock was ahead.
    pub schedules_ahead: Option<SchedulesAhead>,
    /// Schedules and tasks that do not start, as the leader reports them.
    pub stalled_work: Option<StalledWork>,
    /// Problems of notification targets, as the leader reports them.
    pub notification_problems: Vec<TargetProblem>,
    /// Former members that are now absent. Empty if the leader did not respond.
    pub absent: Vec<AbsentNode>,
    /// Absent nodes whose heartbeats still reach the leader.
    pub sessionless: Vec<NodeId>,
    /// Size and limits of the task log, as the leader reports them.
    pub log: Option<LogStatus>,
    /// Failures that keep the leader from making progress, as it reports them, and the stalled components of all members.
    pub stalls: Stalls,
    /// The archive of each member that has responded, or `None` if the member has no archive.
    pub archives: BTreeMap<NodeId, Option<ArchiveStatus>>,
    /// Nodes that have joined repeatedly.
    pub flapping: Vec<Flapping>,
    /// State of failsafe mode on this node, without regard to absent members.
    pub failsafe: Option<FailsafeStatus>,
    /// Time for which each pending node has been waiting for its admission to the roster.
    pub pending_for: BTreeMap<NodeId, Duration>,
    /// State of the virtual IPs.
    pub vips: Vips,
    /// Timeouts of this node.
    pub timing: Timing,
    /// The coordination service.
    pub service: Service,
    /// The daemon's systemd unit, if it was started by systemd.
    pub unit: Option<String>,
}

/// A problem of a notification target.
#[derive(Clone, Debug)]
pub struct TargetProblem {
    /// The description and the hint.
    pub finding: Finding,
    /// True if the problem degrades the cluster. Otherwise it is a note.
    pub degrades: bool,
}

/// A member that neither leads nor accepts tasks because of the members' TLS settings.
#[derive(Clone, Debug)]
pub struct Excluded {
    /// Name of the node.
    pub node: NodeId,
    /// Address of the node's RPC server.
    pub address: String,
    /// True if the member is the node that responds.
    pub is_own: bool,
    /// The cause, as a clause that follows the node's name.
    pub problem: String,
    /// Advice for the operator.
    pub hint: String,
}

/// A rollback of the cluster's state, from which the cluster has not resumed yet.
#[derive(Clone, Debug)]
pub struct Rollback {
    /// Description of the rollback.
    pub problem: String,
    /// The command that accepts the loss.
    pub command: &'static str,
    /// Time until the cluster resumes. `None` until an operator has accepted the loss.
    pub resumes_in: Option<Duration>,
}

/// Messages about the state of the virtual IPs.
#[derive(Clone, Debug, Default)]
pub struct Vips {
    /// Virtual IP services that are down or blocked, each with a hint.
    pub findings: Vec<VipProblem>,
    /// Remarks that are not problems.
    pub notes: Vec<String>,
    /// Nodes that hold a virtual IP service, each with the service's name.
    pub holders: Vec<(NodeId, String)>,
}

/// A problem of a virtual IP service.
#[derive(Clone, Debug)]
pub struct VipProblem {
    /// Description of the problem.
    pub message: String,
    /// Advice for the operator.
    pub hint: Option<String>,
    /// The command in `hint`, if it can be run on any machine.
    pub command: Option<String>,
}

/// State of the responding node.
#[derive(Clone, Debug, Default)]
pub struct Own {
    /// True if this node may lead.
    pub eligible: bool,
    /// Activities in progress, each with its duration so far.
    pub busy: Vec<(Work, Duration)>,
    /// Number of failed attempts to join the cluster since this node last joined it.
    pub joins_failed: u32,
    /// Reason why this node cannot join or lead at the moment.
    pub last_error: Option<String>,
    /// A problem that an operator must solve before this node can join, with a hint.
    pub barrier: Option<Advice>,
    /// The shutdown of this node, if it has started.
    pub ending: Option<EndingFor>,
    /// The component that blocks its thread, if any.
    pub wedged: Option<WedgedFor>,
    /// This node's term, if it was elected.
    pub term: Option<OwnTerm>,
}

/// A long-running step of a node's startup, recovery or shutdown, such as joining the cluster. The display name of each variant
/// completes the phrase "the node is".
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
pub enum Work {
    /// Starting the embedded keeper.
    #[strum(to_string = "starting the embedded keeper")]
    StartKeeper,
    /// Starting the runner.
    #[strum(to_string = "starting the runner")]
    BootRunner,
    /// Removing addresses that an earlier daemon left.
    #[strum(to_string = "removing leftover addresses")]
    CleanVips,
    /// Joining the cluster.
    #[strum(to_string = "joining the cluster")]
    Join,
    /// Recovering the task database.
    #[strum(to_string = "recovering the task database")]
    Recover,
    /// Stopping the dispatcher.
    #[strum(to_string = "stopping the dispatcher")]
    EndDispatcher,
    /// Stopping the runner.
    #[strum(to_string = "draining the runner")]
    DrainRunner,
    /// Releasing virtual IPs.
    #[strum(to_string = "releasing its virtual IPs")]
    ReleaseVips,
    /// Leaving the cluster.
    #[strum(to_string = "leaving the quorum")]
    LeaveQuorum,
    /// Stopping the embedded keeper.
    #[strum(to_string = "stopping the embedded keeper")]
    StopKeeper,
}

/// A shutdown of this node that is in progress.
#[derive(Clone, Debug)]
pub struct EndingFor {
    /// Time since the shutdown started.
    pub since: Duration,
    /// Time until the process exits at the latest.
    pub left: Duration,
    /// The failure that caused the shutdown, or `None` if it was requested.
    pub failure: Option<String>,
}

/// A component that blocks its thread.
#[derive(Clone, Debug)]
pub struct WedgedFor {
    /// Name of the component.
    pub component: String,
    /// Phase in which the component is blocked.
    pub phase: String,
    /// Time for which the component has been blocked.
    pub since: Duration,
    /// Time until the watchdog terminates the process.
    pub left: Duration,
}

/// This node's current term as the elected leader.
#[derive(Clone, Debug)]
pub struct OwnTerm {
    /// Epoch of the term.
    pub epoch: Epoch,
    /// State of the term.
    pub state: TermState,
}

/// State of this node's term as the leader.
#[derive(Clone, Debug)]
pub enum TermState {
    /// The leader serves requests.
    Serving,
    /// The new leader is reading the task log. It resigns if it makes no progress for `left`.
    Recovering {
        /// Time until the deadline of this state.
        left: Duration,
    },
    /// The lease has expired, and the leader waits to renew it.
    Suspended {
        /// Time since the suspension began.
        since: Duration,
        /// Time until the deadline of this state.
        left: Duration,
    },
    /// The leader is resigning.
    Resigning {
        /// Reason for the resignation.
        why: String,
        /// The successor, if this is a handover.
        to: Option<NodeId>,
        /// Time until the deadline of this state.
        left: Duration,
        /// True if the term's work has not stopped by its deadline.
        overdue: bool,
    },
}

/// State of the connection to the coordination service.
#[derive(Clone, Debug)]
pub enum Link {
    /// This node has not joined the cluster since it started.
    Never,
    /// The session is connected.
    Connected,
    /// The connection has been lost for this time.
    Lost(Duration),
    /// The session has expired or was closed, and this node is joining the cluster again.
    Over {
        /// Reason why the session is over.
        why: String,
        /// Time since the session was lost.
        since: Duration,
        /// Number of attempts to join again.
        tries: u64,
    },
}

/// The node that is recorded as the leader in ZooKeeper.
#[derive(Clone, Debug)]
pub struct Holder {
    /// ID of the node.
    pub node: NodeId,
    /// `HOST:PORT` of the node.
    pub address: String,
    /// Epoch of the node's term.
    pub epoch: Epoch,
    /// True if the node appears to be serving, based on the information that is available without querying it.
    pub serving: bool,
    /// Time since this node learned of the election.
    pub known_for: Duration,
    /// Time for which the recorded leader has not responded to this node.
    pub silent_for: Option<Duration>,
    /// True if the leader reports in ZooKeeper that it cannot reach all members.
    pub misses_members: bool,
}

/// A candidate for the leadership. Candidates are listed in the order in which they would lead.
#[derive(Clone, Debug)]
pub struct InLine {
    /// ID of the candidate.
    pub node: NodeId,
    /// Remaining time for which the candidate may not lead, after it failed as the leader.
    pub held_down: Option<Duration>,
    /// Time until the candidate may claim the leadership.
    pub claims_in: Option<Duration>,
    /// Number of consecutive failed terms, and the reason for the latest failure.
    pub failed: Option<(u32, String)>,
}

/// A node that has joined the cluster several times within a short time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flapping {
    /// ID of the node.
    pub node: NodeId,
    /// Number of joins within `span`, not counting the first.
    pub again: usize,
    /// Time since the first of these joins.
    pub span: Duration,
}

/// Timeouts and intervals that the messages refer to.
#[derive(Clone, Debug)]
pub struct Timing {
    /// The granted session timeout; before a session exists, the requested one.
    pub session: Duration,
    /// The requested session timeout.
    pub session_requested: Duration,
    /// `tickTime` of the coordination service, as configured on this node.
    pub tick: Duration,
    /// Time within which a new leader has to start serving.
    pub serve: Duration,
}

/// The coordination service: ZooKeeper, or the embedded service.
#[derive(Clone, Debug)]
pub struct Service {
    /// True if the service runs inside this node.
    pub embedded: bool,
    /// Kind of the service, once known.
    pub kind: Option<CoordinationKind>,
    /// Addresses of the servers, `HOST:PORT,…`.
    pub hosts: String,
    /// ZooKeeper path under which the cluster keeps its data.
    pub root: String,
    /// State of each server. Empty if the servers were not queried.
    pub servers: Vec<ServerStatus>,
    /// True if the connections to the servers use TLS.
    pub tls: bool,
    /// The ZooKeeper servers, as the leader reports them.
    pub ensemble: Option<Box<EnsembleStatus>>,
    /// True if a majority of the nodes' clocks is the reference instead of the service's clock.
    pub has_clock_majority: bool,
    /// The milliseconds by which the service's clock is ahead of that majority, if they exceed the limit.
    pub clock_off_ms: Option<i64>,
}

impl StatusInput {
    /// Returns the status of the member `node`.
    pub(crate) fn member(&self, node: &NodeId) -> Option<&MemberStatus> {
        self.members.iter().find(|member| member.node == *node)
    }

    /// Returns the leader and its epoch if a leader serves, as far as this node knows.
    pub(crate) fn serving_leader(&self) -> Option<(&NodeId, Epoch)> {
        // A leader may not have noticed yet that a rollback has deposed it.
        if self.rollback.is_some() && self.is_connected() {
            return None;
        }
        if let Some((node, epoch)) = &self.serving {
            return Some((node, *epoch));
        }
        // If the members were not queried, fall back to the recorded leader.
        let leader = self.leader.as_ref()?;
        let reported =
            !self.members_queried && self.is_connected() && leader.serving && leader.node != self.node;
        reported.then_some((&leader.node, leader.epoch))
    }

    pub(crate) fn is_connected(&self) -> bool {
        matches!(self.link, Link::Connected)
    }
}
