//! `[node]`: the node's identity, addresses and capacity.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZero;
use std::path::PathBuf;

use proto::NodeId;
use proto::placing::NODE_LABEL;
use serde::{Deserialize, Serialize};

use crate::socket_address;

/// Settings of one node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Node {
    /// The node's name, unique in the cluster.
    pub id: NodeId,
    /// Address on which the node listens for RPC.
    #[serde(with = "socket_address")]
    pub listen: SocketAddr,
    /// `HOST:PORT` at which other nodes reach this one. Default: the listening address.
    pub advertise: Option<String>,
    /// Path of a Unix socket on which the node listens as well, for clients on its machine. Empty for none. `None`, the default
    /// of a node's file, means [`client::net::DEFAULT_SOCKET`] if the node runs as root and listens on the default port,
    /// otherwise none.
    pub socket: Option<PathBuf>,
    /// Directory for the node's identity, the output of tasks, and results that the leader has not received yet.
    pub data_dir: PathBuf,
    /// Labels that tasks can require.
    pub labels: BTreeMap<String, String>,
    /// Number of tasks that this node runs at the same time. Default: one per processor.
    pub slots: Option<u32>,
    /// Permits unencrypted connections with other machines. Whoever can open one can pose as a node.
    pub insecure: bool,
    /// Permits this node to lead.
    pub eligible: bool,
    /// Priority in the leader election, set when the node first joins the cluster. The candidate with the highest priority leads.
    /// `None` keeps the priority that is stored in the cluster.
    pub priority: Option<i32>,
    /// Number of connections that other processes may open to the node at a time, through its port and through its socket each.
    pub connections_max: usize,
}

impl Node {
    /// `HOST:PORT` at which other nodes reach this one.
    pub fn address(&self) -> String {
        self.advertise.clone().unwrap_or_else(|| self.listen.to_string())
    }

    /// Returns the number of tasks that this node runs at the same time.
    pub fn slots(&self) -> u32 {
        self.slots.unwrap_or_else(|| {
            let processors = std::thread::available_parallelism().map_or(1, NonZero::get);
            u32::try_from(processors).unwrap_or(u32::MAX)
        })
    }
}

/// Returns the labels that decide which tasks and virtual IPs `node` may get: those of the configuration file, and
/// `node=ID`, which the file cannot override.
pub fn all_labels(node: &Node) -> BTreeMap<String, String> {
    let mut labels = node.labels.clone();
    labels.insert(NODE_LABEL.to_owned(), node.id.to_string());
    labels
}
