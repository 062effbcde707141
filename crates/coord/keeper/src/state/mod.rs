//! The durable state: znodes, sessions and the last zxid. It depends on the transactions only.
//!
//! ```text
//!  Request ──► State::write ──► Written { txn, result, changes }
//!                 checks, in ZooKeeper's order          │ logged
//!                 apply ◄───────────────────────────────┘
//!                   ▲         State::replay(txn) after a restart
//!                   └──────── State::read_from(image) + replay of later transactions
//! ```
//!
//! This module performs no I/O, reads no clock and makes no random choices. It follows ZooKeeper 3.8.0 in standalone mode, as
//! shipped by Debian, including every zxid and stat field, with these differences:
//!
//! - The two znodes that define a quota below `/zookeeper/quota` are rejected with [`Code::Unimplemented`](crate::wire::Code),
//!   because quotas are not enforced. Znodes with a time to live are rejected too, as by ZooKeeper's default configuration.
//! - ACLs are limited to 1,000 entries and 1 MiB, and those of one multi to 16 MiB, after `auth` entries have been replaced by
//!   the client's identities. Longer ones are invalid.
//! - Children, ephemeral znodes and the deletions of a closing session are sorted by path. ZooKeeper has no order for them.
//! - A write always sees all writes before it. In ZooKeeper, a race can make it check an ACL that an earlier write has just
//!   replaced.
//!
//! **Invariant**: every write uses exactly one zxid. A rejected write changes nothing else.
//!
//! **Invariant**: all output has a defined order, so this module uses no hash maps.

mod acl;
mod apply;
mod binary;
mod children;
mod codec;
mod containers;
mod data;
mod image;
mod multi;
mod node;
mod path;
mod read;
mod session;
mod slab;
#[cfg(test)]
mod tests;
mod tree;
mod txn;
mod write;
mod written;

use std::collections::BTreeMap;

pub use acl::{AclList, permitted};
pub use apply::ReplayError;
pub use codec::TxnError;
pub use containers::Search;
pub use image::{Image, ImageError};
pub use path::is_valid;
pub use session::Session;
pub use txn::{Edit, NodeKind, Txn, TxnBody};
pub use written::{Caller, Change, ChangeKind, Written};

use crate::wire::{Acl, Perms};

/// All znodes and sessions, and the zxid of the last transaction.
#[derive(Clone, Debug)]
pub struct State {
    tree: tree::Tree,
    sessions: BTreeMap<i64, Session>,
    last_zxid: i64,
}

/// Size of the state, as reported by the four-letter word `mntr`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counts {
    /// Number of znodes. As in ZooKeeper, the root counts twice.
    pub znodes: usize,
    /// Number of ephemeral znodes.
    pub ephemerals: usize,
    /// Total of the UTF-16 units of all paths and the bytes of all data.
    pub data_bytes: i64,
}

impl State {
    /// Returns the state of a new ZooKeeper: `/`, `/zookeeper`, `/zookeeper/config` and `/zookeeper/quota`, created with
    /// zxid 0 at time 0. All but `config` permit everything to every client.
    #[must_use]
    pub fn new() -> Self {
        let open = AclList::from(Acl::open());
        let everyone_reads =
            Acl { perms: Perms::READ, scheme: "world".to_owned(), id: Some("anyone".to_owned()) };
        let node = || node::Node::new(Some(data::Data::new(&[])), open.clone(), node::Owner::NONE, 0, 0);
        let mut tree = tree::Tree::with_root(node());
        let zookeeper = tree.add(tree::ROOT, "/zookeeper", node());
        tree.add(zookeeper, "/zookeeper/quota", node());
        let config = tree.add(zookeeper, "/zookeeper/config", node());
        tree.set_acl(config, &AclList::from(vec![everyone_reads]), -1);
        Self { tree, sessions: BTreeMap::new(), last_zxid: 0 }
    }

    /// Returns the zxid of the last write; 0 if there was no write yet.
    #[must_use]
    pub const fn last_zxid(&self) -> i64 {
        self.last_zxid
    }

    /// Returns the numbers of znodes and the size of their data.
    #[must_use]
    pub fn counts(&self) -> Counts {
        Counts {
            znodes: self.tree.len() + 1,
            ephemerals: self.tree.ephemerals().values().map(std::collections::BTreeSet::len).sum(),
            data_bytes: self.tree.size(),
        }
    }
}

impl Default for State {
    fn default() -> Self {
        Self::new()
    }
}
