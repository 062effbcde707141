//! Placement: which node should hold which service. A pure function of its [`Input`], without time, randomness or unordered maps.
//!
//! The rules, in this order:
//!
//! 1. A node is *eligible* if it is present, not stopping, not drained, not excluded by an operator's release command, has the
//!    service's labels, and is listed in its `priority`, if it has one. It is *healthy* if it also reports no obstacle. Dry runs
//!    count only if no real node is healthy.
//! 2. An operator's move wins, if its target is healthy.
//! 3. A healthy holder keeps the service. Only a service with `failback` moves to a better node: one that is earlier among the
//!    preferred nodes and no worse for the spread, or one that its spread group does not use yet.
//! 4. An unplaced service gets the best healthy node: one that did not just lose it, that its spread group does not use yet
//!    (decided for the whole group, so that no service takes the only node another one can have), earlier among the preferred
//!    nodes, with fewer services, then the first by name.
//! 5. A node that was commanded to release a service while another one could take it comes last for a while. If it gets the
//!    service back, it releases it as soon as another node is healthy.
//! 6. Spread and hold-down are soft: with fewer nodes than services in a group, services share a node, and a node that just lost
//!    a service gets it back if no other is healthy.
//!
//! In these rules, a node with a higher effective priority counts as earlier among the preferred nodes.
//!
//! The successors are the other eligible nodes in the order of rule 4, healthy or not. Each successor checks the reports of the
//! nodes ahead of it, so that a flapping health check causes no write.

pub(crate) mod priority;
mod reason;
mod table;
mod why;

#[cfg(test)]
pub(crate) mod cases;
#[cfg(test)]
mod properties;

use std::collections::{BTreeMap, BTreeSet};

use proto::NodeId;
use proto::vip::{Backend, Drained, NodeReport, ServiceName};

use crate::config::Config;

pub(crate) use self::reason::{NO_ELIGIBLE_NODE, Reason};

/// Upper bound on the nodes that the leader lists for a service. If none of the listed nodes can take the service, the leader
/// lists others.
pub const NAMED_MAX: usize = 16;

/// The inputs for choosing nodes for services.
#[derive(Clone, Copy, Debug)]
pub struct Input<'a> {
    /// The cluster's configuration, as last applied.
    pub config: &'a Config,
    /// Reports of the present nodes about themselves.
    pub nodes: &'a BTreeMap<NodeId, NodeReport>,
    /// Nodes that an operator has drained, so that they hold no service.
    pub drained: &'a BTreeMap<NodeId, Drained>,
    /// Current holder and restrictions of each service. A service without an entry is new.
    pub standings: &'a BTreeMap<ServiceName, Standing>,
}

/// Current holder of one service, and restrictions on which node gets it next.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// Node that holds the service, or `None` if no node does.
    pub holder: Option<NodeId>,
    /// Nodes that should hold the service according to the current assignment, best first.
    pub order: Vec<NodeId>,
    /// True while the assignment requires the holder to release the service, so that the first node of `order` can take it.
    pub moving: bool,
    /// Nodes that recently lost or released the service. They get it only if no other node can hold it.
    pub passed_over: BTreeSet<NodeId>,
    /// Nodes from which an operator recently released the service. They rank after all other nodes.
    pub put_last: BTreeSet<NodeId>,
    /// Nodes from which an operator recently released the service although no other node could take it. They are temporarily
    /// ineligible.
    pub kept_off: BTreeSet<NodeId>,
    /// Node to which an operator command moves the service.
    pub move_to: Option<NodeId>,
    /// The nodes to which the service must not fail back yet. They can still take it if the holder fails.
    pub delayed: BTreeSet<NodeId>,
}

impl Standing {
    /// Returns the node that has the service or is about to get it.
    pub fn incumbent(&self) -> Option<&NodeId> {
        let first = self.order.first();
        if self.moving { first } else { self.holder.as_ref().or(first) }
    }
}

/// Nodes that should hold a service, with the reason.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// Node that should hold the service, then its successors. Empty if no node may have it.
    pub order: Vec<NodeId>,
    /// Reason for the choice of nodes, as a sentence for operators. Omits volatile details, because every change of the reason is
    /// written to the coordination service.
    pub why: String,
}

/// Reason why a node cannot have a service at present.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstacle {
    /// The node has written no report about itself: it is gone, or does not manage virtual IPs.
    Absent,
    /// The node is present, but its report cannot be read.
    Unreadable,
    /// The node is stopping, and releases all services.
    Stopping,
    /// An operator has drained the node, so that it holds no service.
    Drained,
    /// The node lacks a label that the service requires, or is not listed in its priorities.
    Unlabelled,
    /// An operator recently released the service from the node, and no other node could take it.
    KeptOff,
    /// The node reports a reason why it cannot hold the service, or has not finished the service's health checks.
    Unfit,
    /// The node only simulates its addresses (a dry run), and a real node can have the service.
    DryRun,
}

/// Chooses the nodes that should hold each configured service.
pub fn place(input: &Input<'_>) -> BTreeMap<ServiceName, Placement> {
    table::PlacementTable::new(input).settle()
}

/// Returns why `node` cannot have `service`, or `None` if it can.
pub fn obstacle(input: &Input<'_>, service: &ServiceName, node: &NodeId) -> Option<Obstacle> {
    own_obstacle(input, service, node).or_else(|| {
        let is = |node: &NodeId, kind| input.nodes.get(node).is_some_and(|report| report.backend == kind);
        let outdone = is(node, Backend::DryRun)
            && input
                .nodes
                .keys()
                .any(|other| is(other, Backend::Netlink) && own_obstacle(input, service, other).is_none());
        outdone.then_some(Obstacle::DryRun)
    })
}

/// Returns why `node` itself cannot have `service`, regardless of what other nodes can do.
fn own_obstacle(input: &Input<'_>, service: &ServiceName, node: &NodeId) -> Option<Obstacle> {
    let Some(report) = input.nodes.get(node) else { return Some(Obstacle::Absent) };
    let configured = input.config.services.get(service);
    let standing = input.standings.get(service);
    if report.unreadable.is_some() {
        Some(Obstacle::Unreadable)
    } else if report.stopping {
        Some(Obstacle::Stopping)
    } else if input.drained.contains_key(node) {
        Some(Obstacle::Drained)
    } else if configured.is_some_and(|service| lacks_label(&service.labels, report) || !service.admits(node))
    {
        Some(Obstacle::Unlabelled)
    } else if standing.is_some_and(|standing| standing.kept_off.contains(node)) {
        Some(Obstacle::KeptOff)
    } else if report.services.get(service).is_none_or(|local| local.unfit.is_some()) {
        Some(Obstacle::Unfit)
    } else {
        None
    }
}

fn lacks_label(wanted: &BTreeMap<String, String>, report: &NodeReport) -> bool {
    wanted.iter().any(|(key, value)| report.labels.get(key) != Some(value))
}
