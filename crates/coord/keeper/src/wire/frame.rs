//! Frames: a 32-bit length, and that many bytes.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::jute::{Strings, Writer};
use super::{
    ConnectRequest, ConnectResponse, Reply, ReplyHeader, Request, RequestHeader, WatchedEvent,
    XID_NOTIFICATION,
};

/// Bytes that may be reserved for the rest of a frame, however little was received so far. Beyond this, no more bytes are
/// reserved than were received.
const READ_BYTES_MIN: usize = 4096;

/// Error for a frame whose length is negative or above the limit. A server then closes the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid frame length {length}: the limit is {bytes_max} bytes")]
pub struct FrameLengthError {
    /// Length that the frame announces.
    pub length: i32,
    /// Upper bound on the length.
    pub bytes_max: usize,
}

/// Removes the first frame from `received` and returns it without its length prefix. `None` if it is incomplete.
///
/// Memory for an incomplete frame grows with the bytes received, so a client that only announces a long frame costs
/// nothing.
///
/// # Errors
///
/// When the announced length is negative or more than `bytes_max`.
pub fn take_frame(received: &mut BytesMut, bytes_max: usize) -> Result<Option<Bytes>, FrameLengthError> {
    let Some(prefix) = received.first_chunk::<4>() else {
        return Ok(None);
    };
    let length = i32::from_be_bytes(*prefix);
    let Some(bytes) = usize::try_from(length).ok().filter(|&bytes| bytes <= bytes_max) else {
        return Err(FrameLengthError { length, bytes_max });
    };
    if received.len() < 4 + bytes {
        received.reserve((4 + bytes - received.len()).min(received.len().max(READ_BYTES_MIN)));
        return Ok(None);
    }
    received.advance(4);
    Ok(Some(received.split_to(bytes).freeze()))
}

/// Appends a frame whose content is written by `body`.
fn put_frame(out: &mut BytesMut, body: impl FnOnce(&mut BytesMut)) {
    let start = out.len();
    out.put_u32(0);
    body(out);
    let length = u32::try_from(out.len() - start - 4).unwrap_or(u32::MAX);
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

/// Returns a frame whose content is written by `body`. `bytes` is an estimate of its length.
fn frame(bytes: usize, body: impl FnOnce(&mut BytesMut)) -> Bytes {
    let mut out = BytesMut::with_capacity(4 + bytes);
    put_frame(&mut out, body);
    out.freeze()
}

/// Appends the frame of a reply. Use [`Reply::Empty`] if the header has an error, or the operation has no reply body.
pub fn put_reply(out: &mut BytesMut, header: ReplyHeader, reply: &Reply) {
    put_frame(out, |out| {
        header.write(&mut Writer::new(out, Strings::Java));
        reply.encode(out);
    });
}

/// Returns the frame of a reply, see [`put_reply`].
#[must_use]
pub fn reply_frame(header: ReplyHeader, reply: &Reply) -> Bytes {
    let mut out = BytesMut::with_capacity(20 + reply.length_hint());
    put_reply(&mut out, header, reply);
    out.freeze()
}

/// Returns the frame of a watch event.
#[must_use]
pub fn event_frame(event: &WatchedEvent) -> Bytes {
    frame(28 + event.path.len(), |out| {
        let writer = &mut Writer::new(out, Strings::Java);
        ReplyHeader { xid: XID_NOTIFICATION, zxid: -1, err: 0 }.write(writer);
        event.write(writer);
    })
}

/// Returns the frame of a server's response to a connect request.
#[must_use]
pub fn connect_response_frame(response: &ConnectResponse) -> Bytes {
    frame(37, |out| response.encode(out))
}

/// Returns the frame of a connect request, the first of a connection.
#[must_use]
pub fn connect_request_frame(request: &ConnectRequest) -> Bytes {
    frame(29 + request.password.len(), |out| request.encode(out))
}

/// Returns the frame of a request.
#[must_use]
pub fn request_frame(xid: i32, request: &Request) -> Bytes {
    frame(124, |out| {
        RequestHeader { xid, op: request.op().number() }.write(&mut Writer::new(out, Strings::Utf8));
        request.encode(out);
    })
}
