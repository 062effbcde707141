//! Replays the bytes that were already read from a connection.

use std::io;

use bytes::BytesMut;
use client::net::wire::into_framed;
use client::net::{Duplex, Wire};
use tokio::io::AsyncReadExt as _;

/// Returns a connection that first yields `read`, the bytes that were read from it before.
fn rewound(read: BytesMut, rest: Box<dyn Duplex>) -> Box<dyn Duplex> {
    let (reader, writer) = tokio::io::split(rest);
    Box::new(tokio::io::join(io::Cursor::new(read).chain(reader), writer))
}

/// Returns the stream under `wire`, including the bytes that were buffered but not decoded.
pub(crate) fn into_stream(wire: Wire) -> Box<dyn Duplex> {
    let parts = into_framed(wire).into_parts();
    rewound(parts.read_buf, parts.io)
}

/// Waits for the first byte of a connection, and returns it without consuming it. The byte is `None` if the peer has closed the
/// connection. The caller must apply a timeout.
///
/// # Errors
/// The connection has failed.
pub async fn first_byte(mut stream: Box<dyn Duplex>) -> io::Result<(Option<u8>, Box<dyn Duplex>)> {
    let mut read = BytesMut::with_capacity(1);
    stream.read_buf(&mut read).await?;
    Ok((read.first().copied(), rewound(read, stream)))
}
