//! Networking: the only module that opens sockets.
//!
//! Every connection starts with a [handshake](proto::hello), which tells another program on the port, an incompatible
//! release and a node of another cluster apart. After it, frames carry tarpc messages as MessagePack with *named* fields.
//! The module spawns no tasks of its own: the caller of `connect` drives the returned future. [`Peers`] does that for a node
//! and for [`Client`](crate::Client).
//!
//! | module | contents |
//! |---|---|
//! | `address` | syntax of node addresses |
//! | `socket` | [`Network`], the trait that a simulation implements with its own sockets; the only file that names TCP |
//! | `unix` | Unix sockets, for nodes and for clients |
//! | `socket_file` | the file of a node's Unix socket: created, replaced, removed |
//! | `own_node` | the address of this machine's own node |
//! | `codec` | MessagePack with named fields |
//! | `frames` | frames from callers, who may announce more than they send |
//! | `handshake` | the first frame in each direction |
//! | `origin` | [`Origin`]: what the kernel knows about the other end of a connection |
//! | `listener` | [`Listener`]: accepts a bounded number of connections |
//! | `arrival` | an accepted connection until its first request: encrypted or not, and let in or not |
//! | `encrypted` | [`Encrypted`]: a network whose connections are encrypted |
//! | `places` | shares the connections among the users of this machine |
//! | `rewound` | a connection of which some bytes were read already |
//! | `serve` | serves the requests of one connection |
//! | `budget` | bounds the memory of large requests across connections |
//! | `metered` | serves a connection whose large requests count against that budget |
//! | `connect` | [`connect()`] and the typed [`connect_api`], [`connect_runner`], [`connect_leader`] |
//! | `peers` | [`Peers`]: one lazily reconnected client per address and service |
//! | `pool` | the connections of one service, and their backoff |
//! | `traffic` | the idle time and the silence of a pooled connection |
//! | `lane` | [`Lane`]: lower scheduling priority for handshakes and clients |

mod address;
mod arrival;
mod budget;
mod codec;
mod connect;
mod encrypted;
mod frames;
mod handshake;
mod lane;
mod listener;
mod metered;
mod origin;
pub(crate) mod own_node;
mod peers;
mod places;
mod pool;
mod rewound;
mod serve;
mod socket;
mod socket_file;
#[cfg(test)]
mod tests;
mod traffic;
pub(crate) mod unix;

pub use address::parse_address;
pub(crate) use address::parse_client_address;
pub use arrival::{Admission, Arrival, Door, Incoming, Unread, Visitor};
pub use budget::{Budget, Busy, Reservation};
pub use codec::MessagePack;
pub use connect::{
    ConnectError, Connection, Dispatch, Rpc, connect, connect_api, connect_leader, connect_runner,
};
pub use encrypted::{Dialing, Encrypted, encrypted_like, is_loopback};
pub use handshake::{Identity, IdentityConflict, Peer};
pub use lane::Lane;
pub use listener::{Limits, Listener};
pub use metered::serve_metered;
pub use origin::Origin;
pub use peers::{Peers, api_for_syncs, api_for_waits, forget_if_silent};
pub use rewound::first_byte;
pub use serve::serve;
pub use socket::{Accepted, Acceptor, Duplex, Network, SharedNetwork, Tcp, UrgentTcp, Wire};
pub use unix::DEFAULT_SOCKET;

/// Release of this build.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
