//! Encoding and decoding of the protocol: ZooKeeper 3.8's jute records, for servers and clients.
//!
//! ```text
//! client                                   server
//!   length, ConnectRequest        ──▶
//!                                 ◀──  length, ConnectResponse
//!   length, RequestHeader, body   ──▶
//!                                 ◀──  length, ReplyHeader, body        in the order of the requests
//!                                 ◀──  length, ReplyHeader, event       xid -1, zxid -1
//! ```
//!
//! Servers read with [`RequestHeader::split`] and [`Request::decode`], and write with [`reply_frame`] and [`event_frame`].
//! Clients write with [`request_frame`], and read with [`ReplyHeader::split`], [`Reply::decode`] and [`WatchedEvent::decode`].
//!
//! # Malformed and unusual frames
//!
//! The protocol's description does not cover these cases. The table shows the responses of ZooKeeper 3.8.0, and where this server
//! differs. *Malformed* means that [`Request::decode`] fails, which includes a null path, and a multi that contains reads.
//!
//! | frame | response |
//! |---|---|
//! | length below 0 or above `jute.maxbuffer` | connection closed |
//! | first frame shorter than a [`ConnectRequest`] | connection closed |
//! | frame shorter than a [`RequestHeader`] | connection closed |
//! | malformed `Auth` or `Sasl` | connection closed |
//! | unknown op code, `Notification` or `Error` | [`Code::Unimplemented`] with zxid -1, then connection closed |
//! | malformed write | [`Code::MarshallingError`]; uses a zxid, under which an error is logged |
//! | malformed `Reconfig` | [`Code::MarshallingError`]; uses no zxid |
//! | multi with a null path | [`Code::MarshallingError`] and an empty list of results; uses a zxid without logging it, and replies with the previous one. This server treats it like any malformed write |
//! | malformed read | [`Code::MarshallingError`]; uses no zxid |
//! | multi-read that contains writes | [`Code::MarshallingError`] and an empty list of results; this server sends no list |
//! | successful `Check` outside of a multi | no response; this server sends an empty reply |
//! | `DeleteContainer`, which ZooKeeper reserves for itself | [`Code::BadArguments`]; uses a zxid |
//! | bytes after the body | ignored |
//!
//! This crate is stricter than ZooKeeper in two cases. It rejects null paths in `Sync` and `AddWatch`. It also rejects a multi
//! with a create whose flags, but not whose header, specify a time to live, even if an earlier operation fails, in which case
//! ZooKeeper would not reach the create.
//!
//! Null data and empty data differ, and are read back as they were written.
//!
//! **Invariant**: decoding never panics or recurses, and reserves at most a small multiple of the bytes received.

mod code;
mod error;
mod frame;
mod jute;
mod multi;
mod records;
mod records_codec;
mod reply;
mod reply_codec;
mod request;
mod request_codec;
#[cfg(test)]
mod tests;

pub use code::{Code, OpCode};
pub use error::DecodeError;
pub use frame::{
    FrameLengthError, connect_request_frame, connect_response_frame, event_frame, put_reply, reply_frame,
    request_frame, take_frame,
};
pub use records::{
    Acl, AddWatchMode, ClientInfo, ConnectRequest, ConnectResponse, CreateMode, EventKind, Id, Perms,
    ReplyHeader, RequestHeader, STATE_SYNC_CONNECTED, Stat, WatchedEvent, WatcherKind, XID_NOTIFICATION,
    XID_PING,
};
pub use reply::{MultiResult, Reply};
pub use request::{Create, MultiOp, MultiReadOp, Request, Watches};
