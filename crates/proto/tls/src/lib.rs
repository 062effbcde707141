//! Mutual TLS between nodes, and for clients.
//!
//! A client verifies that the server has a certificate from the cluster's CA with the fixed name [`NODE_NAME`]. It never verifies
//! the address: any node can become the leader, so that would add no protection, and would break whenever a node moves. A server
//! authorizes the client by the names in its certificate.
//!
//! [`Tls`] holds the current certificates, which can be replaced at any time. New connections use the new certificates. An open
//! connection is closed if its peer's CA is removed or its name is denied. Expiry does not close connections, so a cluster whose
//! certificates were not renewed keeps working until a peer reconnects.
//!
//! | Module | Contents |
//! |---|---|
//! | `files` | [`Files`]: the paths of the key, certificate and CAs, and loading errors |
//! | `credentials` | [`Credentials`]: the rustls configurations built from those files |
//! | `handle` | [`Tls`]: the current credentials, shared by all connections |
//! | `site` | [`Site`]: TLS for browsers, which have no client certificate |
//! | `session` | [`Session`]: an encrypted connection that fails once its peer is no longer accepted |
//! | `ensemble` | Verification of ZooKeeper servers |
//! | [`outbound`] | Connections to HTTP and mail servers outside the cluster |
//! | `alert` | Messages for TLS errors |

mod alert;
mod credentials;
mod ensemble;
mod files;
mod handle;
pub mod outbound;
mod session;
mod site;
#[cfg(test)]
mod tests;

pub use alert::{describe, objection};
pub use certificates::NODE_NAME;
pub use credentials::{Certificate, Credentials, InvalidDates};
pub use ensemble::server_expiry_ms;
pub use files::{Files, FilesError};
pub use handle::{Tls, denied_names, own_names};
pub use session::Session;
pub use site::Site;

/// The first byte of a TLS connection. No plaintext message starts with it, because its length prefix would exceed 300 MB.
pub const FIRST_BYTE: u8 = 0x16;
