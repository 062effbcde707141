//! Sockets, handshake and codec of the RPC.

pub use ::client::net::{
    Accepted, Acceptor, ConnectError, Connection, DEFAULT_SOCKET, Dialing, Dispatch, Duplex, Encrypted,
    Identity, IdentityConflict, MessagePack, Network, Origin, Peer, Peers, Rpc, SharedNetwork, Tcp, VERSION,
    Wire, connect, connect_api, connect_leader, connect_runner, is_loopback, parse_address,
};
pub use ::listener::{
    Admission, Applicant as Visitor, Arrival, Door, Incoming, Limits, Listener, Unread, first_byte, serve,
};
