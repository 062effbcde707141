//! The server side of taskd connections. [`client::net`] has the client side, and the sockets and codec that both sides share.
//!
//! ```text
//! Listener ──accept──► handshake, TLS, admission ──► Arrival::Rpc ──► serve (nodes) or serve_metered (clients)
//!                                                └─► Arrival::Http
//! ```
//!
//! | Module | Contents |
//! |---|---|
//! | `listener` | [`Listener`]: accepts a bounded number of connections |
//! | `unix` | Accepts connections on a Unix socket, even at the open file limit |
//! | `socket_file` | Creates, replaces and removes the file of that socket |
//! | `places` | Connection limits for each local user |
//! | `arrival` | Protocol detection, TLS and admission for an accepted connection |
//! | `handshake` | Reads a peer's hello, and accepts or rejects it |
//! | `rewound` | Replays the bytes that were already read from a connection |
//! | `frames` | Frames from callers, which may announce more than they send |
//! | `serve` | Serves the requests of one connection |
//! | `budget` | [`Budget`]: bounds the memory of large requests across connections |
//! | `metered` | Serves a connection whose large requests count against that budget |
//! | `unsent` | Bounds the output in the responses that such a connection has yet to send |
//! | `upgraded` | The handshake of an HTTP connection that was upgraded to RPC |
//! | `shares` | [`Shares`]: divides connections or bytes among callers |

mod arrival;
mod budget;
mod disconnect;
mod frames;
mod handshake;
mod listener;
mod metered;
mod places;
mod rewound;
mod serve;
mod shares;
mod socket_file;
#[cfg(test)]
mod tests;
mod unix;
mod unsent;
mod upgraded;

pub use arrival::{Admission, Applicant, Arrival, Door, Incoming, Unread};
pub use budget::{Budget, Busy, Reservation};
pub use disconnect::until_disconnected;
pub use listener::{Limits, Listener};
pub use metered::{serve_metered, serve_wire};
pub use rewound::first_byte;
pub use serve::serve;
pub use shares::{Share, Shares};
pub use unsent::event_bytes;
pub use upgraded::accept_upgraded;
