//! The state of a ZooKeeper ensemble, as the cluster's leader observes it.

use serde::{Deserialize, Serialize};

use crate::NodeId;

/// The servers of a ZooKeeper ensemble, and its remaining redundancy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct EnsembleStatus {
    /// The configured servers, followed by the other members that they report.
    pub servers: Vec<EnsembleServer>,
    /// The number of further servers that can fail without a loss of the quorum. Not set if the size of the
    /// ensemble or the health of a voting server is unknown, or while a blocked path is unconfirmed.
    #[serde(default)]
    pub tolerated_failures: Option<u32>,
    /// The connections between voting servers that fail although both servers are up.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blocked_paths: Vec<BlockedPath>,
}

/// A port of a ZooKeeper server to which the machine of another server cannot connect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct BlockedPath {
    /// The `address` of the connecting server.
    pub from: String,
    /// The `address` of the server that has the port.
    pub to: String,
    /// The number of the port.
    pub port: u16,
    /// True for the election port, and false for the quorum port.
    pub is_election_port: bool,
    /// The symptom, as a clause such as "packets are dropped".
    pub problem: String,
    /// False while the failure is too recent to exclude a transient fault.
    pub is_confirmed: bool,
}

/// A port of a ZooKeeper server that the leader asks a node to probe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortProbe {
    /// The server's host name or IP address.
    pub host: String,
    /// The number of the port.
    pub port: u16,
    /// False if the server has no reason to listen on the port, so that a refusal is normal.
    pub is_listening: bool,
}

/// The result of a [`PortProbe`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PortVerdict {
    /// The server's machine responds as expected.
    Open,
    /// The connection fails with this symptom.
    Blocked(String),
    /// The node could not send the probe.
    Unknown,
}

/// A server of a ZooKeeper ensemble.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct EnsembleServer {
    /// The address of the server, as `HOST:PORT`.
    pub address: String,
    /// The result of the latest query.
    pub health: ServerHealth,
    /// The role of a server that is up: `leader`, `follower`, `observer` or `standalone`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<String>,
    /// The reason why the server is down or unknown, or that it runs with an outdated member list, as a
    /// clause that follows its address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// Whether the server counts toward the quorum.
    pub votes: bool,
    /// The nodes that are known to run on the server's machine.
    pub nodes: Vec<NodeId>,
    /// Whether the server is expected to be down, because its machine is in maintenance or is rebooting.
    pub in_maintenance: bool,
    /// The expiry of the certificate chain that the server last presented, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_expires_ms: Option<u64>,
    /// The ID with which the server runs, if that is the ID of another server. The server then counts as down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub duplicate_id: Option<u8>,
    /// The reason why the connections from this server to the others are not checked, as a clause.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unchecked: Option<String>,
}

/// The health of a ZooKeeper server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
#[non_exhaustive]
pub enum ServerHealth {
    /// The server is serving requests.
    Up,
    /// The server is unreachable, or is not part of a quorum.
    Down,
    /// The server cannot be queried, but may be serving requests.
    #[default]
    #[serde(other)]
    Unknown,
}
