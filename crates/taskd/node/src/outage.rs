//! Detects whether the whole cluster has lost ZooKeeper, or only this node has.
//!
//! `/readyz` passes during a cluster-wide outage, because workers can renew their leases only through a node that their load
//! balancer uses. The result must not depend on promises, which exist only after a worker's request has arrived.

use std::time::Duration;

use clock::{Instant, SharedClock};
use diagnosis::input::Work;
use tokio::time::sleep;

use crate::node_state::{NodeState, StateWatch};

/// The interval at which the node's state is passed to failsafe mode.
const INTERVAL: Duration = Duration::from_millis(500);

/// The time for which a starting node tries to join before it probes, so that an ordinary start is not ready early.
const JOIN_WAIT: Duration = Duration::from_secs(2);

/// Has failsafe mode probe the roster while this node has no connection to ZooKeeper. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct OutageProbe {
    node_state: StateWatch,
    failsafe: failsafe::Handle,
    clock: SharedClock,
}

impl OutageProbe {
    pub(crate) fn new(node_state: StateWatch, failsafe: failsafe::Handle, clock: SharedClock) -> Self {
        Self { node_state, failsafe, clock }
    }

    /// Returns true if this node waits for ZooKeeper, most nodes on its roster respond, and none of them serves as the leader.
    pub(crate) fn is_outage(&self) -> bool {
        self.is_waiting() && self.failsafe.is_outage()
    }

    /// Probes until the future is dropped.
    pub(crate) async fn run(&self) {
        loop {
            self.failsafe.set_disconnected(self.is_waiting());
            sleep(clock::until_tick(self.clock.now(), INTERVAL)).await;
        }
    }

    fn is_waiting(&self) -> bool {
        let now = self.clock.now();
        waits_for_zookeeper(&self.node_state.0.borrow(), now)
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
