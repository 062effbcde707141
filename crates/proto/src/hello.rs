//! The handshake: the first frame in each direction of every connection, before any tarpc frame.

use serde::{Deserialize, Serialize};

use crate::{ClusterId, NodeId};

/// The protocol version. A connection between peers with different versions is rejected.
pub const PROTOCOL: u32 = 1;

/// The first field of every handshake frame. Its absence identifies an unrelated application that connects by mistake.
pub const MAGIC: &str = "taskd";

/// The RPC service that a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Service {
    /// The connection serves [`RunnerRpc`](crate::runner::RunnerRpc).
    Runner,
    /// The connection serves [`LeaderRpc`](crate::leader::LeaderRpc).
    Leader,
    /// The connection serves [`Api`](crate::api::Api).
    Api,
}

/// Handshake frame of the connecting side.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// Always [`MAGIC`].
    pub magic: String,
    /// The caller's [`PROTOCOL`] version.
    pub protocol: u32,
    /// The caller's release, for messages and logs.
    pub version: String,
    /// The requested RPC service.
    pub service: Service,
    /// The caller's cluster. Clients have none, and every cluster accepts them.
    #[serde(default)]
    pub cluster: Option<ClusterId>,
    /// The calling node, or `None` for a client.
    #[serde(default)]
    pub node: Option<NodeId>,
}

/// Handshake frame of the listening side.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Welcome {
    /// The connection is accepted; frames of the requested service follow.
    Accepted {
        /// Always [`MAGIC`].
        magic: String,
        /// The listener's [`PROTOCOL`] version.
        protocol: u32,
        /// The listener's release, for messages and logs.
        version: String,
        /// The listening node.
        node: NodeId,
        /// The listening node's cluster, once it has joined one.
        cluster: Option<ClusterId>,
    },
    /// The connection is rejected and closed.
    Refused {
        /// Always [`MAGIC`].
        magic: String,
        /// The reason, with a hint on how to fix the problem.
        reason: String,
    },
}
