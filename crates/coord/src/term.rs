//! Credentials of a leadership term: its fencing token, its ZooKeeper fence and its lease.

use proto::FencingToken;

use crate::{LeaseFlag, Op};

/// Check that makes a leader's writes fail once another node has been elected. It compares the version of the epoch
/// node, which every election increments, and is part of each write of the term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fence {
    /// Path of the epoch node.
    pub epoch_path: String,
    /// Version of the epoch node in this term.
    pub version: i32,
}

impl Fence {
    /// Returns the check as an op, to be included in a write.
    pub fn check(&self) -> Op {
        Op::Check { path: self.epoch_path.clone(), version: self.version }
    }
}

/// One term of leadership, as seen by the leader itself.
#[derive(Clone, Debug)]
pub struct Term {
    /// Fencing token: a number that increases with each term. The recipient of a leader's request rejects it if its token is
    /// lower than one seen before.
    pub token: FencingToken,
    /// Check to include in each write to ZooKeeper, so that the write fails once this term is over.
    pub fence: Fence,
    /// True if this process may still act for the term. Read it immediately before each effect.
    pub lease: LeaseFlag,
}
