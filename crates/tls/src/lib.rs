//! Mutual TLS between nodes, and for clients.
//!
//! Whoever connects checks that the other end has a certificate of the cluster's CA with one fixed name, [`NODE_NAME`], and never
//! the address: every node may lead, so telling nodes apart by their addresses would protect nothing, and would break with
//! each move. Whoever accepts a connection learns the names of the other end's certificate, and decides by them.
//!
//! [`Tls`] holds the certificates in use, which can be replaced at any time. New connections use the new ones, and open ones end
//! if their other end would not be accepted any more: because its CA is gone, or its name denied. That a certificate has expired
//! since then ends no connection, so a cluster whose certificates were forgotten stays together until something reconnects.
//!
//! | module | contents |
//! |---|---|
//! | `files` | [`Files`]: where key, certificate and CA are; what may be wrong with them |
//! | `credentials` | [`Credentials`]: what was read from them, ready for connections |
//! | `handle` | [`Tls`]: the credentials in use, shared by all connections |
//! | `site` | [`Site`]: encryption for browsers, which have no certificate |
//! | `session` | [`Session`]: an encrypted connection that ends when its other end is not accepted any more |
//! | `ensemble` | whom ZooKeeper's servers may prove to be |
//! | [`outbound`] | connections to HTTP and mail servers outside the cluster |
//! | `alert` | messages for TLS errors |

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
pub use credentials::{Certificate, Credentials};
pub use files::{Files, FilesError};
pub use handle::{Tls, denied_names, own_names};
pub use session::Session;
pub use site::Site;

/// First byte of a TLS connection. No message of taskd begins like this: as a length it means more than 300 MB.
pub const FIRST_BYTE: u8 = 0x16;
