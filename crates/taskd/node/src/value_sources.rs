//! Connects the storage of large values to the dispatcher and to the other members.

use std::time::Duration;

use archive::{Term, Witnesses};
use client::net::{Peers, evict_if_silent};
use futures::future::BoxFuture;
use proto::api::{ApiError, ApiErrorKind, Via};
use proto::hello::Service;
use proto::level::Feature;
use proto::value::{Inventory, Reference, Sweep, ValuesStatus};
use proto::{Epoch, Incarnation};

use crate::node_state::StateWatch;

/// The timeout for having another member read a probe.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum number of members that the leader has read a probe.
const WITNESSES_MAX: usize = 16;

#[derive(Debug)]
pub(crate) struct ValueSources {
    pub(crate) node_state: StateWatch,
    pub(crate) incarnation: Incarnation,
    /// Connections that no other component uses, because they run on the thread of the values.
    pub(crate) peers: Peers,
}

struct Leading {
    epoch: Epoch,
    dispatcher: dispatcher::Handle,
}

impl ValueSources {
    /// Returns the state of the cluster, if its feature level permits large values.
    fn view(&self) -> Option<std::sync::Arc<quorum::View>> {
        self.node_state.view().filter(|view| Feature::LargeValues.is_available_at(view.level))
    }
}

impl archive::ValueSources for ValueSources {
    fn term(&self) -> Option<Box<dyn Term>> {
        self.view()?;
        let (epoch, dispatcher) = self.node_state.0.borrow().dispatcher.clone()?;
        Some(Box::new(Leading { epoch, dispatcher }))
    }

    fn witnesses(&self) -> Option<Witnesses> {
        let view = self.view()?;
        let leader = view.leader.as_ref()?;
        let is_leader = leader.incarnation == self.incarnation;
        let nodes = if is_leader {
            // The member of this node's previous run can remain until its session expires.
            let others = view.members.iter().filter(|member| member.node != leader.node);
            others.take(WITNESSES_MAX).map(|member| (member.node.clone(), member.address.clone())).collect()
        } else {
            vec![(leader.node.clone(), leader.address.clone())]
        };
        Some(Witnesses { epoch: leader.epoch, is_leader, nodes })
    }

    fn read_at(&self, address: String, reference: Reference) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(async move {
            let request = Box::pin(async {
                let client = self.peers.api(&address).await.ok()?;
                client.read_value(tarpc::context::current(), Via::Peer, Box::new(reference), 0).await.ok()
            });
            let Ok(Some(response)) = tokio::time::timeout(PROBE_TIMEOUT, request).await else {
                evict_if_silent(&self.peers, Service::Api, &address);
                return Err(ApiError::new(ApiErrorKind::Unknown, "the node is not responding"));
            };
            response.map(drop)
        })
    }
}

impl Term for Leading {
    fn epoch(&self) -> Epoch {
        self.epoch
    }

    fn begin_inventory(&self) -> BoxFuture<'_, Result<u64, ApiError>> {
        Box::pin(self.dispatcher.begin_inventory())
    }

    fn finish_inventory(&self, inventory: Inventory) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(self.dispatcher.finish_inventory(inventory))
    }

    fn next_sweep(&self, room_bytes: Option<u64>) -> BoxFuture<'_, Result<Sweep, ApiError>> {
        Box::pin(self.dispatcher.next_sweep(room_bytes))
    }

    fn swept(&self, done: Sweep) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(self.dispatcher.swept(done))
    }

    fn status(&self) -> BoxFuture<'_, Result<Option<ValuesStatus>, ApiError>> {
        Box::pin(self.dispatcher.values_status())
    }
}
