//! Virtual IPs: node reports, status views and operator commands.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::ids::label_id;
use crate::{Incarnation, NodeId};

label_id!(
    /// The name of a virtual IP service, a group of addresses that move together. Like a node name, it must be a DNS label.
    ServiceName,
    "service name"
);

/// The mechanism that a node uses to change the addresses of its network interfaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Backend {
    /// Adds and removes addresses in the kernel.
    Netlink,
    /// Reports the changes that the node would make without applying them.
    DryRun,
}

/// A node's virtual IP report. It is stored in the node's ephemeral znode under `vip-nodes` and written only when it changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct NodeReport {
    /// The reporting node.
    pub node: NodeId,
    /// The current instance ID of the node, which changes on every restart.
    pub incarnation: Incarnation,
    /// The node's backend. A node in dry-run mode never acquires a service that a node with a real backend could hold.
    pub backend: Backend,
    /// The reason that the node is in dry-run mode even though its configuration specifies real addresses, with a hint on how to
    /// fix it.
    #[serde(default)]
    pub why_dry: Option<String>,
    /// The reason that this report could not be parsed. The node that reads the report sets this field and fills the other
    /// fields with placeholders.
    #[serde(default)]
    pub unreadable: Option<String>,
    /// Whether the node is shutting down. If so, it acquires no more services.
    pub stopping: bool,
    /// The labels of the node.
    pub labels: BTreeMap<String, String>,
    /// The state of each configured service on the node.
    pub services: BTreeMap<ServiceName, LocalService>,
}

/// The state of one service on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct LocalService {
    /// The reason that the node currently cannot hold the service, such as "eth1 has no carrier". Not set if the node can hold
    /// it.
    pub unfit: Option<String>,
    /// The current phase of the service on this node.
    pub phase: LocalPhase,
    /// The time at which the phase began according to the node's clock, in Unix milliseconds.
    pub since_ms: u64,
    /// A human-readable note, as a sentence.
    #[serde(default)]
    pub note: Option<String>,
    /// Another host that is using one of the addresses, if any. In the phase `idle`, this node itself has a copy of the address
    /// that taskd did not add.
    #[serde(default)]
    pub conflict: Option<Conflict>,
    /// The weighted checks that fail on the node, by name, each with the reason. Not set if the service has neither priorities
    /// nor weights, or until all of its checks have a result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(nullable = false))]
    pub failed_checks: Option<BTreeMap<String, String>>,
    /// A hook that has failed since the node last acquired or released the service, with the reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(nullable = false))]
    pub failed_hook: Option<String>,
    /// A take hook with `retry` that has not succeeded since the node acquired the service, with its last error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(nullable = false))]
    pub pending_hook: Option<String>,
    /// True while hooks of the service are running or queued on the node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub runs_hooks: bool,
    /// True while the node is waiting for its admission to the roster, or for the first result of a check.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_starting: bool,
}

/// The phase of one service on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum LocalPhase {
    /// The node does not hold the addresses and is not acquiring them.
    Idle,
    /// The node has acquired the service and is waiting until the previous holder is guaranteed to have removed the addresses.
    Waiting,
    /// The node is probing the network to check whether another host is using the addresses.
    Probing,
    /// The node holds the addresses.
    Held,
    /// Another host is using one of the addresses, so the node has not added them yet.
    Blocked,
    /// The node is releasing the service.
    Releasing,
}

/// An address conflict: another host is using one of a service's addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Conflict {
    /// The conflicting address.
    #[cfg_attr(feature = "schema", schema(value_type = String))]
    pub address: IpAddr,
    /// The MAC address of the other host, such as `52:54:00:12:34:56`.
    pub mac: String,
    /// The network interface on which the conflict was detected.
    pub interface: String,
}

/// The status of a virtual IP service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ServiceView {
    /// The name of the service.
    pub service: ServiceName,
    /// The current state of the service.
    pub state: ServiceState,
    /// The addresses of the service, each with its prefix length and its configured interface or role.
    pub vips: Vec<VipView>,
    /// The node that holds the service, according to the coordination service.
    pub holder: Option<NodeId>,
    /// The time at which the service entered its current state, in Unix milliseconds. Not set if unknown.
    pub since_ms: Option<u64>,
    /// The nodes in order of preference for holding the service, most preferred first.
    pub order: Vec<NodeId>,
    /// A sentence explaining the order of the nodes.
    pub why: String,
    /// A sentence describing the current problem, if any.
    pub trouble: Option<String>,
    /// A hint on how to fix the problem.
    pub remedy: Option<String>,
    /// The state of the service on each node.
    pub nodes: BTreeMap<NodeId, LocalService>,
}

/// An address of a virtual IP service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct VipView {
    /// The address and its prefix length, such as `172.0.20.241/24`.
    pub address: String,
    /// The name of the interface, or a role that each node maps to an interface.
    pub interface: String,
}

/// The cluster-wide state of a virtual IP service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ServiceState {
    /// A node holds the service's addresses.
    Held,
    /// The node that would hold the service is in dry-run mode, so the addresses are not assigned to any interface.
    DryRun,
    /// A node is acquiring the service.
    Taking,
    /// Another host is using one of the addresses, so no node adds them.
    Blocked,
    /// No node holds the service.
    Down,
    /// The service is disabled in the configuration, so no node may hold it.
    Disabled,
    /// The state is unknown because the responding node has no session with the coordination service.
    Unknown,
}

/// The status of all virtual IPs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct VipPage {
    /// The revision of the cluster configuration, or 0 if no configuration has been applied.
    pub revision: u64,
    /// The services, sorted by name.
    pub services: Vec<ServiceView>,
    /// The latest report from each node.
    pub nodes: Vec<NodeReport>,
    /// The drained nodes, which must not hold any service.
    pub drained: BTreeMap<NodeId, Drained>,
    /// Recent events on the responding node, oldest first.
    pub events: Vec<VipEvent>,
    /// The responding node.
    #[serde(default)]
    pub answered_by: Option<NodeId>,
    /// Notes that apply to more than one service, such as dry-run mode or a node without a session with the coordination
    /// service. Each note is a sentence.
    #[serde(default)]
    pub notes: Vec<String>,
}

/// The reason and start time of a node's drain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Drained {
    /// The time at which the drain began, in Unix milliseconds.
    pub since_ms: u64,
    /// The reason given by the operator.
    pub why: String,
}

/// A virtual IP event on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct VipEvent {
    /// The time of the event, in Unix milliseconds.
    pub at_ms: u64,
    /// The affected service. Not set if the event is not specific to one service.
    pub service: Option<ServiceName>,
    /// A sentence describing the event.
    pub what: String,
}

/// An administrative command for virtual IPs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VipOrder {
    /// Moves a service to another node immediately.
    Move {
        /// The name of the service.
        service: ServiceName,
        /// The new holder. Defaults to the next eligible node in order of preference.
        to: Option<NodeId>,
    },
    /// Makes the current holder release a service. That node does not reacquire the service until its hold-down time has
    /// elapsed.
    Release {
        /// The name of the service.
        service: ServiceName,
    },
    /// Drains a node so that it holds no services until [`Undrain`](Self::Undrain).
    Drain {
        /// The node to drain.
        node: NodeId,
        /// The reason given by the operator, shown in the status.
        why: String,
    },
    /// Undrains a node so that it can hold services again.
    Undrain {
        /// The drained node.
        node: NodeId,
    },
}

/// A revision of the cluster configuration, with its text as applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigText {
    /// The revision number, starting at 1. If 0, no configuration has been applied and the text is empty.
    pub revision: u64,
    /// The time at which the revision was applied, in Unix milliseconds.
    pub applied_ms: u64,
    /// The node through which the revision was applied.
    pub by: Option<NodeId>,
    /// The contents of the configuration file, as TOML.
    pub text: String,
}

/// The result of applying a configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Applied {
    /// The current revision after the request.
    pub revision: u64,
    /// The differences from the previous revision, one per line. If there are none, no new revision is created.
    pub changes: Vec<String>,
    /// Warnings about settings that are valid but probably unintended, one per line.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// A human-readable description of the parts of the revision that have not taken effect yet, and of what happens next. Not
    /// set if the whole revision is in effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending: Option<String>,
}

/// A revision of the cluster configuration, without its text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigEntry {
    /// The revision number, starting at 1.
    pub revision: u64,
    /// The time at which the revision was applied, in Unix milliseconds.
    pub applied_ms: u64,
    /// The node through which the revision was applied.
    pub by: Option<NodeId>,
    /// The size of the text, in bytes.
    pub bytes: u64,
}

/// An explanation of a virtual IP service's current state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct VipWhy {
    /// The name of the service.
    pub service: ServiceName,
    /// The current state of the service.
    pub state: ServiceState,
    /// The reasons, one sentence each, most important first.
    pub reasons: Vec<String>,
    /// A command or action that would change the state, if any.
    #[serde(default)]
    pub remedy: Option<String>,
}
