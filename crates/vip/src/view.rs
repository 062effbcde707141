//! Snapshot of everything that a node knows about virtual IPs. The node publishes it on each change; [`page`](crate::page())
//! renders it for operators.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use proto::NodeId;
use proto::vip::{ConfigText, Drained, NodeReport, ServiceName, VipEvent};

use crate::config::Config;
use crate::store::{Assignment, Holder, Term};

/// Upper bound on the recent events in a [`View`]; older events are dropped.
pub const EVENTS_MAX: usize = 256;

/// Snapshot of everything that a node knows about virtual IPs.
#[derive(Clone, Debug)]
pub struct View {
    /// Name of the node that made this snapshot.
    pub node: NodeId,
    /// Time of the snapshot, in milliseconds since 1970.
    pub as_of_ms: u64,
    /// True if the node has a session with the coordination service. Without a session, only `own` and `events` are up to date.
    pub connected: bool,
    /// True if the cluster's configuration was read since the node started. Until then `config` is empty, whatever the cluster's
    /// configuration contains.
    pub known: bool,
    /// True if this node is the cluster's leader and may act as such.
    pub leads: bool,
    /// Text of the cluster's configuration, as last applied.
    pub text: Arc<ConfigText>,
    /// Parsed configuration of the cluster's services.
    pub config: Arc<Config>,
    /// Reason why this node cannot use the configuration that was applied last, or `None` if it can. The node continues with the
    /// last configuration that it could use.
    pub config_trouble: Option<String>,
    /// Services that no node can hold because of their timeouts, each with an explanation; see
    /// [`check_timing`](crate::check_timing).
    pub timing_trouble: BTreeMap<ServiceName, String>,
    /// Nodes that an operator has drained, so that they hold no service.
    pub drained: BTreeMap<NodeId, Drained>,
    /// Reports of all nodes about themselves, as read from the coordination service. This node's current report is in `own`.
    pub reports: BTreeMap<NodeId, NodeReport>,
    /// Current report of this node about itself, which may not be written to the coordination service yet.
    pub own: NodeReport,
    /// The documents of each service in the coordination service.
    pub services: BTreeMap<ServiceName, Documents>,
    /// Recent events on this node, oldest first; at most [`EVENTS_MAX`].
    pub events: VecDeque<VipEvent>,
}

/// The documents of one service in the coordination service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Documents {
    /// Nodes that should hold the service, best first.
    pub assignment: Option<Assignment>,
    /// Node that holds the service, or `None` if no node does.
    pub holder: Option<Holder>,
    /// Whether the last holder has released the service, or may still have its addresses.
    pub term: Option<Term>,
}
