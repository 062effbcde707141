//! The values that the dispatcher and the runner pass to the archive. They never leave the process.

use serde::{Deserialize, Serialize};

use super::Gap;
use crate::job::RunView;
use crate::task::TaskView;
use crate::worker::TaskError;
use crate::{AttemptId, ClusterId, Epoch, NodeId};

/// The finished tasks that wait in the task log to be archived.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// The number of tasks.
    pub tasks: u64,
    /// The size of these tasks in the task log, in bytes.
    pub bytes: u64,
    /// The size beyond which retention no longer waits for the archive, in bytes.
    pub bytes_max: u64,
    /// Whether a batch should be written without further delay: it is full or unconfirmed, or retention is waiting for it.
    pub is_urgent: bool,
    /// The purged tasks that no archived gap record mentions yet.
    pub gap: Option<Gap>,
    /// The clusters from whose snapshots this cluster was restored, oldest first.
    pub predecessors: Vec<ClusterId>,
    /// The archives that leaders have used, one for each recent location.
    pub identities: Vec<Identity>,
    /// Whether any leader has formed a batch. This shows that an archive exists even if release 0.3 recorded no identity.
    pub has_archived: bool,
}

/// The archive that belongs at a location, as the task log records it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The directory, or the bucket with its endpoint.
    pub location: String,
    /// The cluster that opened the archive. It differs from the current one after a snapshot is restored.
    pub cluster: ClusterId,
    /// The ID in `cluster.json`. Not set for an archive that is part of a node's data directory, where each node has its own.
    pub id: Option<String>,
}

/// The identity of a [`Batch`], from which the names of its files are derived. It is committed before the batch is returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchId {
    /// The time at which the batch was formed, in Unix milliseconds. It increases with every batch of one leader.
    pub at_ms: u64,
    /// The epoch of the leader that formed the batch.
    pub epoch: Epoch,
}

/// Finished tasks that are archived together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The identity of the batch.
    pub id: BatchId,
    /// Whether this or an earlier leader has returned the batch before, so that its files may exist. A repeated batch lacks the
    /// tasks that have changed or were purged in the meantime, and never has additional ones.
    pub is_repeated: bool,
    /// The tasks, in the order in which they finished or last changed.
    pub tasks: Vec<FinishedTask>,
    /// The tasks that were purged before they could be archived.
    pub gap: Option<Gap>,
}

/// A finished task with everything that clients can request about it, except its output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FinishedTask {
    /// The task with its payload and result. The payload of a command still includes `env` and standard input.
    pub task: TaskView,
    /// The steps, if the task is a run. Each step lists its tasks in the order of their items, up to 10,000 for the whole run.
    pub run: Option<Box<RunView>>,
    /// The error that waiting clients receive, if the task did not succeed.
    pub failure: Option<Box<TaskError>>,
    /// Whether the task returned a result that the task log had no room for.
    pub is_result_lost: bool,
    /// Whether the archive may contain another record of this task, which this one replaces.
    pub is_revised: bool,
}

/// A contiguous part of an attempt's output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutputPiece {
    /// The attempt.
    pub attempt: AttemptId,
    /// The worker that has written this log, or `None` for the output of the node's own runner.
    pub worker: Option<NodeId>,
    /// The start time of the attempt, in Unix milliseconds. It distinguishes tasks that reuse an ID.
    pub started_ms: u64,
    /// The position of `bytes` in the whole output.
    pub offset: u64,
    /// The output. It is empty only in a last piece.
    pub bytes: Vec<u8>,
    /// Whether the attempt has finished and no output follows.
    pub is_last: bool,
    /// Whether the attempt belongs to neither a schedule nor a run, and has not failed.
    pub is_bulk: bool,
}

/// The output on one node that waits to be archived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutputBacklog {
    /// The number of attempts that are known to have such output.
    pub attempts: u64,
    /// Whether the output should be uploaded without further delay, because retention or the output limit will remove it soon.
    pub is_urgent: bool,
}
