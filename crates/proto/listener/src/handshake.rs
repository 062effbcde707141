//! The server side of the handshake: reads a peer's hello, and accepts or rejects it.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use client::net::codec::{decode, encode};
use client::net::wire::{DEADLINE, framed, send};
use client::net::{Identity, VERSION, Wire};
use futures::{SinkExt, StreamExt};
use proto::hello::{Hello, MAGIC, PROTOCOL, Welcome};
use serde::Deserialize;
use tokio::sync::oneshot;

/// The reason why an incoming connection did not complete the handshake.
#[derive(Debug)]
pub(crate) enum Rejection {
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
/// `evicted` rejects the connection with that reason.
pub(crate) async fn receive<P>(
    wire: &mut Wire,
    identity: &Identity,
    within: Duration,
    evicted: &mut oneshot::Receiver<String>,
    door: Result<(), String>,
    admit: impl FnOnce(&Hello) -> Result<P, String>,
) -> Result<(Hello, P), Rejection> {
    let first = tokio::select! {
        biased;
        first = tokio::time::timeout(within, framed(wire).next()) => first,
        Ok(reason) = evicted => return Err(reject(wire, reason).await),
    };
    let first = match first {
        Err(_) => return Err(Rejection::NotTaskd(format!("no handshake received within {within:?}"))),
        Ok(None) => return Err(Rejection::Silent),
        Ok(Some(Err(_))) if is_http(framed(wire).read_buffer()) => return Err(Rejection::Http),
        Ok(Some(Err(_))) if framed(wire).read_buffer().first() == Some(&tls::FIRST_BYTE) => {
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
        (Ok(_), None) => Err(reject(wire, "this process is not a node".to_owned()).await),
        (Err(reason), _) => Err(reject(wire, reason).await),
    }
}

/// Returns the message that rejects a connection.
fn rejection_message(reason: String) -> Welcome {
    Welcome::Refused { magic: MAGIC.to_owned(), reason }
}

/// Returns the encoded frame that rejects a connection.
pub(crate) fn rejection_bytes(reason: &str) -> io::Result<Vec<u8>> {
    let message = encode(&rejection_message(reason.to_owned()))?;
    let length = u32::try_from(message.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    Ok([&length.to_be_bytes()[..], &message].concat())
}

/// Sends the reason for the rejection to the peer, and closes the connection.
pub(crate) async fn reject(wire: &mut Wire, reason: String) -> Rejection {
    // The peer may have disconnected without reading the reason.
    let _ = send(wire, &rejection_message(reason.clone())).await;
    let _ = tokio::time::timeout(DEADLINE, SinkExt::<Bytes>::close(framed(wire))).await;
    Rejection::Refused(reason)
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
