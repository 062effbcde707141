//! `[node]`: the node's identity, addresses and capacity.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZero;
use std::path::PathBuf;

use proto::NodeId;
use proto::placement::NODE_LABEL;
use serde::{Deserialize, Serialize};

use crate::socket_address;

/// Identity, addresses and capacity of a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Node {
    /// The node's name, unique in the cluster.
    pub id: NodeId,
    /// Address on which the node listens for RPC.
    #[serde(with = "socket_address")]
    pub listen: SocketAddr,
    /// `HOST:PORT` that other nodes use to reach this node. Defaults to the listen address.
    pub advertise: Option<String>,
    /// Path of an additional Unix socket for local clients. An empty path disables the socket. `None`, the default in a
    /// configuration file, means [`client::net::DEFAULT_SOCKET`] if the node runs as root and listens on the default port, and
    /// no socket otherwise.
    pub socket: Option<PathBuf>,
    /// Directory for the node's identity, task output, and results not yet delivered to the leader.
    pub data_dir: PathBuf,
    /// Labels that tasks can require.
    pub labels: BTreeMap<String, String>,
    /// Number of tasks that this node runs concurrently. Defaults to the number of CPUs.
    pub slots: Option<u32>,
    /// Whether to allow unencrypted connections with other machines. Anyone who can connect can then impersonate a node.
    pub insecure: bool,
    /// Whether this node can become leader.
    pub eligible: bool,
    /// Leader election priority, set when the node first joins the cluster. The candidate with the highest priority becomes
    /// leader. `None` keeps the priority stored in the cluster.
    pub priority: Option<i32>,
    /// Maximum number of concurrent incoming connections, counted separately for the port and the Unix socket.
    pub connections_max: usize,
}

impl Node {
    /// Returns the `HOST:PORT` that other nodes use to reach this node.
    pub fn address(&self) -> String {
        self.advertise.clone().unwrap_or_else(|| self.listen.to_string())
    }

    /// Returns the number of tasks that this node runs concurrently.
    pub fn slots(&self) -> u32 {
        self.slots.unwrap_or_else(|| {
            let processors = std::thread::available_parallelism().map_or(1, NonZero::get);
            u32::try_from(processors).unwrap_or(u32::MAX)
        })
    }
}

/// Returns the labels used to place tasks and virtual IPs on `node`: the configured labels and `node=ID`, which cannot be
/// overridden.
pub fn all_labels(node: &Node) -> BTreeMap<String, String> {
    let mut labels = node.labels.clone();
    labels.insert(NODE_LABEL.to_owned(), node.id.to_string());
    labels
}
