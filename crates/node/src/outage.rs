//! Detects whether a node without ZooKeeper shares that condition with the cluster, or is cut off alone.
//!
//! `/readyz` passes during a cluster-wide outage, because workers can renew their leases only through a node that their load
//! balancer uses. The result must not depend on promises, which exist only after a worker's request has arrived.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clock::{Instant, SharedClock};
use diagnosis::input::Work;
use failsafe::Transport as _;
use futures::future::join_all;
use proto::NodeId;
use proto::failsafe::{PromiseRequest, PromiseResponse};
use tokio::time::{sleep, timeout};

use crate::node_state::{NodeState, StateWatch};
use crate::promising::ToRoster;

/// The pause between two probes.
const INTERVAL: Duration = Duration::from_millis(500);

/// The timeout of a request. It exceeds that of a promise, so a probe closes no connection that promises could still use.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The time for which a starting node tries to join before it probes, so that an ordinary start is not ready early.
const JOIN_WAIT: Duration = Duration::from_secs(2);

/// Probes the nodes on the roster while this node has no connection to ZooKeeper. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct OutageProbe {
    node_state: StateWatch,
    failsafe: failsafe::Handle,
    transport: Arc<ToRoster>,
    clock: SharedClock,
    /// The result of the latest probe.
    is_outage: Arc<AtomicBool>,
}

impl OutageProbe {
    pub(crate) fn new(
        node_state: StateWatch,
        failsafe: failsafe::Handle,
        transport: ToRoster,
        clock: SharedClock,
    ) -> Self {
        Self { node_state, failsafe, transport: Arc::new(transport), clock, is_outage: Arc::default() }
    }

    /// Returns true if this node waits for ZooKeeper, most nodes on its roster respond, and none of them serves as the leader.
    pub(crate) fn is_outage(&self) -> bool {
        self.is_outage.load(Ordering::Relaxed) && self.is_waiting()
    }

    /// Probes until the future is dropped.
    pub(crate) async fn run(&self) {
        loop {
            let is_outage = self.is_waiting() && self.probe().await;
            self.is_outage.store(is_outage, Ordering::Relaxed);
            sleep(INTERVAL).await;
        }
    }

    fn is_waiting(&self) -> bool {
        let now = self.clock.now();
        waits_for_zookeeper(&self.node_state.0.borrow(), now)
    }

    async fn probe(&self) -> bool {
        let (own, roster) = {
            let ledger = self.failsafe.ledger().lock();
            (ledger.settings().node.clone(), ledger.roster().cloned())
        };
        let Some((cluster, peers)) = roster.filter(|(_, peers)| peers.len() <= promises::ROSTER_MAX) else {
            return false;
        };
        let asked = peers.iter().map(|(node, peer)| (node.clone(), peer.identity)).collect();
        // A request without subjects binds no node.
        let request =
            PromiseRequest { cluster, asked, is_binding: false, subjects: Vec::new(), attempts: None };
        let others = peers.iter().filter(|(node, _)| **node != own);
        let responses =
            join_all(others.map(|(node, peer)| self.call(node, &peer.address, request.clone()))).await;
        let responses: Vec<_> = responses.into_iter().flatten().collect();
        responses.len() + 1 > peers.len() / 2 && !responses.iter().any(|response| response.is_serving)
    }

    async fn call(&self, node: &NodeId, address: &str, request: PromiseRequest) -> Option<PromiseResponse> {
        let Ok(Ok(response)) = timeout(TIMEOUT, self.transport.promise(address, request)).await else {
            self.transport.disconnect(address);
            return None;
        };
        (response.node == *node).then_some(response)
    }
}

/// Returns true if the node runs and lacks nothing but a connection to ZooKeeper.
fn waits_for_zookeeper(state: &NodeState, now: Instant) -> bool {
    let is_waiting = match &state.view {
        Some(view) => {
            view.barrier.is_none() && (view.link.connection().is_none() || view.sessionless.is_some())
        }
        None => {
            let mut joins = state.busy.iter().filter(|busy| busy.with == Work::Join);
            state.barrier.is_none() && joins.any(|join| now.since(join.since) >= JOIN_WAIT)
        }
    };
    is_waiting && state.ending.is_none() && state.wedged.is_none()
}
