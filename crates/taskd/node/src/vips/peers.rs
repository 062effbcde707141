//! The calls between nodes that concern virtual IPs: trials of proposed services, and the connections of a holder.

use std::sync::Arc;

use client::net::{Peers, evict_if_silent};
use futures::future::BoxFuture;
use proto::NodeId;
use proto::hello::Service;
use proto::vip::ServiceName;
use tokio_util::sync::CancellationToken;
use vip::connections::{Connection, Table, Transport};
use vip::impact::Trial;

use crate::node_state::StateWatch;
use crate::settler::aside;

const UNAVAILABLE: &str = "is starting or stopping, or does not manage virtual IPs";

/// Evaluates the services of the cluster configuration `text` on this node. The error is a clause that follows the node's name.
pub(crate) async fn try_services(
    node_state: &StateWatch,
    text: String,
    run_scripts: bool,
) -> Result<Trial, String> {
    let handle = node_state.vips().ok_or(UNAVAILABLE)?;
    let parsed =
        aside(move || vip::config::parse(&text)).await.map_err(|error| format!("is busy: {error}"))?;
    let config = parsed.map_err(|_| "cannot parse the configuration")?;
    vip::try_services(&handle, config, run_scripts).await.ok_or_else(|| "is busy or stopping".to_owned())
}

/// Lists this node's connections on the addresses of a service, unless `known` is their digest.
pub(crate) async fn connections(
    node_state: &StateWatch,
    table: &Table,
    service: &ServiceName,
    known: u64,
) -> Result<Option<Vec<Connection>>, String> {
    let view = Arc::clone(&node_state.vips().ok_or(UNAVAILABLE)?.view().borrow());
    table.list(&view, service, known).await.map_err(|error| format!("cannot list its connections: {error}"))
}

/// Requests the connections of other holders, and resets them when this node takes over.
#[derive(Debug)]
pub(crate) struct ConnectionResetter {
    pub(crate) node_state: StateWatch,
    pub(crate) peers: Peers,
}

impl ConnectionResetter {
    /// Runs until `stop` is cancelled or the virtual IPs have stopped.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let follow = async {
            let mut node_state = self.node_state.clone();
            loop {
                if let Some(handle) = node_state.vips() {
                    return vip::connections::run(handle.view(), &self).await;
                }
                node_state.changed().await;
            }
        };
        stop.run_until_cancelled(follow).await;
    }

    /// Returns the address of a member. A follower's list may lack a node that has just joined.
    async fn address_of(&self, node: &NodeId) -> Option<String> {
        let find = |members: &[quorum::Member]| {
            members.iter().rfind(|it| it.node == *node).map(|it| it.address.clone())
        };
        if let Some(address) = find(&self.node_state.view()?.members) {
            return Some(address);
        }
        let quorum = self.node_state.quorum()?;
        quorum.refresh();
        find(&quorum.members().await)
    }
}

impl Transport for ConnectionResetter {
    fn connections<'a>(
        &'a self,
        node: &'a NodeId,
        service: &'a ServiceName,
        known: u64,
    ) -> BoxFuture<'a, Option<Vec<Connection>>> {
        Box::pin(async move {
            let address = self.address_of(node).await?;
            evict_if_silent(&self.peers, Service::Leader, &address);
            let client = self.peers.leader(&address).await.ok()?;
            let response =
                client.connections(tarpc::context::current(), service.clone(), known).await.ok()?;
            response.inspect_err(|why| tracing::debug!(%service, "{node} {why}")).ok()?
        })
    }
}
