//! Timers, completions, and effects.

use coord::log::BodyRef;
use proto::task::TaskState;
use proto::{AttemptId, NodeId, TaskId};

/// An action that a decision requires. The owner loop carries it out once the decision has committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Allow the attempt to be sent to its runner.
    Start(AttemptId),
    /// Ask the attempt's runner to terminate it.
    Cancel(AttemptId),
    /// Allow responses to the node's heartbeats again, because a revocation of its right to run has left the log.
    Withdrawn(NodeId),
    /// Delete the payload, because no task refers to it any more.
    DeleteBody(BodyRef),
    /// Tell the nodes to delete the output of these attempts, because their tasks have been purged.
    DeleteOutputs(Vec<(NodeId, AttemptId)>),
}

/// The action of a timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    /// The task's delay is over, so it can be queued, or the time of a gate has passed.
    Due(TaskId),
    /// The task has waited for as long as its queue timeout allows.
    QueueDeadline(TaskId),
    /// The attempt has exceeded its run timeout.
    Overdue(AttemptId),
    /// The run has exceeded its timeout.
    RunTimeout(TaskId),
    /// The deadline of a drain has come, so attempts that still run on the node are terminated. The number is the key of the node's
    /// record.
    Drained(u128),
}

/// An event for the waiting task `to`: the task `of`, on which it depends, has ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Completion {
    pub(crate) to: TaskId,
    pub(crate) of: TaskId,
    /// Final state of the task that has ended; none if that task has been purged.
    pub(crate) end: Option<TaskState>,
}
