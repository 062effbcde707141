//! Networking: the only module that opens sockets.
//!
//! Every connection starts with a [handshake](proto::hello), which detects a different server on the port, an incompatible
//! release, or a node of another cluster. After it, frames carry tarpc messages as MessagePack with *named* fields. `connect`
//! spawns no task: its caller drives the returned future. [`Peers`] does that for a node and for [`Client`](crate::Client).
//!
//! | Module | Contents |
//! |---|---|
//! | `address` | The syntax of node addresses |
//! | `socket` | [`Network`], the trait that a simulation implements with its own sockets; the only file that uses TCP |
//! | `unix` | Unix sockets, for nodes and for clients |
//! | `socket_file` | Creates, replaces and removes the file of a node's Unix socket |
//! | `own_node` | The address of the local node |
//! | `codec` | MessagePack with named fields |
//! | `frames` | Frames from callers, which may announce more than they send |
//! | `handshake` | The first frame in each direction |
//! | `origin` | [`Origin`]: the peer of a connection, as reported by the kernel |
//! | `listener` | [`Listener`]: accepts a bounded number of connections |
//! | `arrival` | Protocol detection, TLS and admission for an accepted connection |
//! | `encrypted` | [`Encrypted`]: a network whose connections are encrypted |
//! | `places` | Connection limits for each local user |
//! | `rewound` | Replays the bytes that were already read from a connection |
//! | `serve` | Serves the requests of one connection |
//! | `budget` | Bounds the memory of large requests across connections |
//! | `metered` | Serves a connection whose large requests count against that budget |
//! | `connect` | [`connect()`] and the typed [`connect_api`], [`connect_runner`], [`connect_leader`] |
//! | `peers` | [`Peers`]: one lazily reconnected client per address and service |
//! | `pool` | The connections of one service, and their backoff |
//! | `traffic` | Tracks how long a pooled connection has been idle or unresponsive |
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
