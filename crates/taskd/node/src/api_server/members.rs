//! Requests that one node sends to all other members.

use std::time::{Duration, Instant};

use futures::future::join_all;
use proto::NodeId;
use proto::level::Feature;
use quorum::Member;
use tarpc::context::Context;

use super::ApiServer;

/// The timeout for one member's response. Clients switch to another node after 5 s.
const MEMBER_WITHIN: Duration = Duration::from_millis(2_500);

impl ApiServer {
    /// Returns the current members, or none if this node has not joined the cluster.
    pub(super) async fn members(&self) -> Vec<Member> {
        match self.node_state.quorum() {
            Some(quorum) => quorum.members().await,
            None => Vec::new(),
        }
    }

    /// Runs `call` with the address of each other member that `filter` selects, unless its release lacks `feature`. Each error is a
    /// clause that follows the member's name.
    pub(super) async fn query_others<T, F: Future<Output = Result<T, String>>>(
        &self,
        feature: Feature,
        filter: impl Fn(&NodeId) -> bool,
        call: impl Fn(String, Context) -> F,
    ) -> Vec<(NodeId, Result<T, String>)> {
        let mut queries = Vec::new();
        for Member { node, address, level, version, .. } in self.members().await {
            if address == self.options.address || !filter(&node) {
                continue;
            }
            let mut context = tarpc::context::current();
            context.deadline = Instant::now() + MEMBER_WITHIN;
            let request = feature.is_available_at(level).then(|| call(address, context));
            queries.push(async move {
                let Some(request) = request else { return (node, Err(format!("runs release {version}"))) };
                let response = tokio::time::timeout(MEMBER_WITHIN, request).await;
                (node, response.unwrap_or_else(|_| Err("did not respond in time".to_owned())))
            });
        }
        join_all(queries).await
    }
}

/// Describes a failed connection or call, as a clause that follows the member's name.
pub(super) fn no_response(error: impl std::fmt::Display) -> String {
    format!("did not respond: {error}")
}
