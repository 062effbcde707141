//! Groups of transactions on their way to disk, with the effects that wait for them.

use std::collections::VecDeque;
use std::mem;

use clock::Instant;

use super::local::ReplySender;
use crate::core::{ConnId, Output};
use crate::state::Txn;
use crate::wire::{Code, Reply};

/// Upper bound on the groups of transactions that the log thread has to write. A few suffice, because the thread writes all
/// waiting groups with one sync.
pub(super) const GROUPS_MAX: usize = 32;
/// Upper bound on the bytes of requests and replies that wait for the disk. At the bound no connection is read.
const BYTES_MAX: usize = 16 << 20;

/// Transactions that are written together, with the replies and other effects that wait for them.
#[derive(Debug, Default)]
pub(super) struct Group {
    pub(super) output: Output,
    pub(super) requests: Vec<Requests>,
    /// Replies to local writes. Each has a transaction in this group.
    pub(super) local_replies: Vec<(ReplySender, Result<Reply, Code>)>,
    /// Bytes of the group's requests and replies.
    pub(super) bytes: usize,
    /// Number of effects, and of entries in `requests`, that precede the group's first transaction. They need not wait until
    /// this group is on disk.
    pub(super) free: (usize, usize),
    /// Number of the group's transactions. Set when the transactions are handed to the log thread.
    changes: usize,
}

/// Requests of one connection that were executed together. Their latency is measured from the time `at`.
#[derive(Debug)]
pub(super) struct Requests {
    pub(super) conn: ConnId,
    pub(super) count: usize,
    pub(super) at: Instant,
}

impl Group {
    fn is_empty(&self) -> bool {
        self.output.is_empty() && self.requests.is_empty()
    }

    /// Moves the effects and requests of `other` to the end of this group. Returns the bytes that these requests and replies
    /// take.
    fn absorb(&mut self, other: &mut Self) -> usize {
        self.output.effects.append(&mut other.output.effects);
        self.requests.append(&mut other.requests);
        let bytes = mem::take(&mut other.bytes);
        self.bytes += bytes;
        bytes
    }

    /// Removes and returns the effects and requests that precede the group's first transaction.
    fn split_free(&mut self) -> Option<Self> {
        let (effects, requests) = mem::take(&mut self.free);
        if effects == 0 && requests == 0 {
            return None;
        }
        let mut free = Self::default();
        let waiting = self.output.effects.split_off(effects);
        free.output.effects = mem::replace(&mut self.output.effects, waiting);
        let waiting = self.requests.split_off(requests);
        free.requests = mem::replace(&mut self.requests, waiting);
        Some(free)
    }
}

/// All groups that are not on disk yet, in the order of execution: those that the log thread is writing, and the group that
/// is being filled.
#[derive(Debug, Default)]
pub(super) struct Groups {
    /// The group that is being filled.
    pub(super) gathered: Group,
    /// Groups that the log thread is writing. Their transactions were moved to that thread.
    syncing: VecDeque<Group>,
    /// Number of transactions in `syncing`.
    changes: usize,
    bytes: usize,
    /// An empty group, kept so that its memory can be reused.
    spare: Group,
}

impl Groups {
    /// Returns whether the waiting transactions or bytes have reached their limits, so that no more requests are executed.
    pub(super) fn are_full(&self, changes_max: usize) -> bool {
        self.bytes + self.gathered.bytes >= BYTES_MAX
            || self.changes + self.gathered.output.txns.len() >= changes_max
    }

    /// Returns whether no transaction waits for the disk.
    pub(super) fn are_settled(&self) -> bool {
        self.syncing.is_empty() && self.gathered.output.txns.is_empty()
    }

    /// Returns whether the group that is being filled has transactions.
    pub(super) fn has_changes(&self) -> bool {
        !self.gathered.output.txns.is_empty()
    }

    /// Returns whether there are transactions to write although the log thread is idle.
    pub(super) fn leave_disk_idle(&self) -> bool {
        self.syncing.is_empty() && self.has_changes()
    }

    /// Takes the effects that precede all transactions of the group being filled. If the log thread is writing groups, the
    /// effects are added to the last of these groups. Otherwise they are returned, to be executed now.
    pub(super) fn settle(&mut self) -> Option<Group> {
        let whole = !self.has_changes();
        if let Some(last) = self.syncing.back_mut() {
            if whole {
                self.bytes += last.absorb(&mut self.gathered);
            } else if let Some(mut free) = self.gathered.split_free() {
                self.bytes += last.absorb(&mut free);
            }
            return None;
        }
        if whole {
            let spare = mem::take(&mut self.spare);
            (!self.gathered.is_empty()).then(|| mem::replace(&mut self.gathered, spare))
        } else {
            self.gathered.split_free()
        }
    }

    /// Takes the transactions of the group being filled, for the log thread to write. Returns `None` if there are none, or
    /// if the log thread has [`GROUPS_MAX`] groups already.
    pub(super) fn hand_over(&mut self) -> Option<Vec<Txn>> {
        if !self.has_changes() || self.syncing.len() >= GROUPS_MAX {
            return None;
        }
        let mut group = mem::replace(&mut self.gathered, mem::take(&mut self.spare));
        let txns = mem::take(&mut group.output.txns);
        group.changes = txns.len();
        self.changes += group.changes;
        self.bytes += group.bytes;
        self.syncing.push_back(group);
        Some(txns)
    }

    /// Removes and returns the oldest group that the log thread was writing. Must be called once that group is on disk.
    pub(super) fn synced(&mut self) -> Option<Group> {
        let group = self.syncing.pop_front()?;
        self.changes -= group.changes;
        self.bytes -= group.bytes;
        Some(group)
    }

    /// Keeps the memory of a released group for reuse.
    pub(super) fn recycle(&mut self, mut group: Group) {
        debug_assert!(group.is_empty(), "{group:?} has left");
        (group.bytes, group.free, group.changes) = (0, (0, 0), 0);
        if group.output.txns.capacity() == 0 {
            group.output.txns = mem::take(&mut self.spare.output.txns);
        }
        self.spare = group;
    }

    /// Keeps the memory of written transactions for reuse.
    pub(super) fn recycle_changes(&mut self, mut txns: Vec<Txn>) {
        txns.clear();
        self.spare.output.txns = txns;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::Effect;
    use crate::state::{State, Written};

    fn change(state: &mut State, id: i64) -> Txn {
        let Written { txn, .. } = state.create_session(id, 1, [0; 16], 0);
        txn
    }

    fn closes(conn: u64) -> Effect {
        Effect::Close { conn: ConnId(conn) }
    }

    fn left(group: Option<Group>) -> Vec<Effect> {
        group.map(|group| group.output.effects).unwrap_or_default()
    }

    #[test]
    fn effects_wait_only_for_the_transactions_before_them() {
        let mut state = State::new();
        let mut groups = Groups::default();
        groups.gathered.output.effects.push(closes(1));
        assert_eq!(left(groups.settle()), [closes(1)], "nothing waits for the disk");

        // A read, a change, a read.
        groups.gathered.output.effects.push(closes(2));
        groups.gathered.free = (1, 0);
        groups.gathered.output.txns.push(change(&mut state, 1));
        groups.gathered.output.effects.push(closes(3));
        assert_eq!(left(groups.settle()), [closes(2)], "the read before the change");
        assert!(groups.leave_disk_idle());
        assert_eq!(groups.hand_over().map(|txns| txns.len()), Some(1));
        assert_eq!(groups.hand_over(), None);

        // A read after the change, then another read followed by a second change.
        groups.gathered.output.effects.push(closes(4));
        assert_eq!(left(groups.settle()), []);
        groups.gathered.output.effects.push(closes(5));
        groups.gathered.free = (1, 0);
        groups.gathered.output.txns.push(change(&mut state, 2));
        groups.gathered.output.effects.push(closes(6));
        assert_eq!(left(groups.settle()), []);
        assert!(groups.are_full(2) && !groups.are_full(3));
        assert_eq!(groups.hand_over().map(|txns| txns.len()), Some(1));

        assert_eq!(left(groups.synced()), [closes(3), closes(4), closes(5)]);
        assert!(!groups.are_settled());
        assert_eq!(left(groups.synced()), [closes(6)]);
        assert!(groups.are_settled() && groups.synced().is_none());
        assert_eq!((groups.changes, groups.bytes), (0, 0));
    }
}
