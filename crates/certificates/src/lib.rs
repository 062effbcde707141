//! Certificates for TLS between nodes, and for clients.
//!
//! ```text
//! PEM file ──► read ──► Facts: names, validity, who signed it
//!         └──► Bundle::read ──► key, chain, trusted CAs
//!                  ▲
//! Authority ─issue─┘   one file for each participant
//! ```
//!
//! | module | contents |
//! |---|---|
//! | `facts` | [`read`]: what the certificates of a file say |
//! | `key` | [`read_key`], and whether a key belongs to a certificate |
//! | `bundle` | [`Bundle`]: everything that one participant presents and trusts |
//! | `chain` | [`Chain`]: the path from a certificate to a trusted CA, and its expiry |
//! | `pkcs8` | converts the key encodings of other tools |
//! | `authority` | [`Authority`]: the cluster's own CA, and its renewal without an outage |
//! | `participant` | [`Participant`]: nodes and clients, and the names in their certificates |
//! | `error` | [`ReadError`]: names the cause and the remedy |
//! | `secret` | [`read_credentials`]: what lets a node into ZooKeeper |
//! | `pem` | blocks of files, however these were saved or pasted |
//!
//! No IO happens here: files and the time are handed in. Only keys are drawn from the system's random numbers, since the library
//! of cryptography takes no others.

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

pub use authority::{Authority, Issued, MakeError, NoAuthority, day, timestamp};
pub use bundle::Bundle;
pub use chain::Chain;
pub use error::{BinaryForm, ReadError};
pub use facts::{Facts, Usages, read};
pub use key::{belongs_to, read_key};
pub use participant::{ClientName, NoClientName, Participant, node_name};
pub use secret::read_credentials;

/// DNS name that the certificate of every node has, and no client's. Who calls a node checks this name and never the address.
pub const NODE_NAME: &str = "node.taskd";
