//! The published state of a quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use clock::Instant;
use coord::{Link, LinkState, SessionId, Term};
use election::{Generation, Reach, Terms};
use proto::finding::Advice;
use proto::level::Levels;
use proto::status::AbsentNode;
use proto::{ClusterId, Epoch, FencingToken, Incarnation, NodeId};
use tokio::sync::watch;

use crate::exclusion::{Exclusions, TlsState};
use crate::phase::PhaseId;
use crate::rollback::Rollback;

/// This node's role in the election, which determines what the daemon must do.
#[derive(Clone, Debug, strum::Display)]
#[strum(serialize_all = "snake_case")]
pub enum Role {
    /// The node does not lead.
    Follower,
    /// The node leads. Once [`View::term_recorded`] is set, it must start its work as the leader and then call
    /// [`Handle::serving`](crate::Handle::serving) before the deadline, or else it resigns.
    Elected(Term),
    /// The node leads, but has lost its connection to ZooKeeper or its lease has lapsed. It must not start any work until the
    /// role is [`Role::Elected`] again, but should retain the state that it needs to continue the same term.
    Suspended(Term),
    /// The node is resigning. It must stop all of its work as the leader and then call
    /// [`Handle::effects_ended`](crate::Handle::effects_ended), even if it started none.
    Resigning(Term),
}

impl Role {
    /// Returns the node's term, even if it is suspended or resigning; `None` for a follower.
    pub fn term(&self) -> Option<&Term> {
        match self {
            Self::Follower => None,
            Self::Elected(term) | Self::Suspended(term) | Self::Resigning(term) => Some(term),
        }
    }
}

/// Whether a node can currently lead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// The node can start serving as the leader immediately.
    Ready,
    /// The node cannot lead.
    NotReady {
        /// A human-readable reason.
        why: String,
    },
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Number that ZooKeeper assigned when the node joined. Of two members, the one that joined first has the lower
    /// number.
    pub sequence: u64,
    /// Path of the node's member znode.
    pub path: String,
    /// Name of the node.
    pub node: NodeId,
    /// Random ID of the current run of the node's daemon.
    pub incarnation: Incarnation,
    /// Address of the node's RPC server.
    pub address: String,
    /// Labels of the node, used for task placement.
    pub labels: BTreeMap<String, String>,
    /// Release of taskd that the node runs.
    pub version: String,
    /// Highest [feature level](proto::level) that the node supports.
    pub level: u32,
    /// Fingerprint of the node's ZooKeeper credentials; equal credentials have equal fingerprints. `None` if the node has none,
    /// or runs an older release.
    pub credentials: Option<String>,
    /// TLS state with which the node joined; a reload may have changed it since. `None` if it runs an older release.
    pub tls: Option<Arc<TlsState>>,
}

/// The current leader of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    /// Name of the node.
    pub node: NodeId,
    /// Address of the leader's RPC server.
    pub address: String,
    /// Random ID of the current run of the leader's daemon.
    pub incarnation: Incarnation,
    /// Number that ZooKeeper assigned when the leader joined the cluster; see [`Member::sequence`].
    pub sequence: u64,
    /// Number of the leader's term. Every later term has a higher one.
    pub epoch: Epoch,
    /// True if the leader is known to be serving. Other nodes observe this within about a second.
    pub serving: bool,
    /// ID of the leader's ZooKeeper session, in hexadecimal.
    pub session: String,
}

/// A candidate for leadership, and when it may become the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    /// Name of the node.
    pub node: NodeId,
    /// Priority of the node. The candidate with the highest priority leads.
    pub priority: i32,
    /// Number that ZooKeeper assigned when the node joined. Among candidates of the same priority, the one with the
    /// lowest number leads.
    pub sequence: u64,
    /// Time until the node may lead again, counted from [`View::as_of`]. `None` unless it has recently failed as a
    /// leader.
    pub held_down: Option<Duration>,
    /// Time until it is the node's turn to claim leadership, counted from [`View::as_of`]. Zero if it may do so now,
    /// `None` while there is a leader.
    pub claims_in: Option<Duration>,
}

/// Reason why this node holds a term but is not serving, with the applicable deadline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pause {
    /// The node was elected and is still starting its work.
    Recovering {
        /// Time at which the node has to resign if it is still starting. It then counts as failed.
        by: Instant,
    },
    /// The node has lost its connection to ZooKeeper, or its lease has lapsed.
    Suspended {
        /// Time at which the connection or the lease was lost.
        since: Instant,
        /// Time at which the node has to resign if nothing changes.
        until: Instant,
    },
    /// The node is resigning, and is stopping its work as the leader.
    Resigning {
        /// Reason for resigning, as a clause: "it is handing over to n2".
        why: String,
        /// The node that is to take over, if one was named.
        to: Option<NodeId>,
        /// Deadline for stopping all work. After it, another node may become the leader regardless.
        until: Instant,
        /// True if the deadline has passed and work is still running.
        overdue: bool,
    },
}

/// The period in which this node has no ZooKeeper session, and its attempts to rejoin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sessionless {
    /// Time at which this node noticed that its session had ended.
    pub since: Instant,
    /// Number of attempts to rejoin the cluster, including the current one.
    pub tries: u64,
    /// Number of the session that has ended.
    pub(crate) last: Generation,
}

/// This node's view of the cluster.
///
/// A change of leader appears immediately. Members, candidates and priorities may be about a minute out of date if this node does
/// not lead, so call [`Handle::refresh`](crate::Handle::refresh) before displaying them.
#[derive(Clone, Debug)]
pub struct View {
    /// Time of this view, from which all durations in it count.
    pub as_of: Instant,
    /// Name of this node.
    pub node: NodeId,
    /// Current phase of this node's membership, from starting to stopped.
    pub phase: PhaseId,
    /// Number of this node's ZooKeeper session, incremented with each new one.
    pub generation: Generation,
    /// ID of the cluster; `None` until it is known.
    pub cluster: Option<ClusterId>,
    /// True if the cluster was created from a snapshot.
    pub is_restored: bool,
    /// True if the node has found a different cluster in ZooKeeper, and has not found its own since.
    pub is_replaced: bool,
    /// Current [level](proto::level) of the cluster, which determines the features that it uses. A node may observe a new level
    /// late, and does not use the new features until then.
    pub level: u32,
    /// ID of the ZooKeeper session that makes this node a member; `None` without a session.
    pub session: Option<SessionId>,
    /// Link for calls on the session that makes this node a member. Ephemeral znodes that are created with it exist for as long
    /// as the membership. `None` while there is no session. Each new session has a new link.
    pub control: Option<Link>,
    /// Path of this node's member znode. A write that only members may make should include a check of this path. The path changes
    /// with each session, and also if the znode is deleted externally.
    pub member: Option<String>,
    /// Session timeout that the ZooKeeper servers have granted, or the configured one before the first session.
    pub session_timeout: Duration,
    /// State of the connection to ZooKeeper.
    pub link: LinkState,
    /// This node's role in the election.
    pub role: Role,
    /// True once this node's term is recorded in the cluster's history and on its disk. A leader must not act until then.
    pub term_recorded: bool,
    /// Whether this node can lead, according to [`Handle::set_ready`](crate::Handle::set_ready), its marks and any exclusion.
    pub readiness: Readiness,
    /// This node as a member of the cluster; `None` before it has joined.
    pub me: Option<Member>,
    /// Members of the cluster, in the order in which they joined.
    pub members: Vec<Member>,
    /// Recorded nodes that have left the cluster. Empty unless this node leads. A node in maintenance counts as stopped.
    pub absent: Vec<AbsentNode>,
    /// The nodes in maintenance; `None` until they have been read.
    pub maintenance: Option<BTreeSet<NodeId>>,
    /// Members that the others deny, or that lack required TLS.
    pub exclusions: Exclusions,
    /// Names of the candidates for leadership, in the order in which they may claim it. Nodes that have recently failed
    /// as a leader come last.
    pub candidates: Vec<NodeId>,
    /// The same candidates, with the reasons for their order.
    pub line: Vec<Place>,
    /// Reports of the candidates about their connections. Empty unless the leader or a former leader is impaired.
    pub reports: BTreeMap<NodeId, Reach>,
    /// Nodes that may not currently lead because they have recently failed as a leader, each with the remaining time.
    pub held_down: Vec<(NodeId, Duration)>,
    /// Election priorities that were set. All other nodes have priority 0.
    pub priorities: BTreeMap<NodeId, i32>,
    /// Recent terms of leadership, and nodes that have failed as a leader.
    pub terms: Terms,
    /// The current leader, if one is known.
    pub leader: Option<Leader>,
    /// Time since which this node has known of no leader; `None` while there is one.
    pub leaderless_since: Option<Instant>,
    /// Time at which this node first observed the current leader; `None` while there is none.
    pub leader_since: Option<Instant>,
    /// Node to which this node will soon hand over leadership, because that node is preferred or less impaired. `None` if there
    /// is no such node, or this node does not lead.
    pub successor: Option<NodeId>,
    /// Reason why this node holds a term but is not serving; `None` if it is serving or does not lead.
    pub pause: Option<Pause>,
    /// This node's attempts to get a new ZooKeeper session; `None` while it has one.
    pub sessionless: Option<Sessionless>,
    /// Reason why the cluster has no serving leader, as one sentence without a final period.
    pub why_no_leader: Option<String>,
    /// Fencing token of the latest term that this node has observed. A request with a lower token comes from an earlier leader
    /// and must be rejected. `None` before any term is known.
    pub seen_token: Option<FencingToken>,
    /// Problem that prevents every node from leading until an operator resolves it, with a hint.
    pub obstacle: Option<Advice>,
    /// Unresolved rollback of the cluster's state, which is also the [`obstacle`](Self::obstacle).
    pub rollback: Option<Rollback>,
    /// Reason why this node cannot write the current epoch to its disk. It neither leads nor runs tasks meanwhile.
    pub unrecorded: Option<String>,
    /// A human-readable description of a problem that affects only this node.
    pub last_error: Option<String>,
    /// Problem that an operator must resolve before this node can rejoin the cluster, with a hint.
    pub barrier: Option<Advice>,
    /// Reason why the cluster's data is unprotected although nodes have credentials, or why a member conflicts with the existing
    /// protection, with a hint.
    pub exposed: Option<Advice>,
    /// Milliseconds by which this node's clock is ahead of the reference, or behind if negative. `None` while
    /// the difference is permitted.
    pub clock_off_ms: Option<i64>,
    /// True if the reference is a majority of the nodes' clocks, and false if it is the ZooKeeper servers'
    /// clock.
    pub has_clock_majority: bool,
    /// Like [`clock_off_ms`](Self::clock_off_ms), for the ZooKeeper servers' clock. `None` without a
    /// majority.
    pub service_clock_off_ms: Option<i64>,
}

impl View {
    /// Returns true if the node is known to be in maintenance.
    pub fn is_in_maintenance(&self, node: &NodeId) -> bool {
        self.maintenance.as_ref().is_some_and(|nodes| nodes.contains(node))
    }

    /// Returns the level of the cluster, and the highest level that each member supports.
    pub fn levels(&self) -> Levels {
        Levels { cluster: self.level, members: self.members.iter().map(crate::upgrade::level_of).collect() }
    }
}

/// Publishes new versions of the [`View`], and logs each change of phase.
#[derive(Clone, Debug)]
pub(crate) struct Publisher(Arc<watch::Sender<Arc<View>>>);

impl Publisher {
    pub(crate) fn new(first: View) -> Self {
        Self(Arc::new(watch::channel(Arc::new(first)).0))
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<View>> {
        self.0.subscribe()
    }

    pub(crate) fn get(&self) -> Arc<View> {
        self.0.borrow().clone()
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut View)) {
        self.0.send_modify(|view| change(Arc::make_mut(view)));
    }

    pub(crate) fn phase(&self, phase: PhaseId, now: Instant) {
        self.update(|view| {
            tracing::info!("quorum state change: {} -> {phase}", view.phase);
            view.phase = phase;
            view.as_of = now;
        });
    }
}
