//! The node's side of failsafe mode: the durations of its promises, its status, and the connections over which it requests them.

use std::time::Duration;

use client::net::{Peers, evict_if_silent};
use failsafe::TransportError;
use futures::future::BoxFuture;
use proto::Incarnation;
use proto::failsafe::{FailsafeStatus, PromiseRequest, PromiseResponse};
use proto::hello::Service;

use crate::config::Config;
use crate::node_state::NodeState;

/// The time for which a serving leader continues to promise. It covers the reconnection of all nodes after an outage.
const LEADER_PROMISE_MAX: Duration = Duration::from_secs(15);

/// The lower bound of that time, for short fences. Reconnecting takes a few seconds regardless of the fence.
const LEADER_PROMISE_MIN: Duration = Duration::from_secs(5);

/// Returns the settings for this node's promises.
pub(crate) fn settings(config: &Config, incarnation: Incarnation) -> promises::Settings {
    let fence = config.tasks.fence_after;
    promises::Settings {
        node: config.node.id.clone(),
        incarnation,
        fence,
        drift: config.tasks.drift,
        leader_promise: (fence / 2).clamp(LEADER_PROMISE_MIN, LEADER_PROMISE_MAX),
    }
}

/// Returns the state of failsafe mode on this node, taking its virtual IP services into account.
pub(crate) fn status(failsafe: &failsafe::Handle, state: &NodeState) -> FailsafeStatus {
    let mut status = failsafe.status();
    if let Some(vips) = state.vips.as_ref().filter(|_| status.enabled && status.problem.is_none()) {
        // During an outage, the status describes all services and tasks. `taskd vip why` explains a single service.
        status.problem =
            Some(&**vips.view().borrow()).filter(|view| view.connected).and_then(vip::unprotected);
    }
    status
}

/// Sends requests for promises. The pool must not be shared, so that they do not wait behind other calls.
#[derive(Debug)]
pub(crate) struct ToRoster(pub(crate) Peers);

impl failsafe::Transport for ToRoster {
    fn promise<'a>(
        &'a self,
        address: &'a str,
        request: PromiseRequest,
    ) -> BoxFuture<'a, Result<PromiseResponse, TransportError>> {
        Box::pin(async move {
            let client = self.0.leader(address).await?;
            client.promise(tarpc::context::current(), request).await.map_err(TransportError::from)
        })
    }

    fn timed_out(&self, address: &str) {
        evict_if_silent(&self.0, Service::Leader, address);
    }
}
