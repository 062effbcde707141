//! The published state of a quorum.

use std::collections::BTreeMap;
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

/// Whether this node leads, and what it has to do because of that.
#[derive(Clone, Debug, strum::Display)]
#[strum(serialize_all = "snake_case")]
pub enum Role {
    /// The node does not lead.
    Follower,
    /// The node leads. Once [`View::term_recorded`] is set, it has to start its work as the leader and then call
    /// [`Handle::serving`](crate::Handle::serving), or else it has to resign after some time.
    Elected(Term),
    /// The node leads, but has lost its connection to ZooKeeper or its lease has lapsed. It must not start anything
    /// until the role is [`Role::Elected`] again, but should keep what it needs to continue the same term.
    Suspended(Term),
    /// The node is giving up leadership. It has to end everything that it started as the leader, and then call
    /// [`Handle::effects_ended`](crate::Handle::effects_ended), even if it had not started anything.
    Resigning(Term),
}

impl Role {
    /// The node's term of leadership, even if it is suspended or being given up; `None` for a follower.
    pub fn term(&self) -> Option<&Term> {
        match self {
            Self::Follower => None,
            Self::Elected(term) | Self::Suspended(term) | Self::Resigning(term) => Some(term),
        }
    }
}

/// Whether a node can lead at present.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// The node can start the work of a leader at once.
    Ready,
    /// The node cannot lead.
    NotReady {
        /// The reason, as text for people.
        why: String,
    },
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Number that ZooKeeper assigned when the node joined. Of two members, the one that joined first has the lower
    /// number.
    pub sequence: u64,
    /// Path of the ZooKeeper node that makes the node a member.
    pub path: String,
    /// Name of the node.
    pub node: NodeId,
    /// Random id of the present run of the node's daemon.
    pub incarnation: Incarnation,
    /// Address of the node's RPC server.
    pub address: String,
    /// Labels of the node, by which tasks choose where to run.
    pub labels: BTreeMap<String, String>,
    /// Release of taskd that the node runs.
    pub version: String,
    /// Highest [level](proto::level) that the node supports: the newest features that it knows.
    pub level: u32,
    /// What the node tells of its credentials for ZooKeeper; equal credentials give equal text. `None` if it has none, or runs an
    /// older release.
    pub credentials: Option<String>,
    /// TLS state with which the node joined; a reload may have changed it since. `None` if it runs an older release.
    pub tls: Option<Arc<TlsState>>,
}

/// The present leader of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    /// Name of the node.
    pub node: NodeId,
    /// Address of the leader's RPC server.
    pub address: String,
    /// Random id of the present run of the leader's daemon.
    pub incarnation: Incarnation,
    /// Number that ZooKeeper assigned when the leader joined the cluster; see [`Member::sequence`].
    pub sequence: u64,
    /// Number of the leader's term. Every later term has a higher one.
    pub epoch: Epoch,
    /// True if the leader is known to have started its work. Other nodes learn of it within about a second.
    pub serving: bool,
    /// Id of the leader's ZooKeeper session, in hexadecimal.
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

/// Reason why this node leads but is not doing the work of a leader, and how long that may last.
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
    /// The node is giving up leadership and ends what it has started as the leader.
    Resigning {
        /// Reason for giving up, as a clause: "it hands over to n2".
        why: String,
        /// The node that is to take over, if one was named.
        to: Option<NodeId>,
        /// Deadline for ending everything. After it, another node may become the leader in any case.
        until: Instant,
        /// True if the deadline has passed and something is still running.
        overdue: bool,
    },
}

/// Time for which this node has been without a ZooKeeper session, and what it does to get another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sessionless {
    /// Time at which this node noticed that its session had ended.
    pub since: Instant,
    /// Number of attempts to join the cluster again, including the present one.
    pub tries: u64,
    /// Number of the session that has ended.
    pub(crate) last: Generation,
}

/// State of the cluster as this node knows it.
///
/// A change of the leader shows at once. Members, candidates and priorities may be out of date by about a minute if
/// this node does not lead, so call [`Handle::refresh`](crate::Handle::refresh) before displaying them.
#[derive(Clone, Debug)]
pub struct View {
    /// Time of this view, from which all durations in it count.
    pub as_of: Instant,
    /// Name of this node.
    pub node: NodeId,
    /// Present phase of this node's membership, from starting to stopped.
    pub phase: PhaseId,
    /// Number of this node's ZooKeeper session, counted up with each new one.
    pub generation: Generation,
    /// Id of the cluster; `None` until it is known.
    pub cluster: Option<ClusterId>,
    /// True if the cluster was created from a snapshot.
    pub is_restored: bool,
    /// True if the node has found a different cluster in ZooKeeper, and has not found its own since.
    pub is_replaced: bool,
    /// Present [level](proto::level) of the cluster, which says which features it uses. A node may learn of a new level
    /// with a delay, and then does without the new features for as long.
    pub level: u32,
    /// Id of the ZooKeeper session that makes this node a member; `None` without a session.
    pub session: Option<SessionId>,
    /// Link for calls on the session that makes this node a member. Ephemeral nodes that are created with it exist for
    /// as long as the membership. `None` while there is no session. Each new session has a new link.
    pub control: Option<Link>,
    /// Path of the ZooKeeper node that makes this node a member. If only a member may make some write, include a check
    /// of this path. The path changes with each session, and also if somebody deletes the ZooKeeper node.
    pub member: Option<String>,
    /// Session timeout that the ZooKeeper servers have granted, or the configured one before the first session.
    pub session_timeout: Duration,
    /// State of the connection to ZooKeeper.
    pub link: LinkState,
    /// Whether this node leads, and what it has to do because of that.
    pub role: Role,
    /// True once this node's term is recorded in the cluster's history and on its disk. A leader must not act before.
    pub term_recorded: bool,
    /// Whether this node can lead, as last reported to [`Handle::set_ready`](crate::Handle::set_ready).
    pub readiness: Readiness,
    /// This node as a member of the cluster; `None` before it has joined.
    pub me: Option<Member>,
    /// Members of the cluster, in the order in which they joined.
    pub members: Vec<Member>,
    /// Nodes that have left the cluster and are still remembered. Empty unless this node leads.
    pub absent: Vec<AbsentNode>,
    /// Members that the others deny, or that lack required TLS.
    pub exclusions: Exclusions,
    /// Names of the candidates for leadership, in the order in which they may claim it. Nodes that have recently failed
    /// as a leader come last.
    pub candidates: Vec<NodeId>,
    /// The same candidates, with the reasons for their order.
    pub line: Vec<Place>,
    /// Reports of the candidates about their connections. Empty unless the leader or a former leader is impaired.
    pub reports: BTreeMap<NodeId, Reach>,
    /// Nodes that may not lead at present because they have recently failed as a leader, and for how much longer.
    pub held_down: Vec<(NodeId, Duration)>,
    /// Priorities for leading that were set. All other nodes have priority 0.
    pub priorities: BTreeMap<NodeId, i32>,
    /// Recent terms of leadership, and nodes that have failed as a leader.
    pub terms: Terms,
    /// The present leader, if one is known.
    pub leader: Option<Leader>,
    /// Time since which this node has known of no leader; `None` while there is one.
    pub leaderless_since: Option<Instant>,
    /// Time at which this node learned of the present leader; `None` while there is none.
    pub leader_since: Option<Instant>,
    /// Node to which this node hands over the leadership soon, because that node is preferred. `None` if there is no such
    /// node, or this node does not lead.
    pub successor: Option<NodeId>,
    /// Reason why this node leads but is not doing the work of a leader; `None` if it is, or does not lead.
    pub pause: Option<Pause>,
    /// What this node does to get a new ZooKeeper session; `None` while it has one.
    pub sessionless: Option<Sessionless>,
    /// Reason why the cluster has no working leader, in one sentence without a full stop.
    pub why_no_leader: Option<String>,
    /// Fencing token of the latest term that this node has heard of. A request with a lower token comes from an earlier
    /// leader and has to be refused. `None` before any term is known.
    pub seen_token: Option<FencingToken>,
    /// Problem because of which no node can lead until somebody solves it, and what to do.
    pub obstacle: Option<Advice>,
    /// Unresolved rollback of the cluster's state, which is also the [`obstacle`](Self::obstacle).
    pub rollback: Option<Rollback>,
    /// Reason why this node cannot write the present epoch to its disk. It neither leads nor runs tasks meanwhile.
    pub unrecorded: Option<String>,
    /// Problem of this node alone, as text for people.
    pub trouble: Option<String>,
    /// Problem that a person has to solve before this node can join the cluster again, and what to do.
    pub barrier: Option<Advice>,
    /// Reason why every client of the ZooKeeper servers can use the cluster's data although nodes have credentials, and what to do.
    pub exposed: Option<Advice>,
    /// Milliseconds by which this node's clock is ahead of the ZooKeeper servers', or behind if negative. `None` while
    /// the difference is permitted.
    pub clock_off_ms: Option<i64>,
}

impl View {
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
