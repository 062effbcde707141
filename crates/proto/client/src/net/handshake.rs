//! The handshake: the first frame in each direction.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use proto::hello::{Hello, MAGIC, PROTOCOL, Service, Welcome};
use proto::{ClusterId, NodeId};
use serde::Deserialize;
use tokio::sync::oneshot;
use tokio_util::codec::LengthDelimitedCodecError;

use super::codec::{decode, encode};
use super::{VERSION, Wire};

/// Time within which a peer has to send its first message.
pub(super) const DEADLINE: Duration = Duration::from_secs(2);

/// The time that a slow peer may take to complete a TLS handshake, or to send anything after a request. A shorter timeout would
/// waste the work so far and add another handshake to the peer's load.
pub(super) const SLOW_PEER_MAX: Duration = Duration::from_secs(8);

/// Upper bound on the first message of a connection, in bytes. Far more than a real message needs.
pub(super) const HELLO_BYTES_MAX: usize = 4 * 1024;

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

    pub(super) fn hello(&self, service: Service) -> Hello {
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

/// The reason why an incoming connection did not complete the handshake.
#[derive(Debug)]
pub(super) enum Rejection {
    /// The peer closed the connection without sending anything, as health checks and port scans do.
    Silent,
    /// The peer does not use the taskd protocol.
    NotTaskd(String),
    /// The peer uses HTTP. Its request has not been consumed.
    Http,
    /// The peer uses TLS. Its first message has not been consumed.
    Tls,
    /// The peer uses the taskd protocol, but was rejected for the given reason.
    Refused(String),
}

/// The start of the first message on a connection, which is the same in all protocol versions.
#[derive(Deserialize)]
struct Preamble {
    magic: String,
    protocol: u32,
}

/// Reads the hello of an incoming connection and responds to it.
///
/// An error in `door` takes precedence over all other rejections, so that unauthorized peers learn nothing. For an acceptable
/// peer, calls `admit` and returns its value, or sends its error to the peer. Until the hello arrives, a message on
/// `told_to_leave` rejects the connection with that reason.
pub(super) async fn receive<P>(
    wire: &mut Wire,
    identity: &Identity,
    within: Duration,
    told_to_leave: &mut oneshot::Receiver<String>,
    door: Result<(), String>,
    admit: impl FnOnce(&Hello) -> Result<P, String>,
) -> Result<(Hello, P), Rejection> {
    let first = tokio::select! {
        biased;
        first = tokio::time::timeout(within, wire.0.next()) => first,
        Ok(reason) = told_to_leave => return Err(refuse(wire, reason).await),
    };
    let first = match first {
        Err(_) => return Err(Rejection::NotTaskd(format!("no handshake received within {within:?}"))),
        Ok(None) => return Err(Rejection::Silent),
        Ok(Some(Err(_))) if is_http(wire.0.read_buffer()) => return Err(Rejection::Http),
        Ok(Some(Err(_))) if wire.0.read_buffer().first() == Some(&tls::FIRST_BYTE) => {
            return Err(Rejection::Tls);
        }
        Ok(Some(Err(error))) => return Err(Rejection::NotTaskd(stranger(&error))),
        Ok(Some(Ok(frame))) => frame,
    };
    let not_ours = || Rejection::NotTaskd("the first frame is not a taskd handshake".to_owned());
    let preamble: Preamble = decode(&first).map_err(|_| not_ours())?;
    if preamble.magic != MAGIC {
        return Err(not_ours());
    }
    let verdict = if let Err(reason) = door {
        Err(reason)
    } else if preamble.protocol == PROTOCOL {
        decode::<Hello>(&first).map_err(|error| format!("cannot decode the handshake: {error}"))
    } else {
        Err(format!(
            "unsupported protocol version {}; this node ({VERSION}) uses version {PROTOCOL}: run the \
             same release on both sides",
            preamble.protocol
        ))
    };
    let verdict = verdict.and_then(|hello| match (hello.cluster, identity.cluster()) {
        (Some(theirs), Some(ours)) if theirs != ours => Err(format!(
            "the caller belongs to cluster {theirs}, but this node belongs to cluster {ours}: check \
             coordination.hosts and coordination.root on both nodes"
        )),
        _ => Ok(hello),
    });
    let verdict = verdict.and_then(|hello| {
        let place = admit(&hello)?;
        Ok((hello, place))
    });
    match (verdict, identity.name()) {
        (Ok(accepted), Some(node)) => {
            let welcome = Welcome::Accepted {
                magic: MAGIC.to_owned(),
                protocol: PROTOCOL,
                version: VERSION.to_owned(),
                node: node.clone(),
                cluster: identity.cluster(),
            };
            send(wire, &welcome).await.map_err(|_| Rejection::Silent)?;
            Ok(accepted)
        }
        (Ok(_), None) => Err(refuse(wire, "this process is not a node".to_owned()).await),
        (Err(reason), _) => Err(refuse(wire, reason).await),
    }
}

/// Returns the message that rejects a connection.
fn refusal(reason: String) -> Welcome {
    Welcome::Refused { magic: MAGIC.to_owned(), reason }
}

/// Returns the encoded frame that rejects a connection.
pub(super) fn refusal_bytes(reason: &str) -> io::Result<Vec<u8>> {
    let message = encode(&refusal(reason.to_owned()))?;
    let length = u32::try_from(message.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    Ok([&length.to_be_bytes()[..], &message].concat())
}

/// Sends the reason for the rejection to the peer, and closes the connection.
pub(super) async fn refuse(wire: &mut Wire, reason: String) -> Rejection {
    // The peer may have disconnected without reading the reason.
    let _ = send(wire, &refusal(reason.clone())).await;
    let _ = tokio::time::timeout(DEADLINE, SinkExt::<Bytes>::close(&mut wire.0)).await;
    Rejection::Refused(reason)
}

/// The reason why the handshake of an outgoing connection failed.
#[derive(Debug)]
pub(super) enum HandshakeError {
    /// The peer does not use the taskd protocol.
    NotTaskd(io::Error),
    /// The peer closed the connection without a response.
    Closed,
    /// The node rejected the connection.
    Refused(String),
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
        Some(objection) => HandshakeError::Refused(objection),
        None if is_oversized(&error) => not_taskd(),
        None => HandshakeError::NotTaskd(error),
    };
    match send(wire, &identity.hello(service)).await {
        // A node may reject a connection without waiting for the hello. Its reason can still be read.
        Err(error) if !is_closed(&error) => return Err(failed(error)),
        _ => {}
    }
    let frame = match wire.0.next().await {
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
            Err(HandshakeError::Refused(printable(&reason)))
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

async fn send<T: serde::Serialize>(wire: &mut Wire, message: &T) -> io::Result<()> {
    let frame = encode(message)?;
    tokio::time::timeout(DEADLINE, wire.0.send(frame)).await.map_err(|_| io::ErrorKind::TimedOut)?
}

/// Returns true if the peer has closed the connection.
fn is_closed(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset)
}

/// Returns true if the bytes start with an HTTP method. No hello does, because its length prefix would exceed a gigabyte.
fn is_http(first: &[u8]) -> bool {
    [&b"GET "[..], b"HEAD", b"POST", b"PUT ", b"DELE", b"OPTI", b"PATC"]
        .iter()
        .any(|method| first.starts_with(method))
}

fn stranger(error: &io::Error) -> String {
    if error.kind() == io::ErrorKind::InvalidData {
        "the first bytes are not a taskd handshake".to_owned()
    } else {
        format!("the connection failed before the handshake: {error}")
    }
}

/// Removes control characters from a peer's text and shortens it, because the text may be printed on a terminal.
fn printable(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(400).collect()
}
