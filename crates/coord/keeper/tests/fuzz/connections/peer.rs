//! The client side of one connection.

use std::hash::Hash;

use bytes::Bytes;
use keeper::core::ConnId;
use keeper::wire::{
    Code, ConnectResponse, OpCode, Reply, ReplyHeader, RequestHeader, STATE_SYNC_CONNECTED, WatchedEvent,
    XID_NOTIFICATION, XID_PING,
};

/// A decoded frame from the server.
#[derive(Debug)]
pub(crate) enum Heard {
    Greeting(ConnectResponse),
    Event(WatchedEvent),
    Reply { op: i32, before: i32, err: i32, bytes: usize },
}

impl Heard {
    /// Returns a coverage key that is equal for frames of the same kind.
    pub(crate) fn trace(&self) -> impl Hash {
        let known = |op: i32| OpCode::try_from(op).ok();
        match self {
            Self::Greeting(response) => (0, response.session_id.signum(), None, None, 0),
            Self::Event(event) => (1, i64::from(event.kind.number()), None, None, 0),
            Self::Reply { op, before, err, bytes } => {
                (2, i64::from(*err), known(*op), known(*before), bytes.checked_ilog2().unwrap_or(0))
            }
        }
    }
}

/// The protocol state of a client.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) conn: ConnId,
    /// Whether the handshake is done.
    pub(crate) greeted: bool,
    /// The request that is being handled.
    asked: Option<RequestHeader>,
    /// The op code of the last reply.
    before: i32,
}

impl Peer {
    pub(crate) fn new(conn: ConnId) -> Self {
        Self { conn, greeted: false, asked: None, before: 0 }
    }

    /// Records a frame that is about to be sent to the server.
    pub(crate) fn sends(&mut self, frame: &Bytes) {
        self.asked = RequestHeader::split(frame).ok().filter(|_| self.greeted).map(|(header, _)| header);
    }

    /// Records that the server has finished handling the frame.
    pub(crate) fn sent(&mut self) {
        self.asked = None;
    }

    /// Validates and decodes a frame from the server, whose last zxid is `zxid`.
    pub(crate) fn hears(&mut self, frame: &Bytes, zxid: i64) -> Heard {
        if !self.greeted {
            self.greeted = true;
            return Heard::Greeting(
                ConnectResponse::decode(frame).expect("the first frame answers the handshake"),
            );
        }
        let (header, body) = ReplyHeader::split(frame).expect("a header");
        // The xid alone does not identify an event, because a client may use it for a request.
        if header == (ReplyHeader { xid: XID_NOTIFICATION, zxid: -1, err: 0 }) {
            let event = WatchedEvent::decode(&body).expect("an event");
            // The path may be arbitrary: a restored watch on a path that never existed fires a deletion event.
            assert_eq!(event.state, STATE_SYNC_CONNECTED);
            return Heard::Event(event);
        }
        let asked = self.asked.take().expect("a reply answers the request before it, once");
        is_reply(asked, header, &body, zxid);
        let before = std::mem::replace(&mut self.before, asked.op);
        Heard::Reply { op: asked.op, before, err: header.err, bytes: body.len() }
    }
}

/// Asserts that `header` and `body` are a valid reply to `asked`.
fn is_reply(asked: RequestHeader, header: ReplyHeader, body: &Bytes, zxid: i64) {
    let op = OpCode::try_from(asked.op);
    let xid = if op == Ok(OpCode::Ping) { XID_PING } else { asked.xid };
    assert_eq!(header.xid, xid);
    let code = Code::try_from(header.err).expect("an error code");
    match op {
        Ok(OpCode::Auth | OpCode::Sasl) => assert_eq!(header.zxid, 0),
        _ if code == Code::Unimplemented && header.zxid == -1 => {}
        _ => assert_eq!(header.zxid, zxid, "a reply shows the state as it is"),
    }
    match (op, code) {
        (Ok(op), Code::Ok) => {
            let reply = Reply::decode(op, body).expect("the reply of its kind");
            let mut written = bytes::BytesMut::new();
            reply.encode(&mut written);
            assert_eq!(written.len(), body.len(), "nothing stands behind the reply");
        }
        (_, code) => assert!(body.is_empty() && code != Code::Ok, "an error has no body"),
    }
}
