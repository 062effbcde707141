//! Virtual IPs: reports of the nodes, views for users, and operators' orders.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::ids::label_id;
use crate::{Incarnation, NodeId};

label_id!(
    /// Name of a virtual IP service, which is a group of addresses that move together. Like a node's name, it is a DNS label.
    ServiceName,
    "service name"
);

/// How a node changes the addresses of its network interfaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Backend {
    /// Changes the addresses in the kernel.
    Netlink,
    /// Changes nothing, and only reports what the node would do.
    DryRun,
}

/// A node's report about virtual IPs: the content of its ephemeral znode under `vip-nodes`, written only when it changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct NodeReport {
    /// The reporting node.
    pub node: NodeId,
    /// The node's present incarnation, which changes with every restart.
    pub incarnation: Incarnation,
    /// How the node changes addresses. A node in a dry run never takes a service that another node could hold for real.
    pub backend: Backend,
    /// Reason, with the remedy, why the node only simulates addresses although its configuration asks for real ones.
    #[serde(default)]
    pub why_dry: Option<String>,
    /// Reason why this report could not be parsed. The node that reads the report sets it, and fills the other fields with
    /// placeholders.
    #[serde(default)]
    pub unreadable: Option<String>,
    /// True if the node is stopping, so that it takes no more services.
    pub stopping: bool,
    /// Labels of the node.
    pub labels: BTreeMap<String, String>,
    /// The node's state for each configured service.
    pub services: BTreeMap<ServiceName, LocalService>,
}

/// State of one service on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct LocalService {
    /// Reason why the node cannot hold the service at present, as a clause ("eth1 has no carrier"); none if it can.
    pub unfit: Option<String>,
    /// Present phase of the service on this node.
    pub phase: LocalPhase,
    /// Start of the phase by the node's wall clock: Unix time in milliseconds.
    pub since_ms: u64,
    /// Remark for users, as a sentence.
    #[serde(default)]
    pub note: Option<String>,
    /// Another machine that answers for one of the addresses, if there is one.
    #[serde(default)]
    pub conflict: Option<Conflict>,
}

/// Phase of one service on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum LocalPhase {
    /// The node does not have the addresses, and is not taking them.
    Idle,
    /// The node has taken the service, and waits until the previous holder cannot have the addresses any more.
    Waiting,
    /// The node asks the network whether another machine has the addresses.
    Probing,
    /// The node has the addresses.
    Held,
    /// Another machine answers for an address, so the node does not take the addresses yet.
    Blocked,
    /// The node is giving the service up.
    Releasing,
}

/// A conflict: another machine answers for an address of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Conflict {
    /// The address in conflict.
    #[cfg_attr(feature = "schema", schema(value_type = String))]
    pub address: IpAddr,
    /// Hardware address of the other machine, such as `52:54:00:12:34:56`.
    pub mac: String,
    /// Network interface on which the answer was received.
    pub interface: String,
}

/// Status of one virtual IP service, for users.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ServiceView {
    /// Name of the service.
    pub service: ServiceName,
    /// The service's present state.
    pub state: ServiceState,
    /// The service's addresses with their prefixes, and the interface or role that the configuration names for each.
    pub vips: Vec<VipView>,
    /// The node that holds the service, according to the coordination service.
    pub holder: Option<NodeId>,
    /// Start of the present state: Unix time in milliseconds; none if unknown.
    pub since_ms: Option<u64>,
    /// Nodes by preference for holding the service, the preferred node first.
    pub order: Vec<NodeId>,
    /// Reason for the order of the nodes, as a sentence.
    pub why: String,
    /// Description of the present problem, as a sentence, if there is one.
    pub trouble: Option<String>,
    /// What to do about the problem.
    pub remedy: Option<String>,
    /// State of the service on each node.
    pub nodes: BTreeMap<NodeId, LocalService>,
}

/// An address of a virtual IP service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct VipView {
    /// The address with its prefix, such as `172.0.20.241/24`.
    pub address: String,
    /// Name of the interface, or a role that each node maps to an interface.
    pub interface: String,
}

/// State of a virtual IP service in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ServiceState {
    /// One node has the service's addresses.
    Held,
    /// The node that would hold the service makes only a dry run: the addresses are on no interface.
    DryRun,
    /// A node is taking the service.
    Taking,
    /// Another machine answers for one of the addresses, so no node takes them.
    Blocked,
    /// No node holds the service.
    Down,
    /// The configuration disables the service: no node is to hold it.
    Disabled,
    /// The answering node has no session with the coordination service, so the state is not known.
    Unknown,
}

/// Status of all virtual IPs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct VipPage {
    /// Revision of the cluster's configuration; 0 = no configuration was ever applied.
    pub revision: u64,
    /// The services, sorted by name.
    pub services: Vec<ServiceView>,
    /// The newest report of each node.
    pub nodes: Vec<NodeReport>,
    /// Drained nodes, which are to hold no services.
    pub drained: BTreeMap<NodeId, Drained>,
    /// Recent events on the answering node, oldest first.
    pub events: Vec<VipEvent>,
    /// The node that answered.
    #[serde(default)]
    pub answered_by: Option<NodeId>,
    /// Remarks that concern more than one service, as sentences: for example dry runs, or a node without a session with the
    /// coordination service.
    #[serde(default)]
    pub notes: Vec<String>,
}

/// Reason and time of a node's drain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Drained {
    /// Start of the drain: Unix time in milliseconds.
    pub since_ms: u64,
    /// The operator's reason.
    pub why: String,
}

/// An event on one node that concerns virtual IPs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct VipEvent {
    /// Time of the event: Unix time in milliseconds.
    pub at_ms: u64,
    /// The service that the event concerns; none if the event does not concern a single service.
    pub service: Option<ServiceName>,
    /// Description of the event, as a sentence.
    pub what: String,
}

/// An operator's order about virtual IPs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VipOrder {
    /// Moves a service to another node now.
    Move {
        /// Name of the service.
        service: ServiceName,
        /// The new holder; none = the next node in order that can hold the service.
        to: Option<NodeId>,
    },
    /// Makes the present holder give a service up. The node does not take the service again until its hold-down time has passed.
    Release {
        /// Name of the service.
        service: ServiceName,
    },
    /// Drains a node: it holds no services until [`Undrain`](Self::Undrain).
    Drain {
        /// The node to drain.
        node: NodeId,
        /// The operator's reason, shown in the status.
        why: String,
    },
    /// Ends a node's drain, so that it can hold services again.
    Undrain {
        /// The drained node.
        node: NodeId,
    },
}

/// The cluster's configuration as it was applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigText {
    /// Revision of the configuration, from 1; 0 = no configuration was ever applied, and the text is empty.
    pub revision: u64,
    /// Time at which the revision was applied: Unix time in milliseconds.
    pub applied_ms: u64,
    /// The node through which the revision was applied.
    pub by: Option<NodeId>,
    /// Text of the configuration file, TOML.
    pub text: String,
}

/// Result of applying a configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Applied {
    /// The current revision after the call.
    pub revision: u64,
    /// Differences from the previous revision, one per line. Without differences, no new revision is created.
    pub changes: Vec<String>,
    /// Valid settings that are probably not intended, one per line.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// What does not hold yet although the revision does, and what happens next, as a text for users; none if all of it holds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending: Option<String>,
}

/// A revision of the cluster's configuration, without its text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigEntry {
    /// Number of the revision, from 1.
    pub revision: u64,
    /// Time at which the revision was applied: Unix time in milliseconds.
    pub applied_ms: u64,
    /// The node through which the revision was applied.
    pub by: Option<NodeId>,
    /// Size of the text, in bytes.
    pub bytes: u64,
}

/// Explanation of a virtual IP service's present state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct VipWhy {
    /// Name of the service.
    pub service: ServiceName,
    /// The service's present state.
    pub state: ServiceState,
    /// The reasons, one sentence each, the most important first.
    pub reasons: Vec<String>,
    /// The command or action that would change the state, if there is one.
    #[serde(default)]
    pub remedy: Option<String>,
}
