//! The actions that follow a commit.

use coord::log::BodyRef;
use proto::{AttemptId, NodeId};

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
