//! The framing of a connection, and the limits on which both of its ends agree.
//!
//! [`Wire`] is public API, so its internal operations are free functions.

use std::time::Duration;
use std::{fmt, io};

use futures::SinkExt as _;
use proto::FRAME_BYTES_MAX;
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use super::codec::encode;
use super::{Duplex, MessagePack};

/// Time within which a peer has to send its first message.
pub const DEADLINE: Duration = Duration::from_secs(2);

/// The time that a slow peer may take to complete a TLS handshake, or to send anything after a request. A shorter timeout would
/// waste the work so far and add another handshake to the peer's load.
pub const SLOW_PEER_MAX: Duration = Duration::from_secs(8);

/// Upper bound on the first message of a connection, in bytes. Far more than a real message needs.
pub const HELLO_BYTES_MAX: usize = 4 * 1024;

/// The maximum number of concurrent requests on one connection from a node. Further requests are rejected and can be retried. The
/// limit allows a forwarded long poll for each HTTP connection of that node.
pub const NODE_REQUESTS_MAX: usize = 16_384;

/// A connection that transfers whole messages instead of single bytes.
pub struct Wire(Framed<Box<dyn Duplex>, LengthDelimitedCodec>);

impl fmt::Debug for Wire {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Wire")
    }
}

impl Wire {
    /// Makes the connection ready for RPC requests, with messages of up to [`FRAME_BYTES_MAX`].
    pub fn transport<Item, SinkItem>(
        mut self,
    ) -> tarpc::serde_transport::Transport<Box<dyn Duplex>, Item, SinkItem, MessagePack>
    where
        Item: serde::de::DeserializeOwned,
        SinkItem: serde::Serialize,
    {
        self.0.codec_mut().set_max_frame_length(FRAME_BYTES_MAX);
        tarpc::serde_transport::new(self.0, MessagePack)
    }
}

/// Wraps `stream` for the handshake. Messages are limited to [`HELLO_BYTES_MAX`] until [`Wire::transport`] is called.
pub fn from_stream(stream: Box<dyn Duplex>) -> Wire {
    let codec = LengthDelimitedCodec::builder().max_frame_length(HELLO_BYTES_MAX).new_codec();
    Wire(Framed::new(stream, codec))
}

/// Returns the stream and sink of the connection's frames.
pub fn framed(wire: &mut Wire) -> &mut Framed<Box<dyn Duplex>, LengthDelimitedCodec> {
    &mut wire.0
}

/// Unwraps the stream and sink of the connection's frames, including the bytes that were buffered but not decoded.
pub fn into_framed(wire: Wire) -> Framed<Box<dyn Duplex>, LengthDelimitedCodec> {
    wire.0
}

/// Sends one message of the handshake.
///
/// # Errors
/// The connection has failed, or the message was not sent within [`DEADLINE`].
pub async fn send<T: serde::Serialize>(wire: &mut Wire, message: &T) -> io::Result<()> {
    let frame = encode(message)?;
    tokio::time::timeout(DEADLINE, wire.0.send(frame)).await.map_err(|_| io::ErrorKind::TimedOut)?
}
