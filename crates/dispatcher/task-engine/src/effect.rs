//! The actions that follow a commit.

use coord::log::BodyRef;
use proto::{AttemptId, NodeId};

/// An action that a decision requires. The owner loop performs it once the decision has committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Allow the attempt to be sent to its runner.
    Start(AttemptId),
    /// Request that the attempt's runner terminate it.
    Cancel(AttemptId),
    /// Resume responding to the node's heartbeats, because the revocation of its right to run has been removed from the log.
    Withdrawn(NodeId),
    /// Delete the payload, because no task refers to it anymore.
    DeleteBody(BodyRef),
    /// Instruct the nodes to delete the output of these attempts, because their tasks have been purged.
    DeleteOutputs(Vec<(NodeId, AttemptId)>),
}
