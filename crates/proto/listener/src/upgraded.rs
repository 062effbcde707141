//! Completes the handshake of an HTTP connection that a client has upgraded to RPC.

use client::net::wire::{self, SLOW_PEER_MAX};
use client::net::{Duplex, Identity, Wire};
use proto::NodeId;
use proto::hello::{Hello, Service};
use tokio::sync::oneshot;

use crate::handshake::receive;

/// Reads the hello on an upgraded connection of `node`, and responds to it. Returns `None` if the handshake
/// fails, or if the peer claims to be a node or requests a service other than the API.
pub async fn accept_upgraded(stream: Box<dyn Duplex>, node: NodeId) -> Option<Wire> {
    let mut wire = wire::from_stream(stream);
    let (_never_evicts, mut evicted) = oneshot::channel();
    let admit = |hello: &Hello| {
        if hello.service == Service::Api && hello.node.is_none() {
            return Ok(());
        }
        Err("the HTTP port serves only clients: nodes must connect to node.listen".to_owned())
    };
    match receive(&mut wire, &Identity::node(node), SLOW_PEER_MAX, &mut evicted, Ok(()), admit).await {
        Ok(_) => Some(wire),
        Err(rejection) => {
            tracing::debug!(?rejection, "closed an upgraded HTTP connection");
            None
        }
    }
}
