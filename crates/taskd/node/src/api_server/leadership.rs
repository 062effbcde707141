//! Commands that transfer the leadership or change the cluster's list of known nodes.

use std::time::Instant;

use proto::NodeId;
use proto::api::{ApiError, ApiErrorKind};
use proto::operate::NodeReleased;
use quorum::{HandoverError, PriorityError, RemoveNodeError};

use super::ApiServer;
use crate::links;

impl ApiServer {
    pub(super) async fn set_priority(&self, node: NodeId, priority: i32) -> Result<(), ApiError> {
        if !(-100..=100).contains(&priority) {
            let message = format!("priority {priority} is out of range: expected -100 to 100");
            return Err(ApiError::new(ApiErrorKind::Invalid, message));
        }
        self.joined_quorum()?.set_priority(node, priority).await.map_err(|error| priority_failed(&error))
    }

    /// Returns this node's quorum, for requests that any member serves.
    pub(super) fn joined_quorum(&self) -> Result<quorum::Handle, ApiError> {
        let message = "this node has not joined the cluster yet; see taskd cluster status";
        self.node_state.quorum().ok_or_else(|| ApiError::new(ApiErrorKind::NoLeader, message))
    }

    /// Removes a node from the cluster's list of known nodes.
    pub(super) async fn remove_node(&self, node: NodeId) -> Result<(), ApiError> {
        let Some(quorum) = self.node_state.quorum() else {
            return Err(ApiError::new(ApiErrorKind::NoLeader, "this node has left the cluster"));
        };
        quorum.remove_node(node).await.map_err(|error| remove_failed(&error))
    }

    /// Abandons the attempts on an absent node, and removes it from the roster. A name that has no attempts and is not known is
    /// rejected as a likely typing error. If a member waits to replace the node of its name, releases that earlier node.
    pub(super) async fn release(
        &self,
        dispatcher: &dispatcher::Handle,
        node: &NodeId,
    ) -> Result<NodeReleased, ApiError> {
        let is_awaited = self.options.failsafe.status().awaited.contains(node);
        let is_member =
            self.node_state.view().is_some_and(|view| view.members.iter().any(|it| it.node == *node));
        let released = match dispatcher.release_node(node.clone()).await {
            Err(error) if error.kind == ApiErrorKind::Conflict && is_member && is_awaited => {
                NodeReleased::default()
            }
            released => released?,
        };
        let is_absent =
            self.node_state.view().is_none_or(|view| view.absent.iter().any(|absent| absent.node == *node));
        if released.attempts == 0 && !is_absent && !self.options.failsafe.status().roster.contains(node) {
            let message = format!(
                "node {node} is not missing and has no unfinished attempts; see taskd cluster status, or taskd worker list"
            );
            return Err(ApiError::new(ApiErrorKind::NotFound, message));
        }
        self.options.failsafe.release(node).await.map_err(|error| {
            let message = format!(
                "the attempts on {node} were released, but the node may still be on the failsafe roster: \
                 {error}; it is safe to retry the command"
            );
            ApiError::new(ApiErrorKind::Unknown, message)
        })?;
        Ok(released)
    }

    /// Hands this node's leadership over to `to`, or to the next candidate if `to` is `None`. Returns the next leader.
    pub(super) async fn hand_over(&self, to: Option<NodeId>, by: Instant) -> Result<NodeId, ApiError> {
        let Some(quorum) = self.node_state.quorum() else {
            return Err(ApiError::new(ApiErrorKind::NoLeader, "this node has left the cluster"));
        };
        if let Some(to) = &to {
            // The leader's view has the current list of members.
            let members: Vec<_> =
                quorum.view().borrow().members.iter().map(|member| member.node.clone()).collect();
            if !members.contains(to) {
                let members: Vec<_> = members.iter().map(NodeId::as_str).collect();
                return Err(ApiError::new(
                    ApiErrorKind::NotFound,
                    format!("{to} is not a member of this cluster (members: {})", members.join(", ")),
                ));
            }
        }
        self.prepare(&quorum, to.as_ref(), by).await;
        quorum.handover(to).await.map_err(|error| handover_failed(&error))
    }

    /// Has the next leader preload the task log before this node resigns. Uses at most half of the time left until `by`.
    async fn prepare(&self, quorum: &quorum::Handle, to: Option<&NodeId>, by: Instant) {
        if !self.options.warm_standby {
            return;
        }
        let next = links::next_leader(&quorum.view().borrow(), to);
        let Some((node, address)) = next else { return };
        let within = by.saturating_duration_since(Instant::now()) / 2;
        if let Err(why) = links::prepare(&self.options.peers, &address, within).await {
            tracing::info!(%node, why, "{}", links::NO_STANDBY);
        }
    }
}

fn handover_failed(error: &HandoverError) -> ApiError {
    let kind = match error {
        HandoverError::NotLeading { .. } | HandoverError::Stopped => ApiErrorKind::NoLeader,
        HandoverError::TimedOut => ApiErrorKind::Unknown,
        HandoverError::AlreadyLeads(_)
        | HandoverError::NotACandidate { .. }
        | HandoverError::NoCandidateReady
        | HandoverError::Busy => ApiErrorKind::Conflict,
    };
    ApiError::new(kind, error.to_string())
}

fn remove_failed(error: &RemoveNodeError) -> ApiError {
    let kind = match error {
        RemoveNodeError::NotKnown { .. } => ApiErrorKind::NotFound,
        RemoveNodeError::Unknown(_) => ApiErrorKind::Unknown,
        RemoveNodeError::Stopped => ApiErrorKind::NoLeader,
        RemoveNodeError::Present(_) | RemoveNodeError::Contended | RemoveNodeError::Failed(_) => {
            ApiErrorKind::Conflict
        }
    };
    ApiError::new(kind, error.to_string())
}

pub(super) fn priority_failed(error: &PriorityError) -> ApiError {
    let kind = match error {
        PriorityError::NoSuchNode { .. } => ApiErrorKind::NotFound,
        PriorityError::Unknown(_) => ApiErrorKind::Unknown,
        PriorityError::Stopped => ApiErrorKind::NoLeader,
        PriorityError::Contended | PriorityError::Failed(_) => ApiErrorKind::Conflict,
    };
    ApiError::new(kind, error.to_string())
}
