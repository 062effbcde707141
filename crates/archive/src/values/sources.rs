//! The dispatcher and the other members, as the storage of large values uses them.

use std::fmt::Debug;

use futures::future::BoxFuture;
use proto::api::ApiError;
use proto::value::{Inventory, Reference, Sweep, ValuesStatus};
use proto::{Epoch, NodeId};

/// The node's view of the cluster. The futures are polled on the thread of the values.
pub trait ValueSources: Debug + Send + Sync + 'static {
    /// Returns this node's term, if it leads a cluster whose feature level permits large values.
    fn term(&self) -> Option<Box<dyn Term>>;

    /// Returns the nodes with which this one compares its storage. Returns `None` if no leader is known, or
    /// if the feature level is too low.
    fn witnesses(&self) -> Option<Witnesses>;

    /// Has the member at `address` read the first part of a value from its own storage. Has a short deadline.
    fn read_at(&self, address: String, reference: Reference) -> BoxFuture<'_, Result<(), ApiError>>;
}

/// The dispatcher of one term. Its calls fail with `NoLeader` once the term has ended.
pub trait Term: Send + Sync {
    /// Returns the number of the term.
    fn epoch(&self) -> Epoch;

    /// Returns the serial of a listing that is about to begin.
    fn begin_inventory(&self) -> BoxFuture<'_, Result<u64, ApiError>>;

    /// Records a complete listing.
    fn finish_inventory(&self, inventory: Inventory) -> BoxFuture<'_, Result<(), ApiError>>;

    /// Returns the next changes to the storage, which can take `room_bytes` more if it has a limit.
    fn next_sweep(&self, room_bytes: Option<u64>) -> BoxFuture<'_, Result<Sweep, ApiError>>;

    /// Records the part of a sweep that has succeeded.
    fn swept(&self, done: Sweep) -> BoxFuture<'_, Result<(), ApiError>>;

    /// Returns the space that values occupy.
    fn status(&self) -> BoxFuture<'_, Result<Option<ValuesStatus>, ApiError>>;
}

/// The nodes of which at least one must be able to read this node's files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Witnesses {
    /// The current term.
    pub epoch: Epoch,
    /// Whether this node leads.
    pub is_leader: bool,
    /// The name and address of the leader or, if this node leads, of the other members.
    pub nodes: Vec<(NodeId, String)>,
}
