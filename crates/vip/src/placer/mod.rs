//! The leader's placer: writes the assignments that [`place`](crate::placement::place) computes. It is a core without I/O, which
//! receives [`Event`]s with the time and the current [`ClusterState`], and returns [`Effect`]s.
//!
//! ```text
//!                    ┌──────── the wanted order differs from the assignment ──────────────────────┐
//!                    │ immediately: a move, drain or failback, a new configuration, a new holder  │
//!   as wanted ───────┤ after SETTLE: the holder fails, and a successor can take the service       ├──▶ writing ──▶ as wanted
//!                    │ after SETTLE: only the successors or the reason differ                     │      │ failed
//!                    └────────────────────────────────────────────────────────────────────────────┘      └─▶ again, later
//!   not configured ──▶ assigned to no node ──▶ no holder, and its term is free or the grace has passed ──▶ removed
//! ```
//!
//! # Invariants
//!
//! - Nothing is written before the configuration, the reports, the drained nodes and every service's documents have been read
//!   once, so incomplete state never causes a move.
//! - A new leader keeps the decisions of the previous one. It writes an assignment only if its order is not the wanted one, and
//!   leaves a service on the node that took it under the current assignment.
//! - The successors perform takeovers. While one of them can take the service, the leader waits [`SETTLE`], since its write would
//!   make their takes fail.
//! - A service that this node has promised to its holder in failsafe mode is reassigned only at an operator's request.
//! - Without a change, nothing is written.
//! - Every wait has a deadline: [`Placer::wake`].
//!
//! Hold-downs and operator commands are kept in memory. A new leader derives the hold-downs from the nodes' reports: a node that
//! became idle recently is passed over for the rest of the time. Of the commands, it sees only the assignments that were written
//! for them. A failback delay starts again under a new leader.

mod commands;
mod decide;
mod running;
mod watch;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clock::Instant;
use promises::SERVICE_GRACE;
use proto::vip::{Drained, NodeReport, ServiceName};
use proto::{Epoch, NodeId};

pub(crate) use running::RunningPlacer;

use crate::config::{Check, Config};
use crate::handle::OrderError;
use crate::placement::{Input, Standing};
use crate::store::{Assignment, Removal, Term};

/// Time that a service's successors get to take it without a new assignment, before the leader assigns it to another node. The
/// leader also waits this long before it corrects an outdated list of successors.
pub(crate) const SETTLE: Duration = Duration::from_secs(2);

/// Time for which a new leader does not choose other nodes for a service without a holder. After an outage all nodes return at
/// about the same time. A leader that returned first would give every service to the few nodes that are present, and move it
/// again a moment later.
pub(crate) const RETURNING: Duration = Duration::from_secs(5);

/// Upper bound on the time that a holder gets to release a service that should move to another node. After that the holder keeps
/// the service, if it is healthy.
pub(crate) const MOVE_MAX: Duration = Duration::from_secs(10);

/// Time after which an operator command gets a response even if its goal is not reached.
pub(crate) const ORDER_MAX: Duration = Duration::from_secs(5);

/// Time after which the leader stops waiting for a write to complete, and then for the written document to be read back.
const WRITE_MAX: Duration = Duration::from_secs(10);

/// Pause before the leader repeats a failed write.
const RETRY: Duration = Duration::from_millis(500);

/// Upper bound on the operator commands that wait until a new leader has read the cluster's state.
const COMMANDS_MAX: usize = 64;

/// Number of an operator command, which identifies its response.
pub(crate) type OrderId = u64;

/// Everything that the leader knows when it assigns services to nodes. Exists only once everything was read, and not while the
/// configuration cannot be used, because an empty configuration in its place would remove every service.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClusterState<'a> {
    /// Wall clock of this machine in milliseconds since 1970, to compare with times in the nodes' reports.
    pub(crate) wall_ms: u64,
    /// Revision of the cluster's configuration; 0 if none was applied.
    pub(crate) revision: u64,
    /// The cluster's configuration, as last applied.
    pub(crate) config: &'a Config,
    /// Reports of the present nodes about themselves.
    pub(crate) nodes: &'a BTreeMap<NodeId, NodeReport>,
    /// Nodes that an operator has drained, so that they hold no service.
    pub(crate) drained: &'a BTreeMap<NodeId, Drained>,
    /// All services about which anything is stored, even if they are no longer configured.
    pub(crate) services: &'a BTreeMap<ServiceName, Known>,
}

impl<'a> ClusterState<'a> {
    /// Returns the input for choosing nodes, with the current holder and restrictions of each service.
    fn input(&self, standings: &'a BTreeMap<ServiceName, Standing>) -> Input<'a> {
        Input { config: self.config, nodes: self.nodes, drained: self.drained, standings }
    }
}

/// The documents of one service in the coordination service. A document that cannot be decoded counts as missing, except for
/// `term`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Known {
    /// Nodes that should hold the service, as last written by a leader.
    pub(crate) assignment: Option<Assigned>,
    /// Node that holds the service, and the number of the transaction by which it took the service.
    pub(crate) holder: Option<(NodeId, i64)>,
    /// Whether the last holder has released the service, or may still have its addresses.
    pub(crate) term: Option<Term>,
    /// The end of this node's latest promise for the service, unless that was more than [`SERVICE_GRACE`] ago.
    pub(crate) promised_until: Option<Instant>,
}

impl Known {
    pub(crate) fn holder(&self) -> Option<&NodeId> {
        self.holder.as_ref().map(|(node, _)| node)
    }

    pub(crate) fn order(&self) -> &[NodeId] {
        self.assignment.as_ref().map_or(&[], |assigned| &assigned.document.order)
    }

    /// Returns the node that keeps the service by a promise, and the time until which the leader leaves the service there. A
    /// holder that has resumed keeps it for [`SERVICE_GRACE`] longer, because its successor could not add the addresses earlier.
    fn promised_to(&self, now: Instant) -> Option<(&NodeId, Instant)> {
        let Some(Term::Held { node, .. }) = &self.term else { return None };
        let until = self.promised_until?;
        let until = if self.holder.is_some() { until + SERVICE_GRACE } else { until };
        (now < until).then_some((node, until))
    }

    /// Returns whether the holder took the service after the current assignment was written.
    fn taken_since(&self) -> bool {
        match (&self.assignment, &self.holder) {
            (Some(assigned), Some((_, mark))) => *mark > assigned.mark,
            (None, holder) => holder.is_some(),
            (_, None) => false,
        }
    }
}

/// The nodes that should hold a service, as read from the coordination service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Assigned {
    /// Version of the document that contains the assignment.
    pub(crate) version: i32,
    /// Number of the transaction that wrote the document. A later document has a higher number, even after a deletion.
    pub(crate) mark: i64,
    /// The assignment: nodes that should hold the service, and the reason.
    pub(crate) document: Assignment,
}

/// An operator command that only the leader can execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// Move the service to this node, or to the next best node if none is given.
    Move(ServiceName, Option<NodeId>),
    /// Make the holder release the service, so that another node takes it.
    Release(ServiceName),
}

/// Event for the placer, which assigns services to nodes while this node is the leader.
#[derive(Clone, Debug)]
pub(crate) enum Event {
    /// The cluster's state changed, or a deadline has passed.
    Look,
    /// An operator issued a command that only the leader can execute.
    Order(OrderId, Order),
    /// The write of this service's assignment has completed. Contains the document's new version, or `None` if the write failed
    /// or its outcome is unknown.
    Assigned(ServiceName, Option<i32>),
    /// The removal of a service that is no longer configured has completed. Contains `None` if it failed or its outcome is
    /// unknown.
    Removed(ServiceName, Option<Removal>),
}

/// An action that the placer requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Write which nodes should hold a service, unless another node has become the leader. The result is [`Event::Assigned`].
    Assign(Assignment),
    /// Remove everything that is stored about a service without a holder, unless another node has become the leader. The result
    /// is [`Event::Removed`].
    Remove {
        /// Service that is no longer configured.
        service: ServiceName,
        /// True if the service has had no holder for so long that its addresses are certainly gone.
        waited: bool,
    },
    /// Respond to an operator command.
    Respond(OrderId, Result<String, OrderError>),
}

/// The leader's in-memory state for one service.
#[derive(Debug, Default)]
struct TrackedService {
    /// Node that held the service at the last evaluation.
    holder: Option<NodeId>,
    /// True if the service has had no holder since this leader first saw it.
    found_vacant: bool,
    /// Time since which the service has no holder, or a holder that is expected to release it without a new assignment.
    unsure_since: Option<Instant>,
    /// Time since which the service has no holder.
    unheld_since: Option<Instant>,
    /// Set while an assignment requires the holder to release the service to another node: the version of that assignment, and
    /// the time at which it was first seen.
    moving_since: Option<(i32, Instant)>,
    /// Time since which the leader wants to assign other nodes, or give another reason for them.
    wanted_since: Option<Instant>,
    /// Nodes that recently lost or released the service, each with the time until which other nodes come first.
    passed_over: BTreeMap<NodeId, Instant>,
    /// Nodes from which an operator released the service, each with the time until which it ranks last.
    put_last: BTreeMap<NodeId, Instant>,
    /// Nodes from which an operator released the service although no other node could take it, each with the time until which it
    /// is ineligible.
    kept_off: BTreeMap<NodeId, Instant>,
    /// The healthy nodes that rank above the holder, each with the time since which it has done so without interruption.
    better_since: BTreeMap<NodeId, Instant>,
    /// The nodes to which the service must not fail back yet.
    delayed: BTreeSet<NodeId>,
    /// The service's weighted checks at the last evaluation.
    weighted: Option<Vec<Check>>,
    /// The time until which the nodes' reports may describe earlier weighted checks.
    outdated_until: Option<Instant>,
    /// Write by the leader that is in progress, or whose result was not read back yet.
    pending: Option<Pending>,
    /// Earliest time for the leader's next write about the service.
    not_before: Option<Instant>,
    /// The operator command for the service that has no response yet.
    open_order: Option<PendingCommand>,
}

#[derive(Debug)]
struct Pending {
    since: Instant,
    /// Version of the document that has to be read back before the next write. `None` until the write has completed.
    version: Option<i32>,
}

#[derive(Debug)]
struct PendingCommand {
    id: OrderId,
    until: Instant,
    goal: Goal,
}

#[derive(Debug)]
enum Goal {
    /// The command is complete once the given node holds the service.
    Holds(NodeId),
    /// The command is complete once the given node no longer holds the service.
    Gone(NodeId),
}

/// Assigns services to nodes while this node is the leader. There is a new placer for each term of leadership.
#[derive(Debug)]
pub(crate) struct Placer {
    epoch: Epoch,
    memories: BTreeMap<ServiceName, TrackedService>,
    /// Operator commands that wait until the cluster's state has been read, each with its deadline.
    early: Vec<(OrderId, Order, Instant)>,
    /// Time at which this leader had first read the cluster's state completely.
    began: Option<Instant>,
    wake: Option<Instant>,
}

impl Placer {
    /// Creates a placer, which assigns services to nodes, for the term of leadership `epoch`.
    pub(crate) fn new(epoch: Epoch) -> Self {
        Self { epoch, memories: BTreeMap::new(), early: Vec::new(), began: None, wake: None }
    }

    /// Returns when the caller has to send the next [`Event::Look`], or `None` if nothing is pending.
    pub(crate) fn wake(&self) -> Option<Instant> {
        self.wake
    }

    /// Processes one event, and returns the effects to execute. `state` is `None` until everything has been read from the
    /// coordination service.
    pub(crate) fn step(
        &mut self,
        now: Instant,
        state: Option<&ClusterState<'_>>,
        event: Event,
    ) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.wake = None;
        match event {
            Event::Look => {}
            Event::Order(id, order) => self.ordered(now, id, order, &mut effects),
            Event::Assigned(service, version) => self.wrote(now, &service, version),
            Event::Removed(service, removal) => self.removed(now, &service, removal),
        }
        self.expire_early(now, &mut effects);
        let Some(state) = state else {
            self.expire_pending_commands(now, &mut effects);
            return effects;
        };
        self.watch(now, state);
        self.start_commands(now, state, &mut effects);
        // A configuration that was never applied, or was deleted manually, must not remove every service.
        if state.revision > 0 {
            self.decide(now, state, &mut effects);
        }
        effects
    }

    /// Stops the placer because this node is no longer the leader. Pending commands fail with [`OrderError::NotLeader`].
    pub(crate) fn end(self) -> Vec<Effect> {
        let early = self.early.into_iter().map(|(id, ..)| id);
        let wishes = self
            .memories
            .into_values()
            .filter_map(|memory| memory.open_order.map(|open_order| open_order.id));
        early.chain(wishes).map(|id| Effect::Respond(id, Err(OrderError::NotLeader))).collect()
    }

    fn wake_at(&mut self, at: Instant) {
        self.wake = Some(self.wake.map_or(at, |wake| wake.min(at)));
    }
}

/// Returns the nodes in the map, without their expiry times.
fn nodes_of(until: &BTreeMap<NodeId, Instant>) -> BTreeSet<NodeId> {
    until.keys().cloned().collect()
}
