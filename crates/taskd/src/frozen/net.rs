//! Sockets, handshake and codec of the RPC.

pub use ::client::net::{
    Accepted, Acceptor, Admission, Arrival, ConnectError, Connection, DEFAULT_SOCKET, Dialing, Dispatch,
    Door, Duplex, Encrypted, Identity, IdentityConflict, Incoming, Limits, Listener, MessagePack, Network,
    Origin, Peer, Peers, Rpc, SharedNetwork, Tcp, Unread, VERSION, Visitor, Wire, connect, connect_api,
    connect_leader, connect_runner, first_byte, is_loopback, parse_address, serve,
};
