//! A node's knowledge at one moment, as plain data: the only input of the status sentences.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use clock::Instant;
use coord::LinkState;
use proto::operate::{Drain, Said};
use proto::schedule::SchedulesAhead;
use proto::status::{AbsentNode, CoordinationKind, FenceStatus, LogStatus, MemberStatus, ServerStatus};
use proto::{Epoch, NodeId};
use quorum::{Pause, Role, View};

use super::Identity;
use super::peer_history::Flapping;
use crate::supervisor::node_state::{NodeState, Work};

/// Everything that this node knows about the cluster when it is asked for the status. Durations count from that moment.
#[derive(Clone, Debug)]
pub(super) struct StatusInput {
    pub(super) node: NodeId,
    /// This node's wall clock, in milliseconds since 1970.
    pub(super) wall_ms: u64,
    /// True if the other members were asked for their state too.
    pub(super) asked: bool,
    pub(super) own: Own,
    pub(super) link: Link,
    /// The node that is recorded as the leader in ZooKeeper.
    pub(super) leader: Option<Holder>,
    /// The member that itself reports to serve as the leader, and its epoch.
    pub(super) serving: Option<(NodeId, Epoch)>,
    pub(super) leaderless_for: Option<Duration>,
    pub(super) line: Vec<InLine>,
    /// Reason why no node can become the leader until a person acts.
    pub(super) obstacle: Option<String>,
    /// Unresolved rollback of the cluster's state: its description, and the time until the cluster resumes if it is accepted.
    pub(super) rollback: Option<(String, Option<Duration>)>,
    /// Reason why this node cannot write the present epoch to its disk.
    pub(super) unrecorded: Option<String>,
    pub(super) members: Vec<MemberStatus>,
    /// What members that do not answer have said against it, by their addresses.
    pub(super) refusals: BTreeMap<String, String>,
    /// Reason why everybody can use the cluster's data in ZooKeeper although nodes have credentials, and what to do:
    /// "PROBLEM: REMEDY".
    pub(super) exposed: Option<String>,
    /// Number that stands for the newest features which the cluster may use. It rises when an upgrade is finished.
    pub(super) level: u32,
    pub(super) fences: Vec<FenceStatus>,
    /// Set while an operator has paused the cluster, so that no new task starts.
    pub(super) paused: Option<Said>,
    /// Nodes that get no new tasks because an operator has drained them.
    pub(super) drained: BTreeMap<NodeId, Drain>,
    pub(super) schedules_ahead: Option<SchedulesAhead>,
    /// Nodes that were members and are absent now. Empty if the leader did not answer.
    pub(super) absent: Vec<AbsentNode>,
    pub(super) log: Option<LogStatus>,
    pub(super) flapping: Vec<Flapping>,
    pub(super) vips: Vips,
    pub(super) timing: Timing,
    pub(super) service: Service,
    /// Systemd unit of the daemon, if this one has been started by systemd.
    pub(super) unit: Option<String>,
}

/// State of virtual IPs, as sentences ready to be shown.
#[derive(Clone, Debug, Default)]
pub(super) struct Vips {
    /// Virtual IP services that are down or blocked, each with a remedy.
    pub(super) findings: Vec<vip::Trouble>,
    pub(super) notes: Vec<String>,
    /// Nodes that hold a virtual IP service, each with the service's name.
    pub(super) holders: Vec<(NodeId, String)>,
}

/// State of the answering node itself.
#[derive(Clone, Debug, Default)]
pub(super) struct Own {
    pub(super) eligible: bool,
    pub(super) busy: Vec<(Work, Duration)>,
    /// Number of failed attempts to join the cluster since this node last joined it.
    pub(super) joins_failed: u32,
    pub(super) trouble: Option<String>,
    /// Problem that a person has to solve before this node can join, and what to do: "PROBLEM: REMEDY".
    pub(super) barrier: Option<String>,
    pub(super) ending: Option<EndingFor>,
    pub(super) wedged: Option<WedgedFor>,
    pub(super) term: Option<OwnTerm>,
}

#[derive(Clone, Debug)]
pub(super) struct EndingFor {
    pub(super) since: Duration,
    pub(super) left: Duration,
    pub(super) failure: Option<String>,
}

#[derive(Clone, Debug)]
pub(super) struct WedgedFor {
    pub(super) component: String,
    pub(super) phase: String,
    pub(super) since: Duration,
    pub(super) left: Duration,
}

/// This node's own term as the elected leader, while it lasts.
#[derive(Clone, Debug)]
pub(super) struct OwnTerm {
    pub(super) epoch: Epoch,
    pub(super) state: TermState,
}

#[derive(Clone, Debug)]
pub(super) enum TermState {
    Serving,
    /// The new leader reads the task log. If that takes longer than `left`, it resigns.
    Recovering {
        left: Duration,
    },
    Suspended {
        since: Duration,
        left: Duration,
    },
    Resigning {
        why: String,
        to: Option<NodeId>,
        left: Duration,
        overdue: bool,
    },
}

/// State of the connection to the coordination service.
#[derive(Clone, Debug)]
pub(super) enum Link {
    /// This node has not joined the cluster since it started.
    Never,
    Connected,
    Lost(Duration),
    /// The session has expired or was closed, and this node is joining the cluster again.
    Over {
        why: String,
        since: Duration,
        tries: u64,
    },
}

/// The node that is recorded as the leader in ZooKeeper.
#[derive(Clone, Debug)]
pub(super) struct Holder {
    pub(super) node: NodeId,
    pub(super) address: String,
    pub(super) epoch: Epoch,
    /// True if the node serves as the leader, as far as is known without asking it.
    pub(super) serving: bool,
    /// Time since this node learned of the election.
    pub(super) known_for: Duration,
    /// Time for which the recorded leader has not answered this node.
    pub(super) silent_for: Option<Duration>,
}

/// A candidate for the leadership. Candidates are listed in the order in which they would lead.
#[derive(Clone, Debug)]
pub(super) struct InLine {
    pub(super) node: NodeId,
    pub(super) held_down: Option<Duration>,
    pub(super) claims_in: Option<Duration>,
    /// Number of consecutive failures as the leader, and the reason of the newest.
    pub(super) failed: Option<(u32, String)>,
}

#[derive(Clone, Debug)]
pub(super) struct Timing {
    /// The granted session timeout; before a session exists, the requested one.
    pub(super) session: Duration,
    pub(super) session_asked: Duration,
    pub(super) tick: Duration,
    pub(super) serve: Duration,
}

/// The coordination service: ZooKeeper, or the embedded service.
#[derive(Clone, Debug)]
pub(super) struct Service {
    pub(super) embedded: bool,
    pub(super) kind: Option<CoordinationKind>,
    pub(super) hosts: String,
    /// ZooKeeper path under which the cluster keeps its data.
    pub(super) root: String,
    /// State of each server. Empty if the servers were not asked.
    pub(super) servers: Vec<ServerStatus>,
}

impl StatusInput {
    /// Collects what this node knows itself, without asking other nodes.
    pub(super) fn of(identity: &Identity, published: &NodeState, now: Instant) -> Self {
        let view = published.view.as_deref();
        let leader = view.and_then(|view| {
            let leader = view.leader.as_ref()?;
            Some(Holder {
                node: leader.node.clone(),
                address: leader.address.clone(),
                epoch: leader.epoch,
                serving: leader.serving,
                known_for: view.leader_since.map(|since| now.since(since)).unwrap_or_default(),
                silent_for: published.peer_history.silent_for(&leader.address, now),
            })
        });
        let own = own(identity, published, now);
        let serves = |term: &OwnTerm| matches!(term.state, TermState::Serving).then_some(term.epoch);
        Self {
            node: identity.node.clone(),
            wall_ms: 0,
            asked: false,
            serving: own.term.as_ref().and_then(serves).map(|epoch| (identity.node.clone(), epoch)),
            own,
            link: view.map_or(Link::Never, |view| link(view, now)),
            leader,
            leaderless_for: view.and_then(|view| view.leaderless_since).map(|since| now.since(since)),
            line: view.map_or_else(Vec::new, |view| line(view, now)),
            obstacle: view.and_then(|view| view.obstacle.clone()),
            rollback: view
                .and_then(|view| view.rollback.as_ref())
                .map(|rollback| (rollback.problem(), rollback.resumes_at.map(|at| at.since(now)))),
            unrecorded: view.and_then(|view| view.unrecorded.clone()),
            refusals: BTreeMap::new(),
            members: view.map_or_else(Vec::new, |view| super::members::list(identity, view)),
            exposed: view.and_then(|view| view.exposed.clone()),
            level: view.map_or(proto::level::FIRST, |view| view.level),
            fences: Vec::new(),
            paused: None,
            drained: BTreeMap::new(),
            schedules_ahead: None,
            absent: view.map_or_else(Vec::new, |view| view.absent.clone()),
            log: None,
            flapping: published.peer_history.flapping(now),
            vips: vips(published),
            timing: Timing {
                session: view.map_or(identity.session_timeout, |view| view.session_timeout),
                session_asked: identity.session_timeout,
                tick: identity.tick,
                serve: identity.serve_deadline,
            },
            service: Service {
                embedded: identity.embedded,
                kind: published.service.as_ref().map(|service| service.kind),
                hosts: published.hosts.clone(),
                root: identity.root.clone(),
                servers: Vec::new(),
            },
            unit: identity.unit.clone(),
        }
    }

    /// Returns the status of the member `node`.
    pub(super) fn member(&self, node: &NodeId) -> Option<&MemberStatus> {
        self.members.iter().find(|member| member.node == *node)
    }

    pub(super) fn is_connected(&self) -> bool {
        matches!(self.link, Link::Connected)
    }
}

fn vips(published: &NodeState) -> Vips {
    let Some(handle) = &published.vips else { return Vips::default() };
    let view = Arc::clone(&handle.view().borrow());
    if !view.connected {
        // Without a session the knowledge of services is outdated. The missing session is reported anyway.
        return Vips::default();
    }
    let leader = published.view.as_ref().and_then(|view| view.leader.as_ref()).map(|leader| &leader.node);
    let (findings, notes) = vip::findings(&view, leader);
    let holder = |documents: &vip::Documents| documents.holder.as_ref().map(|holder| holder.node.clone());
    let holders =
        view.services.iter().filter_map(|(name, service)| Some((holder(service)?, name.to_string())));
    Vips { findings, notes, holders: holders.collect() }
}

fn own(identity: &Identity, published: &NodeState, now: Instant) -> Own {
    let view = published.view.as_deref();
    let ending = published.ending.as_ref().map(|ending| EndingFor {
        since: now.since(ending.since),
        left: ending.by.since(now),
        failure: ending.failure.clone(),
    });
    let wedged = published.wedged.as_ref().map(|wedged| WedgedFor {
        component: wedged.component.to_string(),
        phase: wedged.phase.to_string(),
        since: now.since(wedged.since),
        left: wedged.ends_at.since(now),
    });
    Own {
        eligible: identity.eligible,
        busy: published.busy.iter().map(|busy| (busy.with, now.since(busy.since))).collect(),
        joins_failed: published.joins_failed,
        trouble: view.and_then(|view| view.trouble.clone()).or_else(|| published.trouble.clone()),
        barrier: view.map_or_else(|| published.barrier.clone(), |view| view.barrier.clone()),
        ending,
        wedged,
        term: view.and_then(|view| term(view, now)),
    }
}

fn term(view: &View, now: Instant) -> Option<OwnTerm> {
    let epoch = view.role.term()?.token.epoch;
    let state = match (&view.pause, &view.role) {
        (Some(Pause::Recovering { by }), _) => TermState::Recovering { left: by.since(now) },
        (Some(Pause::Suspended { since, until }), _) => {
            TermState::Suspended { since: now.since(*since), left: until.since(now) }
        }
        (Some(Pause::Resigning { why, to, until, overdue }), _) => TermState::Resigning {
            why: why.clone(),
            to: to.clone(),
            left: until.since(now),
            overdue: *overdue,
        },
        (None, Role::Elected(term)) if term.lease.holds() => TermState::Serving,
        // The lease has just expired, and the election is about to notice.
        (None, Role::Elected(_) | Role::Suspended(_)) => {
            TermState::Suspended { since: Duration::ZERO, left: view.session_timeout }
        }
        // The term's effects have ended.
        (None, Role::Resigning(_) | Role::Follower) => return None,
    };
    Some(OwnTerm { epoch, state })
}

fn link(view: &View, now: Instant) -> Link {
    let over = |why: String| {
        let (since, tries) =
            view.sessionless.map_or((Duration::ZERO, 1), |gap| (now.since(gap.since), gap.tries));
        Link::Over { why, since, tries }
    };
    match &view.link {
        LinkState::Ended(why) => over(why.to_string()),
        _ if view.sessionless.is_some() => over("the session was given up".to_owned()),
        LinkState::Connected { .. } => Link::Connected,
        LinkState::Disconnected { since } => Link::Lost(now.since(*since)),
    }
}

fn line(view: &View, now: Instant) -> Vec<InLine> {
    let passed = now.since(view.as_of);
    let places = view.line.iter().map(|place| InLine {
        node: place.node.clone(),
        held_down: place.held_down.map(|held| held.saturating_sub(passed)).filter(|held| !held.is_zero()),
        claims_in: place.claims_in.map(|wait| wait.saturating_sub(passed)),
        failed: view.terms.failed.get(&place.node).map(|failed| (failed.count, failed.reason.clone())),
    });
    places.collect()
}
