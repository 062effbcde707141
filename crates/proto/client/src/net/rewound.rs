//! Replays the bytes that were already read from a connection.

use std::io;

use bytes::BytesMut;
use tokio::io::AsyncReadExt as _;

use super::Duplex;

/// Returns a connection that first yields `read`, the bytes that were read from it before.
pub(super) fn rewound(read: BytesMut, rest: Box<dyn Duplex>) -> Box<dyn Duplex> {
    let (reader, writer) = tokio::io::split(rest);
    Box::new(tokio::io::join(io::Cursor::new(read).chain(reader), writer))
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
