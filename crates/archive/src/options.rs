//! The settings of an archive, and the components that supply its data.

use std::fmt::Debug;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clock::SharedClock;
use failpoints::Failpoints;
use futures::future::BoxFuture;
use lifecycle::Progress;
use proto::api::ApiError;
use proto::archive::{ArchiveStatus, Backlog, Batch, BatchId, Gap, Identity, OutputBacklog, OutputPiece};
use proto::audit::AuditEntry;
use proto::level::Feature;
use proto::{AttemptId, ClusterId, NodeId, TaskId};

use crate::location::Location;
use crate::metrics::Metrics;
use crate::values::ValueSources;

/// The settings of an [`Archive`](crate::Archive).
#[derive(Clone, Debug)]
pub struct Options {
    /// The name of this node.
    pub node: NodeId,
    /// The directory or bucket.
    pub location: Location,
    /// The node's data directory, which holds the index and the position in the audit log.
    pub data_dir: PathBuf,
    /// The age at which files are deleted.
    pub retention_age: Duration,
    /// The total size beyond which files are deleted, in bytes.
    pub retention_bytes: u64,
    /// The maximum time for which data is collected before it is uploaded.
    pub flush_interval: Duration,
    /// The components that supply the data.
    pub sources: Arc<dyn Sources>,
    /// The dispatcher and the other members, for large values.
    pub value_sources: Arc<dyn ValueSources>,
    /// The node's clock.
    pub clock: SharedClock,
    /// The seed from which the ID of a new archive is derived.
    pub rng_seed: u64,
    /// The counters.
    pub metrics: Metrics,
    /// The counter that the main loop increments about once per second.
    pub heartbeat: Progress,
    /// The faults that tests inject.
    pub failpoints: Failpoints,
}

/// The origin of output. Each origin has its own uploader, so that neither can delay the other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OutputSource {
    /// The attempts that have run on this node.
    #[default]
    Runner,
    /// The logs that workers have sent to this node while it was the leader.
    Workers,
}

/// The dispatcher, the runner and the audit log, as the archive uses them.
///
/// The futures are polled on the archive's thread, and are dropped if they take too long. The dispatcher's calls fail with
/// `NoLeader` while this node does not lead, and with `Conflict` while the cluster's feature level is too low.
pub trait Sources: Debug + Send + Sync + 'static {
    /// Returns the ID of the cluster, or `None` if the node has not joined it yet.
    fn cluster(&self) -> Option<ClusterId>;

    /// Returns `true` if the cluster is known to have reached the level of `feature`.
    fn is_available(&self, feature: Feature) -> bool;

    /// Returns the finished tasks that wait to be archived.
    fn archive_backlog(&self) -> BoxFuture<'_, Result<Backlog, ApiError>>;

    /// Returns the next batch of tasks. The same batch is returned until it is confirmed.
    fn archive_batch(&self) -> BoxFuture<'_, Result<Option<Batch>, ApiError>>;

    /// Commits the identity of the archive to the task log.
    fn identify_archive(&self, identity: Identity) -> BoxFuture<'_, Result<(), ApiError>>;

    /// Returns the status of the leader's archive, which is the default value if it has none. Returns `None` if no other node
    /// responds as the leader.
    fn leader_archive(&self) -> BoxFuture<'_, Option<ArchiveStatus>>;

    /// Confirms that a batch is stored, except for the `rejected` tasks, which become a gap.
    fn batch_archived(&self, batch: BatchId, rejected: Vec<TaskId>) -> BoxFuture<'_, Result<(), ApiError>>;

    /// Returns the output that waits to be archived, or `None` if its source is not available.
    fn output_backlog(&self, source: OutputSource) -> BoxFuture<'_, Option<OutputBacklog>>;

    /// Returns up to about `bytes_max` bytes of that output. The same output is returned until it is confirmed.
    fn unarchived_output(
        &self,
        source: OutputSource,
        bytes_max: usize,
    ) -> BoxFuture<'_, io::Result<Vec<OutputPiece>>>;

    /// Confirms output. Each item has the attempt, the offset up to which its output is stored, and whether that is its end.
    fn output_archived(&self, source: OutputSource, ends: Vec<(AttemptId, u64, bool)>) -> BoxFuture<'_, ()>;

    /// Returns the output that was deleted before it was archived, and resets the count.
    fn take_output_gap(&self, source: OutputSource) -> BoxFuture<'_, Option<Gap>>;

    /// Returns up to about `bytes_max` bytes of audit entries after `cursor`, and the cursor that follows them. An empty cursor
    /// is the beginning of the log.
    fn audit_after(
        &self,
        cursor: String,
        bytes_max: usize,
    ) -> BoxFuture<'_, io::Result<(Vec<AuditEntry>, String)>>;

    /// Returns the audit entries between two cursors again.
    fn audit_between(&self, cursor: String, end: String) -> BoxFuture<'_, io::Result<Vec<AuditEntry>>>;
}
