//! The node's state as the supervisor publishes it: handles of the components, never the components themselves.

use std::collections::BTreeMap;
use std::sync::Arc;

use clock::Instant;
use diagnosis::input::Work;
use proto::finding::Advice;
use proto::status::CoordinationService;
use proto::{Epoch, NodeId};
use tokio::sync::watch;

use crate::peer_history::PeerHistory;

/// An activity that is in progress, with its start time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Busy {
    pub(crate) with: Work,
    pub(crate) since: Instant,
}

/// A shutdown in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ending {
    pub(crate) since: Instant,
    /// The deadline by which the process exits.
    pub(crate) by: Instant,
    /// The failure that caused the stop; `None` if it was requested.
    pub(crate) failure: Option<String>,
}

/// A component that the watchdog has found blocking its thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Wedged {
    pub(crate) component: &'static str,
    pub(crate) phase: &'static str,
    pub(crate) since: Instant,
    /// The time at which the watchdog terminates the process if the component still blocks its thread.
    pub(crate) ends_at: Instant,
}

/// State of a node that its supervisor publishes: handles of the running components, and what the node is doing.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeState {
    /// Description of what the node is doing.
    pub(crate) stage: String,
    /// Activities that the node has to finish before it can lead.
    pub(crate) busy: Vec<Busy>,
    /// The shutdown, once it has begun.
    pub(crate) ending: Option<Ending>,
    /// The component that blocks its thread. `None` if no component does.
    pub(crate) wedged: Option<Wedged>,
    /// The time since which this node has been starved of CPU time, if it is.
    pub(crate) starved_since: Option<Instant>,
    /// Number of failed attempts to join the cluster since this node last joined it.
    pub(crate) joins_failed: u32,
    /// Handle of the runner, which executes tasks. `None` until it has started.
    pub(crate) runner: Option<runner::Handle>,
    /// Handle of the quorum, the component for membership and the leader election. `None` until it has started.
    pub(crate) quorum: Option<quorum::Handle>,
    /// Last known state of the cluster. Kept here so that it is still available after the node has left the cluster.
    pub(crate) view: Option<Arc<quorum::View>>,
    /// Handle of the dispatcher and the epoch of its term, while this node leads.
    pub(crate) dispatcher: Option<(Epoch, dispatcher::Handle)>,
    /// The time at which the latest dispatcher finished its recovery.
    pub(crate) dispatching_since: Instant,
    /// Handle of the component for virtual IPs. `None` until it has started, or if the node does not manage virtual IPs.
    pub(crate) vips: Option<vip::Handle>,
    /// Address of another node that has reported that it leads. Set only while this node has no connection to ZooKeeper.
    pub(crate) leader_hint: Option<String>,
    /// The pending nodes on the roster, each with the time at which this node first saw it pending.
    pub(crate) pending_since: BTreeMap<NodeId, Instant>,
    /// Reason why the node cannot join the cluster or lead it at the moment.
    pub(crate) last_error: Option<String>,
    /// A problem that an operator must solve before this node can join the cluster, with a hint.
    pub(crate) barrier: Option<Advice>,
    /// The recorded history of the other nodes, such as how often they have joined.
    pub(crate) peer_history: PeerHistory,
    /// Addresses of the coordination service, `HOST:PORT,…`.
    pub(crate) hosts: String,
    /// Kind and version of the coordination service, once known.
    pub(crate) service: Option<CoordinationService>,
}

impl NodeState {
    /// Records the node's current activities, and returns true if they changed. An ongoing activity retains its start time.
    pub(crate) fn turn(
        &mut self,
        stage: String,
        work: &[Work],
        ending: Option<Ending>,
        now: Instant,
    ) -> bool {
        let since = |with| self.busy.iter().find(|busy| busy.with == with).map_or(now, |busy| busy.since);
        let busy: Vec<_> = work.iter().map(|with| Busy { with: *with, since: since(*with) }).collect();
        let is_changed = self.stage != stage || self.busy != busy || self.ending != ending;
        (self.stage, self.busy, self.ending) = (stage, busy, ending);
        is_changed
    }
}

/// Sender of the node's state. Only the supervisor has it.
pub(crate) type StateSender = watch::Sender<NodeState>;

/// Receiver of the node's state, for all parts of the node. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct StateWatch(pub(crate) watch::Receiver<NodeState>);

impl StateWatch {
    /// Returns the dispatcher if this node leads.
    pub(crate) fn dispatcher(&self) -> Option<dispatcher::Handle> {
        self.0.borrow().dispatcher.as_ref().map(|(_, handle)| handle.clone())
    }

    pub(crate) fn runner(&self) -> Option<runner::Handle> {
        self.0.borrow().runner.clone()
    }

    pub(crate) fn vips(&self) -> Option<vip::Handle> {
        self.0.borrow().vips.clone()
    }

    pub(crate) fn quorum(&self) -> Option<quorum::Handle> {
        self.0.borrow().quorum.clone()
    }

    /// Returns the last known state of the cluster. `None` until the node has joined.
    pub(crate) fn view(&self) -> Option<Arc<quorum::View>> {
        self.0.borrow().view.clone()
    }

    /// Returns the recorded history of the other nodes, such as how often they have joined.
    pub(crate) fn peer_history(&self) -> PeerHistory {
        self.0.borrow().peer_history.clone()
    }

    /// Returns the address of the leader. `None` if this node knows no leader. Without a connection to ZooKeeper, the view may be
    /// outdated, so a leader that has responded directly takes precedence.
    pub(crate) fn leader_address(&self) -> Option<String> {
        let state = self.0.borrow();
        state.leader_hint.clone().or_else(|| Some(state.view.as_ref()?.leader.as_ref()?.address.clone()))
    }

    /// Returns true if another node has reported that it leads while this node has no connection to ZooKeeper.
    pub(crate) fn has_leader_hint(&self) -> bool {
        self.0.borrow().leader_hint.is_some()
    }

    /// Returns the addresses of the coordination service, `HOST:PORT,…`.
    pub(crate) fn hosts(&self) -> String {
        self.0.borrow().hosts.clone()
    }

    pub(crate) fn snapshot(&self) -> NodeState {
        self.0.borrow().clone()
    }

    /// Waits until the node's state changes. Waits forever once the node has stopped. Cancel safe.
    pub(crate) async fn changed(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}
