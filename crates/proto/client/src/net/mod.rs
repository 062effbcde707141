//! Networking: sockets, the codec, and the client side of a connection. The crate `listener` has the server side.
//!
//! Every connection starts with a [handshake](proto::hello), which detects a different server on the port, an incompatible
//! release, or a node of another cluster. After it, frames carry tarpc messages as MessagePack with *named* fields. `connect`
//! spawns no task: its caller drives the returned future. [`Peers`] does that for a node and for [`Client`](crate::Client).
//!
//! | Module | Contents |
//! |---|---|
//! | `address` | The syntax of node addresses |
//! | `socket` | [`Network`], the trait that a simulation implements with its own sockets; the only file that uses TCP |
//! | `unix` | Connects to a node's Unix socket |
//! | `upgrade` | Connects through a node's HTTP port, with a bearer token |
//! | `own_node` | The address of the local node |
//! | `codec` | MessagePack with named fields |
//! | `wire` | [`Wire`]: frames, and the limits on which both ends agree |
//! | `handshake` | [`Identity`], and the client side of the handshake |
//! | `origin` | [`Origin`]: the peer of a connection, as reported by the kernel |
//! | `encrypted` | [`Encrypted`]: a network whose connections are encrypted |
//! | `connect` | [`connect()`] and the typed [`connect_api`], [`connect_runner`], [`connect_leader`] |
//! | `peers` | [`Peers`]: one lazily reconnected client per address and service |
//! | `pool` | The connections of one service, and their backoff |
//! | `traffic` | Tracks how long a pooled connection has been idle or unresponsive |
//! | `lane` | [`Lane`]: lower scheduling priority for handshakes and clients |

mod address;
pub mod codec;
mod connect;
mod encrypted;
mod handshake;
mod lane;
mod origin;
pub(crate) mod own_node;
mod peers;
mod pool;
mod socket;
#[cfg(test)]
pub(crate) mod tests;
mod traffic;
mod unix;
pub mod upgrade;
pub mod wire;

pub use address::parse_address;
pub(crate) use address::parse_client_address;
pub use codec::MessagePack;
pub use connect::{
    ConnectError, Connection, Dispatch, Rpc, connect, connect_api, connect_leader, connect_runner,
};
pub use encrypted::{Dialing, Encrypted, encrypted_like, is_loopback};
pub use handshake::{Identity, IdentityConflict, Peer};
pub use lane::Lane;
pub use origin::{OVERFLOW_USER, Origin};
pub use peers::{
    NODE_IDLE_MAX, Peers, api_for_output, api_for_streams, api_for_syncs, api_for_waits, evict_if_silent,
};
pub use socket::{Accepted, Acceptor, Duplex, Network, SharedNetwork, Tcp, UrgentTcp};
pub use unix::{DEFAULT_SOCKET, WithSockets};
pub use wire::Wire;

/// Release of this build.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
