//! The paths in ZooKeeper, all below one configurable root.
//!
//! | path | kind | content |
//! |---|---|---|
//! | `cluster` | persistent | the cluster's id, the format's version, the feature level |
//! | `members/_c_<uuid>-z-<sequence>` | ephemeral, sequential | node id, incarnation, addresses, labels, version |
//! | `tls`, `tls/_c_<uuid>-z-<revision>` | persistent, ephemeral | written when members' TLS settings conflict; a member's TLS state after a reload |
//! | `candidates/_c_<uuid>-<node>` | ephemeral | exists while that node is ready to lead |
//! | `candidates/_r_<uuid>-<node>` | ephemeral | that candidate's reachability report, while it or the leader is impaired |
//! | `priority` | persistent | leader priority of each node, which also marks the nodes in maintenance |
//! | `leader` | ephemeral | node id, incarnation, epoch; a persistent placeholder while a rollback is not resolved |
//! | `epoch` | persistent | its version is the epoch; its data names the target of a handover |
//! | `terms` | persistent | recent terms, failed ones, hold-downs |
//! | `history` | persistent | where recent terms began in the task log, and a rollback that is not resolved yet |
//! | `nodes` | persistent | the cluster's known nodes, and since when each has been absent |
//! | `roster` | persistent | the nodes whose promises are required in failsafe mode |
//! | `probes/<node>` | persistent | that node's lease probes; nothing watches it |
//! | `tasks/log-<sequence>`, `bodies/` | persistent | segments of the task log, parts of large payloads |
//! | `config`, `config/<revision>` | persistent | configuration of the virtual IPs, and earlier ones |
//! | `drained` | persistent | nodes that may hold no virtual IP |
//! | `vip-nodes/<node>` | ephemeral | that node's report on its state and its virtual IPs |
//! | `vips/<service>/assignment` | persistent | the nodes that should hold the service, in order; the leader writes it |
//! | `vips/<service>/holder` | ephemeral | the node that holds the service |
//! | `vips/<service>/term` | persistent | whether the service's addresses may still be configured on a node |

use proto::NodeId;
use proto::vip::ServiceName;

use crate::{CallError, Link, Options};

/// Builds ZooKeeper paths below one root.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    root: String,
}

impl Layout {
    /// Creates the layout below `root`.
    pub fn new(root: impl Into<String>) -> Self {
        Self { root: root.into() }
    }

    /// Creates the layout below the root in `options`.
    pub fn of(options: &Options) -> Self {
        Self::new(options.root.clone())
    }

    /// The root path.
    pub fn root(&self) -> &str {
        &self.root
    }

    /// Persistent node with the cluster's uuid, format version and feature level. The `quorum` crate creates it.
    pub fn cluster(&self) -> String {
        self.under("cluster")
    }

    /// Parent of the ephemeral nodes that represent the running members of the cluster.
    pub fn members(&self) -> String {
        self.under("members")
    }

    /// Parent of the ephemeral nodes with members' changed TLS states. The `quorum` crate creates it when it is first needed.
    pub fn tls(&self) -> String {
        self.under("tls")
    }

    /// Parent of the ephemeral nodes that represent the candidates for leadership.
    pub fn candidates(&self) -> String {
        self.under("candidates")
    }

    /// Persistent node that maps node ids to leader priorities.
    pub fn priority(&self) -> String {
        self.under("priority")
    }

    /// Ephemeral node that names the current leader.
    pub fn leader(&self) -> String {
        self.under("leader")
    }

    /// Persistent node that counts the terms of leadership. The version of the node is the current epoch.
    pub fn epoch(&self) -> String {
        self.under("epoch")
    }

    /// Persistent node that lists recent terms of leadership, and the nodes that may not lead for a while because their
    /// last term failed.
    pub fn terms(&self) -> String {
        self.under("terms")
    }

    /// Persistent node against which nodes verify that the cluster's state was not rolled back. The `quorum` crate
    /// creates it.
    pub fn history(&self) -> String {
        self.under("history")
    }

    /// Persistent node that lists the cluster's known nodes, including those that are absent.
    pub fn nodes(&self) -> String {
        self.under("nodes")
    }

    /// Persistent node that lists the nodes whose promises are required in failsafe mode. The `failsafe` crate creates it.
    pub fn roster(&self) -> String {
        self.under("roster")
    }

    /// Parent of the nodes that leases write to, to prove that their sessions are alive.
    pub fn probes(&self) -> String {
        self.under("probes")
    }

    /// Persistent node that `node` writes to at short intervals, to prove that its session is alive. No client watches
    /// it.
    pub fn probe(&self, node: &NodeId) -> String {
        format!("{}/probes/{node}", self.root)
    }

    /// Parent of the segments of the task log.
    pub fn log_dir(&self) -> String {
        self.under("tasks")
    }

    /// Parent of the nodes that store large task payloads in parts. Small payloads are part of the task log.
    pub fn bodies_dir(&self) -> String {
        self.under("tasks/bodies")
    }

    /// Persistent node with the configuration of the virtual IPs. Its children hold earlier revisions.
    pub fn config(&self) -> String {
        self.under("config")
    }

    /// Persistent node with the earlier configuration of the virtual IPs that had the number `revision`.
    pub fn config_history(&self, revision: u64) -> String {
        // Zero-padded, so that names sort in numeric order.
        format!("{}/config/{revision:010}", self.root)
    }

    /// Persistent node that lists the machines that should currently have no virtual IPs, for example during maintenance.
    pub fn drained(&self) -> String {
        self.under("drained")
    }

    /// Parent of the nodes' reports about themselves and their virtual IPs.
    pub fn vip_nodes(&self) -> String {
        self.under("vip-nodes")
    }

    /// Ephemeral node with the virtual IP report of `node`.
    pub fn vip_node(&self, node: &NodeId) -> String {
        format!("{}/vip-nodes/{node}", self.root)
    }

    /// Parent of the virtual IP services.
    pub fn vips(&self) -> String {
        self.under("vips")
    }

    /// Parent of the nodes that record the assignment and the holder of one virtual IP service.
    pub fn vip(&self, service: &ServiceName) -> String {
        format!("{}/vips/{service}", self.root)
    }

    /// Persistent node that lists the nodes which may hold the service, in order of preference.
    pub fn vip_assignment(&self, service: &ServiceName) -> String {
        format!("{}/assignment", self.vip(service))
    }

    /// Ephemeral node that names the current holder of the service.
    pub fn vip_holder(&self, service: &ServiceName) -> String {
        format!("{}/holder", self.vip(service))
    }

    /// Persistent node that records whether some machine may still have the service's addresses on a network interface.
    pub fn vip_term(&self, service: &ServiceName) -> String {
        format!("{}/term", self.vip(service))
    }

    /// Returns whether `path` belongs to the virtual IPs. A general cleanup of ephemeral nodes must skip such paths.
    pub fn is_vip(&self, path: &str) -> bool {
        [self.vips(), self.vip_nodes()]
            .iter()
            .any(|dir| path.strip_prefix(dir.as_str()).is_some_and(|rest| rest.starts_with('/')))
    }

    /// Creates the persistent nodes that taskd expects to exist, empty at first. Nodes that exist are left as they are.
    /// The cluster record and the probe nodes are created by the code that writes them.
    ///
    /// # Errors
    /// Fails at the first path that cannot be created.
    ///
    /// # Cancel safety
    /// Safe: created nodes stay, and the next call skips them.
    pub async fn ensure(&self, link: &Link) -> Result<(), CallError> {
        let paths = [
            self.members(),
            self.candidates(),
            self.priority(),
            self.epoch(),
            self.terms(),
            self.nodes(),
            self.probes(),
            self.bodies_dir(),
            self.config(),
            self.drained(),
            self.vip_nodes(),
            self.vips(),
        ];
        for path in paths {
            link.ensure(&path).await?;
        }
        Ok(())
    }

    fn under(&self, name: &str) -> String {
        format!("{}/{name}", self.root)
    }
}
