//! Stores the cluster configuration in ZooKeeper, as one text with a revision. The crate `cluster-config` parses the text.
//!
//! ```text
//! <root>/config              the current revision: a JSON header line, followed by the text
//! <root>/config/<revision>   an earlier revision, in the same format
//! ```
//!
//! [`ConfigStore`] reads and applies revisions on any node's session, and needs no leader. A component that watches the znode
//! itself reads it with [`decode`] or [`decode_revision`].
//!
//! **Invariant:** an apply replaces the current revision and updates the history in one transaction, which fails if another apply
//! has committed since the read.

mod format;
mod store;

pub mod error;

pub use format::{OwnedConfig, decode, decode_revision};
pub use store::{Apply, ApplyError, ConfigStore, HISTORY_MAX, TEXT_BYTES_MAX};
