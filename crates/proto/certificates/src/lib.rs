//! Certificates for TLS between nodes, and for clients.
//!
//! ```text
//! PEM file ──► read ──► Facts: names, validity, issuer
//!         └──► Bundle::read ──► key, chain, trusted CAs
//!                  ▲
//! Authority ─issue─┘   one file for each participant
//! ```
//!
//! | Module | Contents |
//! |---|---|
//! | `facts` | [`read`]: parses the certificates in a file |
//! | `key` | [`read_key`], and whether a key matches a certificate |
//! | `bundle` | [`Bundle`]: everything that one participant presents and trusts |
//! | `chain` | [`Chain`]: the path from a certificate to a trusted CA, and its expiry |
//! | `pkcs8` | Conversion of the key encodings of other tools |
//! | `authority` | [`Authority`]: the cluster's own CA, and its renewal without an outage |
//! | `participant` | [`Participant`]: nodes and clients, and the names in their certificates |
//! | `error` | [`ReadError`]: the cause and a hint |
//! | `secret` | [`read_credentials`]: a node's ZooKeeper credentials |
//! | `zookeeper` | [`ZooKeeperStores`]: the key stores of the ZooKeeper server on a node's machine |
//! | `pem` | A PEM parser that tolerates editing and pasting |
//!
//! The crate performs no I/O: callers pass in file contents and the time. Only keys and secrets come from the system's random
//! number generator, because the cryptography library accepts no other source.

mod authority;
mod bundle;
mod chain;
mod error;
mod facts;
mod key;
mod participant;
mod pem;
mod pkcs8;
mod secret;
mod zookeeper;

pub use authority::{Authority, Issued, MakeError, NoAuthority, day, timestamp};
pub use bundle::Bundle;
pub use chain::Chain;
pub use error::{BinaryForm, ReadError};
pub use facts::{Facts, Usages, read};
pub use key::{belongs_to, read_key};
pub use participant::{ClientName, NoClientName, Participant, node_name};
pub use secret::read_credentials;
pub use zookeeper::ZooKeeperStores;

/// The DNS name in every node certificate, and in no client certificate. Callers verify this name, never the node's address.
pub const NODE_NAME: &str = "node.taskd";
