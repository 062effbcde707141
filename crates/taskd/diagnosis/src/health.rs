//! Health checks of one node. Each returns a one-line message if the check passes.

use proto::NodeId;

use crate::condition::own_condition;
use crate::input::{Link, StatusInput, TermState};

/// The reason why a health check fails. The message has one line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unhealthy {
    /// A component blocks its thread.
    #[error("{node} is hung{}", reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default())]
    Hung {
        /// The checked node.
        node: NodeId,
        /// The description of the node's condition, if it has one.
        reason: Option<String>,
    },
    /// The node has not joined the cluster, or is stopping or blocked.
    #[error("{node} is not ready: {}", reason.as_deref().unwrap_or("it has not joined the cluster yet"))]
    NotReady {
        /// The checked node.
        node: NodeId,
        /// The description of the node's condition, if it has one.
        reason: Option<String>,
    },
    /// Another node is the leader.
    #[error("{node} is not the leader; the leader is {leader}")]
    NotLeader {
        /// The checked node.
        node: NodeId,
        /// The leader.
        leader: NodeId,
    },
    /// The node does not serve as the leader, and knows of no other leader.
    #[error("{node} is not the leader, and no leader is known")]
    NoLeader {
        /// The checked node.
        node: NodeId,
    },
}

/// Checks that no component blocks its thread.
pub fn is_live(input: &StatusInput) -> Result<String, Unhealthy> {
    if input.own.wedged.is_none() {
        return Ok(format!("{} is alive", input.node));
    }
    let reason = own_condition(input).map(|condition| condition.words);
    Err(Unhealthy::Hung { node: input.node.clone(), reason })
}

/// Checks that this node has joined the cluster and is neither stopping nor blocked.
///
/// A briefly disconnected node stays ready, because it is still a member and can report the problem to clients. A node whose
/// session has expired stays ready while failsafe mode is active, so that load balancers still forward workers' syncs.
pub fn is_ready(input: &StatusInput) -> Result<String, Unhealthy> {
    let has_joined = matches!(input.link, Link::Connected | Link::Lost(_));
    let is_running = input.own.ending.is_none() && input.own.wedged.is_none();
    if is_running && has_joined {
        return Ok(format!("{} has joined the cluster", input.node));
    }
    let is_failsafe = input.failsafe.as_ref().is_some_and(|status| status.active);
    if is_running && is_failsafe && matches!(input.link, Link::Over { .. }) {
        return Ok(format!("{} is in failsafe mode", input.node));
    }
    let reason = own_condition(input).map(|condition| condition.words);
    Err(Unhealthy::NotReady { node: input.node.clone(), reason })
}

/// Checks that this node serves as the leader.
pub fn leads(input: &StatusInput) -> Result<String, Unhealthy> {
    match &input.own.term {
        Some(term) if matches!(term.state, TermState::Serving) => {
            Ok(format!("{} leads (epoch {})", input.node, term.epoch))
        }
        _ => Err(match &input.leader {
            Some(leader) if leader.node != input.node => {
                Unhealthy::NotLeader { node: input.node.clone(), leader: leader.node.clone() }
            }
            _ => Unhealthy::NoLeader { node: input.node.clone() },
        }),
    }
}
