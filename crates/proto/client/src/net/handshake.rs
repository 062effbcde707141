//! The identity of each end of a connection, and the client side of the handshake.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use futures::StreamExt;
use proto::hello::{Hello, MAGIC, PROTOCOL, Service, Welcome};
use proto::{ClusterId, NodeId};
use tokio_util::codec::LengthDelimitedCodecError;

use super::codec::decode;
use super::wire::{framed, send};
use super::{VERSION, Wire};

/// Identity that this process presents when a connection opens: its node id, if it is a node, and its cluster.
/// Clones share the cluster once it is known.
#[derive(Clone, Debug)]
pub struct Identity {
    node: Option<NodeId>,
    cluster: Arc<OnceLock<ClusterId>>,
}

/// The error returned when the process already belongs to a different cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot join cluster {theirs}: this process already belongs to cluster {ours}")]
pub struct IdentityConflict {
    ours: ClusterId,
    theirs: ClusterId,
}

impl Identity {
    /// Creates the identity of a node whose cluster is not known yet.
    pub fn node(node: NodeId) -> Self {
        Self { node: Some(node), cluster: Arc::default() }
    }

    /// Creates the identity of a client that is not a node. Nodes of every cluster accept it.
    pub fn client() -> Self {
        Self { node: None, cluster: Arc::default() }
    }

    /// Sets the cluster to which this process belongs.
    ///
    /// # Errors
    /// Another cluster was set before.
    pub fn set_cluster(&self, cluster: ClusterId) -> Result<(), IdentityConflict> {
        let ours = *self.cluster.get_or_init(|| cluster);
        if ours == cluster { Ok(()) } else { Err(IdentityConflict { ours, theirs: cluster }) }
    }

    /// Returns the cluster to which this process belongs. `None` until it is known.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.cluster.get().copied()
    }

    /// Returns the node's id. `None` if this process is not a node.
    pub fn name(&self) -> Option<&NodeId> {
        self.node.as_ref()
    }

    fn hello(&self, service: Service) -> Hello {
        Hello {
            magic: MAGIC.to_owned(),
            protocol: PROTOCOL,
            version: VERSION.to_owned(),
            service,
            cluster: self.cluster(),
            node: self.node.clone(),
        }
    }
}

/// The process at the other end of a connection.
#[derive(Clone, Debug)]
pub struct Peer {
    /// The peer's network address. Known only for connections that this process has accepted.
    pub from: Option<SocketAddr>,
    /// The node's id, if the peer is a node.
    pub node: Option<NodeId>,
    /// The peer's cluster. `None` if the peer did not name it.
    pub cluster: Option<ClusterId>,
    /// The peer's release of taskd, for messages.
    pub version: String,
}

/// The reason why the handshake of an outgoing connection failed.
#[derive(Debug)]
pub(super) enum HandshakeError {
    /// The peer does not use the taskd protocol.
    NotTaskd(io::Error),
    /// The peer closed the connection without a response.
    Closed,
    /// The node rejected the connection.
    Rejected(String),
    /// The node belongs to another cluster.
    Foreign { theirs: ClusterId, ours: ClusterId },
}

/// Sends the hello on an outgoing connection and reads the response. The caller must apply a timeout.
pub(super) async fn introduce(
    wire: &mut Wire,
    identity: &Identity,
    service: Service,
) -> Result<Peer, HandshakeError> {
    let failed = |error| match tls::objection(&error) {
        Some(objection) => HandshakeError::Rejected(objection),
        None if is_oversized(&error) => not_taskd(),
        None => HandshakeError::NotTaskd(error),
    };
    match send(wire, &identity.hello(service)).await {
        // A node may reject a connection without waiting for the hello. Its reason can still be read.
        Err(error) if !is_closed(&error) => return Err(failed(error)),
        _ => {}
    }
    let frame = match framed(wire).next().await {
        Some(Ok(frame)) => frame,
        Some(Err(error)) if !is_closed(&error) => return Err(failed(error)),
        _ => return Err(HandshakeError::Closed),
    };
    match decode::<Welcome>(&frame).map_err(|_| not_taskd())? {
        Welcome::Accepted { magic, protocol, version, node, cluster }
            if magic == MAGIC && protocol == PROTOCOL =>
        {
            match (cluster, identity.cluster()) {
                (Some(theirs), Some(ours)) if theirs != ours => Err(HandshakeError::Foreign { theirs, ours }),
                _ => Ok(Peer { from: None, node: Some(node), cluster, version: printable(&version) }),
            }
        }
        Welcome::Refused { magic, reason } if magic == MAGIC => {
            Err(HandshakeError::Rejected(printable(&reason)))
        }
        _ => Err(not_taskd()),
    }
}

/// Returns the error for a response that is not a taskd handshake.
fn not_taskd() -> HandshakeError {
    let message = "the peer did not respond with the taskd protocol";
    HandshakeError::NotTaskd(io::Error::new(io::ErrorKind::InvalidData, message))
}

/// Returns true if a frame exceeds the size limit. The first bytes of most other protocols look like the length of such a frame.
fn is_oversized(error: &io::Error) -> bool {
    error.get_ref().and_then(|inner| inner.downcast_ref::<LengthDelimitedCodecError>()).is_some()
}

/// Returns true if the peer has closed the connection.
fn is_closed(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset)
}

/// Removes control characters from a peer's text and shortens it, because the text may be printed on a terminal.
pub(super) fn printable(text: &str) -> String {
    text::shorten_chars(&text.replace(char::is_control, ""), 400)
}
