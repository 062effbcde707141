//! The runner's connection to the leader, as a trait.

use std::fmt::Debug;

use futures::future::BoxFuture;
use proto::AttemptId;
use proto::leader::{Heartbeat, HeartbeatReply, NotLeading, OutcomeReport};

/// Connection to the current leader, whichever node that is. Calls can overlap, and are dropped when they take too long.
pub trait LeaderLink: Debug + Send + Sync {
    /// Sends a heartbeat to the leader.
    fn heartbeat(&self, beat: Heartbeat) -> BoxFuture<'_, Result<HeartbeatReply, LinkError>>;

    /// Sends outcomes to the leader. Returns the attempts whose outcomes the leader has stored durably.
    fn outcomes(&self, report: OutcomeReport) -> BoxFuture<'_, Result<Vec<AttemptId>, LinkError>>;

    /// Resolves when the leader may have changed; the runner then sends a heartbeat immediately.
    fn changed(&self) -> BoxFuture<'_, ()>;

    /// Returns false if there is no leader and none is expected soon. A stopping runner then does not wait for one.
    fn is_expected(&self) -> bool {
        true
    }
}

/// Reason for a failed call to the leader.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    /// The node knows of no leader.
    #[error("there is no leader")]
    NoLeader,
    /// The node that was called is not the leader.
    #[error(transparent)]
    NotLeading(#[from] NotLeading),
    /// The leader could not be reached, or did not respond in time.
    #[error("cannot reach the leader: {0}")]
    Unreachable(String),
}
