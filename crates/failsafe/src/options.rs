//! The inputs of failsafe mode.

use std::fmt::Debug;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clock::SharedClock;
use coord::{Layout, Link, Node};
use failpoints::Failpoints;
use futures::future::BoxFuture;
use lifecycle::{Progress, StallDetector};
use proto::ClusterId;
use proto::failsafe::{PromiseRequest, PromiseResponse};

/// The settings of failsafe mode on one node.
#[derive(Clone, Debug)]
pub struct Options {
    /// The node's name and the durations of its promises.
    pub settings: promises::Settings,
    /// The node's address, and the evidence by which it recognizes its own data directory.
    pub owner: promises::Owner,
    /// False if the node neither makes nor requests promises. It is on the roster in either case.
    pub is_enabled: bool,
    /// The node's data directory, in which only `roster.json` and its spare file are used.
    pub data_dir: PathBuf,
    /// A random number that becomes the node's identity if the data directory has none.
    pub identity: u32,
    /// The paths in ZooKeeper.
    pub layout: Layout,
    /// The decoder with which failsafe mode follows the revision of the cluster configuration. Not set if the node has a virtual IP
    /// manager, which records each revision in the ledger before it acts on it.
    pub decode_revision: Option<RevisionDecoder>,
    /// The connections to other nodes.
    pub transport: Arc<dyn Transport>,
    /// The clock for promises.
    pub clock: SharedClock,
    /// The detector for tasks that block a thread.
    pub stalls: StallDetector,
    /// The counter that the main loop increments about once per second.
    pub heartbeat: Progress,
    /// The faults that tests inject.
    pub failpoints: Failpoints,
}

/// Returns the revision in the znode of the cluster configuration, or `None` if the znode is corrupt.
pub type RevisionDecoder = fn(Option<&Node>) -> Option<u64>;

/// The reason why a request has no response. Each [`Transport`] has its own errors, and failsafe mode only displays them.
pub type TransportError = Box<dyn std::error::Error + Send + Sync>;

/// Sends requests to other nodes.
pub trait Transport: Debug + Send + Sync {
    /// Sends a request to the node at `address`. The caller drops the future at its timeout.
    fn promise<'a>(
        &'a self,
        address: &'a str,
        request: PromiseRequest,
    ) -> BoxFuture<'a, Result<PromiseResponse, TransportError>>;

    /// Reports that a request to `address` has had no response for so long that its connection may be stuck.
    fn timed_out(&self, address: &str);
}

/// The state of the node that failsafe mode depends on.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    /// The node's membership, if it has one.
    pub session: Option<Session>,
    /// True if ZooKeeper contains another cluster than the node's own, as after a restore.
    pub is_replaced: bool,
    /// True while a rollback is unresolved.
    pub is_rolled_back: bool,
    /// True if the node is the leader, its dispatcher is running and its lease is valid.
    pub is_serving: bool,
}

/// A node's membership in the cluster.
#[derive(Clone, Debug)]
pub struct Session {
    /// The session that owns the membership.
    pub link: Link,
    /// The path of the node's member znode.
    pub member: String,
    /// The ID of the cluster.
    pub cluster: ClusterId,
    /// The feature level of the cluster.
    pub level: u32,
    /// Set in a restored cluster: the time within which a node of the replaced cluster notices the restore, if it can reach ZooKeeper.
    pub restore_delay: Option<Duration>,
    /// True if the node is in maintenance and does not lead, so that it must not join the roster.
    pub is_out_of_service: bool,
    /// True if the node is out of service and runs no attempts, so that it should leave the roster.
    pub should_leave: bool,
}

impl Session {
    pub(crate) fn is_connected(&self) -> bool {
        self.link.state().borrow().connection().is_some()
    }

    /// Returns the values whose change the driver has to follow.
    pub(crate) fn key(&self) -> (&str, u32, bool, bool) {
        (&self.member, self.level, self.is_out_of_service, self.should_leave)
    }
}
