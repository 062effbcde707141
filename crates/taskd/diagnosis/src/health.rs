//! Health checks of one node. Each returns a one-line message: `Ok` if the check passes, `Err` if it fails.

use crate::condition::own_condition;
use crate::input::{Link, StatusInput, TermState};

/// Checks that no component blocks its thread.
pub fn is_live(input: &StatusInput) -> Result<String, String> {
    match (&input.own.wedged, own_condition(input)) {
        (Some(_), Some(condition)) => Err(format!("{} is hung: {}", input.node, condition.words)),
        (Some(_), None) => Err(format!("{} is hung", input.node)),
        (None, _) => Ok(format!("{} is alive", input.node)),
    }
}

/// Checks that this node has joined the cluster and is neither stopping nor blocked.
///
/// A briefly disconnected node stays ready, because it is still a member and can report the problem to clients. A node whose
/// session has expired stays ready while failsafe mode is active, so that load balancers still forward workers' syncs.
pub fn is_ready(input: &StatusInput) -> Result<String, String> {
    let has_joined = matches!(input.link, Link::Connected | Link::Lost(_));
    let is_running = input.own.ending.is_none() && input.own.wedged.is_none();
    if is_running && has_joined {
        return Ok(format!("{} has joined the cluster", input.node));
    }
    let is_failsafe = input.failsafe.as_ref().is_some_and(|status| status.active);
    if is_running && is_failsafe && matches!(input.link, Link::Over { .. }) {
        return Ok(format!("{} is in failsafe mode", input.node));
    }
    let why = own_condition(input).map(|condition| condition.words);
    Err(format!(
        "{} is not ready: {}",
        input.node,
        why.as_deref().unwrap_or("it has not joined the cluster yet")
    ))
}

/// Checks that this node serves as the leader.
pub fn leads(input: &StatusInput) -> Result<String, String> {
    match &input.own.term {
        Some(term) if matches!(term.state, TermState::Serving) => {
            Ok(format!("{} leads (epoch {})", input.node, term.epoch))
        }
        _ => Err(match &input.leader {
            Some(leader) if leader.node != input.node => {
                format!("{} is not the leader; the leader is {}", input.node, leader.node)
            }
            _ => format!("{} is not the leader, and no leader is known", input.node),
        }),
    }
}
