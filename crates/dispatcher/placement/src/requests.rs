//! Requests from the leader to runners, and their results.

use std::time::Duration;

use coord::log::BodyRef;
use proto::runner::{Inventory, Presence, RunnerError, Start, StartReply};
use proto::{AttemptId, Grant, Incarnation, NodeId};

/// The attempts of one start request to a runner.
#[derive(Debug)]
pub struct Batch {
    /// The runner's node.
    pub node: NodeId,
    /// The runner's address.
    pub address: String,
    /// The only incarnation that may accept the batch.
    pub incarnation: Incarnation,
    /// The grant that the runner must still hold.
    pub grant: Grant,
    /// The attempts to start, each with the location of its payload if that is stored separately because of its size.
    pub starts: Vec<(Start, Option<BodyRef>)>,
}

/// Result of sending a [`Batch`].
#[derive(Debug)]
pub enum StartResult {
    /// The runner responded: one reply for each start.
    Replies(Vec<StartReply>),
    /// The runner rejected the whole batch and started nothing.
    Rejected(RunnerError),
    /// The call was not made, so the runner has not seen the batch.
    NotSent(String),
    /// The runner could not be reached, so it has not seen the batch.
    Unreachable(String),
    /// The call failed after it was sent: the runner may have the attempts.
    Uncertain(String),
}

/// Attempts about which a runner is queried. The runner has to terminate those in `cancel`, and only reports on those in `confirm`.
#[derive(Clone, Debug)]
pub struct Query {
    /// The runner's node.
    pub node: NodeId,
    /// The runner's address.
    pub address: String,
    /// The attempts to terminate.
    pub cancel: Vec<AttemptId>,
    /// The attempts whose status is requested.
    pub confirm: Vec<AttemptId>,
    /// True if a large request has to reach the runner first, to show that starts would.
    pub probe: bool,
}

/// A runner's response to a [`Query`].
#[derive(Clone, Debug)]
pub struct QueryResponse {
    /// The status of each queried attempt.
    pub presences: Vec<(AttemptId, Presence)>,
    /// All attempts that the runner has. The list is taken after `presences`.
    pub inventory: Inventory,
}

/// The reason why a [`Query`] has no usable response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QueryError {
    /// The connection or a call failed. Contains the transport's message.
    #[error("{0}")]
    Transport(String),
    /// The runner did not respond within this time.
    #[error("no response within {0:?}")]
    Timeout(Duration),
    /// The runner rejected a call.
    #[error(transparent)]
    Rejected(RunnerError),
    /// The response does not have one result for each attempt.
    #[error("the runner returned the wrong number of results")]
    ResultCount,
    /// The response came from this other node.
    #[error("a different node ({0}) responded at the node's address")]
    WrongNode(NodeId),
}
