//! The roster: the nodes that may take over, and the rules for changing the list.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::NodeId;
use proto::failsafe::{Peer, Peers};
use serde::{Deserialize, Serialize};

/// The number of running, admitted nodes that must remain when a node is removed. The removed node needs one of them to return.
pub const SPONSORS_MIN: usize = 2;

/// The content of `<root>/roster`. Every change replaces the version from which it was derived.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Roster {
    /// The entries, oldest first.
    #[serde(default)]
    pub nodes: Vec<Entry>,
}

/// A node on the [`Roster`]. Release 0.3 drops `promise_ms` and `departure` when it writes the roster, which only delays admissions.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Entry {
    /// The name of the node.
    pub node: NodeId,
    /// The node's address and identity.
    pub peer: Peer,
    /// The path of the node's latest membership. It changes with every session, so a removal conflicts with the node's return.
    pub member: String,
    /// False while the node is pending, and may not take over.
    pub is_admitted: bool,
    /// True if the node has no promise in force, and makes none before it has reset this flag.
    pub abstains: bool,
    /// True if the node has stopped promising, even if earlier promises are still in force. Only the status uses this.
    #[serde(default)]
    pub is_off: bool,
    /// The longest time for which a promise of the node lasts, in milliseconds.
    #[serde(default)]
    pub promise_ms: u64,
    /// Not set while the node runs, or after a crash.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub departure: Option<Departure>,
}

/// The way in which a node has left the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Departure {
    /// The node has stopped with its copy of the roster, and promises again if it restarts during an outage.
    Stopped,
    /// The node has stopped and deleted its copy, so it makes no promise before it has updated its entry.
    Withdrawn,
    /// An operator has stated that the node is powered off. The entry remains until another node has admitted itself.
    Released,
}

/// The result of [`Roster::register`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Registration {
    /// The roster lists the node, as admitted or as pending.
    Listed,
    /// The node has admitted itself while promises of this duration may be in force. It must call
    /// [`Ledger::assume_promises`](crate::Ledger::assume_promises), and store that, before it writes the roster.
    Succeeded(Duration),
    /// The node's name belongs to a node that may be running. The roster is unchanged, and the caller must not have a copy of it.
    Rejected,
}

impl Roster {
    /// Returns the entry of a node.
    pub fn get(&self, node: &NodeId) -> Option<&Entry> {
        self.nodes.iter().find(|entry| entry.node == *node)
    }

    /// Returns all nodes, whether admitted or pending.
    pub fn peers(&self) -> Peers {
        self.nodes.iter().map(|entry| (entry.node.clone(), entry.peer.clone())).collect()
    }

    /// Adds or updates the caller's own entry, and admits it if that needs no sponsor. `own.is_admitted` is ignored.
    ///
    /// `former` is the caller's previous name, if it [was renamed](crate::Succession::Renamed). `absent` contains the nodes whose
    /// membership has expired or is an earlier one of the caller's daemon.
    #[must_use]
    pub fn register(
        &mut self,
        mut own: Entry,
        former: Option<&NodeId>,
        absent: &BTreeSet<NodeId>,
    ) -> Registration {
        let namesake = self.get(&own.node);
        if namesake.is_some_and(|it| it.member != own.member && !absent.contains(&it.node)) {
            return Registration::Rejected;
        }
        let is_own = |entry: &Entry| {
            entry.peer.identity == own.peer.identity
                && (entry.node == own.node || Some(&entry.node) == former)
                && entry.departure != Some(Departure::Released)
        };
        let is_replaced = |entry: &Entry| is_own(entry) || entry.node == own.node;
        let was_admitted = self.admitted().any(is_own);
        let opening = self.opening(is_replaced).filter(|_| !was_admitted);
        own.is_admitted = was_admitted || opening.is_some();
        // A replaced node may still be running. It then needs the promise of an admitted node, so one has to remain.
        if !own.is_admitted && self.admitted().next().is_some() && self.admitted().all(is_replaced) {
            return Registration::Rejected;
        }

        let before = self.nodes.iter().take_while(|entry| !is_own(entry));
        let is_removed = |entry: &Entry| {
            is_replaced(entry) || own.is_admitted && entry.departure == Some(Departure::Released)
        };
        let position = before.filter(|entry| !is_removed(entry)).count();
        self.nodes.retain(|entry| !is_removed(entry));
        let registration = opening.unwrap_or(Registration::Listed);
        own.abstains &= registration == Registration::Listed;
        self.nodes.insert(position, own);
        registration
    }

    /// Returns how a node can admit itself, if it can. That requires that no holder can collect the promises of all nodes.
    fn opening(&self, is_replaced: impl Fn(&Entry) -> bool) -> Option<Registration> {
        let succeeds = |entry: &Entry| Registration::Succeeded(Duration::from_millis(entry.promise_ms));
        let Some(oldest) = self.nodes.first() else { return Some(Registration::Listed) };
        if self.admitted().next().is_none() {
            // Only release 0.3 leaves such a roster. The copies of all other nodes list the oldest one.
            return is_replaced(oldest).then(|| succeeds(oldest));
        }
        if self.admitted().any(|entry| entry.abstains) {
            return Some(Registration::Listed);
        }
        let is_silent =
            |entry: &&Entry| matches!(entry.departure, Some(Departure::Withdrawn | Departure::Released));
        self.admitted().find(is_silent).map(succeeds)
    }

    /// Returns the nodes that must return or be released before a new node can be admitted.
    pub fn awaited(&self, absent: &BTreeSet<NodeId>) -> Vec<NodeId> {
        let is_absent = |entry: &&Entry| absent.contains(&entry.node);
        let name = |entry: &Entry| entry.node.clone();
        if self.admitted().next().is_none() {
            return self.nodes.iter().take_while(is_absent).map(name).collect();
        }
        let is_blocked = self.opening(|_| false).is_none() && self.admitted().all(|entry| is_absent(&entry));
        self.admitted().filter(|_| is_blocked).map(name).collect()
    }

    /// Admits `node`, if `sponsor` is admitted. The sponsor must have stored a copy that lists the node, and all promises that it
    /// made before must have expired.
    pub fn admit(&mut self, sponsor: &NodeId, node: &NodeId) {
        if self.is_admitted(sponsor)
            && let Some(entry) = self.entry(node)
        {
            entry.is_admitted = true;
        }
    }

    /// Returns true if an admitted node other than `node` is running, and can therefore admit new nodes.
    pub fn has_other_sponsor(&self, node: &NodeId, absent: &BTreeSet<NodeId>) -> bool {
        self.other_sponsors(node, absent) > 0
    }

    fn other_sponsors(&self, node: &NodeId, absent: &BTreeSet<NodeId>) -> usize {
        self.admitted()
            .filter(|it| it.node != *node && it.departure.is_none() && !absent.contains(&it.node))
            .count()
    }

    /// Returns true if enough sponsors would remain for `node` to [leave](Self::leave).
    pub fn may_leave(&self, node: &NodeId, absent: &BTreeSet<NodeId>) -> bool {
        self.other_sponsors(node, absent) >= SPONSORS_MIN
    }

    /// Removes the caller's own entry for its maintenance. The caller must have [resigned](crate::Ledger::resign) and deleted its
    /// copy, and must not take over for as long as this change can still be committed.
    pub fn leave(&mut self, node: &NodeId) {
        self.nodes.retain(|entry| entry.node != *node);
    }

    /// Records that `node` is stopping, and that its promises last for at most `bound_for`.
    pub fn depart(&mut self, node: &NodeId, has_copy: bool, bound_for: Duration) {
        let Some(entry) = self.entry(node).filter(|entry| entry.departure != Some(Departure::Released))
        else {
            return;
        };
        if has_copy {
            entry.departure = Some(Departure::Stopped);
        } else {
            entry.departure = Some(Departure::Withdrawn);
            entry.promise_ms = u64::try_from(bound_for.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX);
            (entry.abstains, entry.is_off) = (bound_for.is_zero(), true);
        }
    }

    /// Removes a node whose membership has expired, if `witness` is another node and is admitted. The removed node may still be
    /// running.
    pub fn remove(&mut self, witness: &NodeId, node: &NodeId) {
        if witness != node && self.is_admitted(witness) {
            self.release(node);
        }
    }

    /// Removes a node that is known to be powered off. The last admitted node is only marked, so that its successor waits for its
    /// promises.
    pub fn release(&mut self, node: &NodeId) {
        let is_last = self.is_admitted(node) && self.admitted().count() == 1;
        if let Some(entry) = self.entry(node).filter(|_| is_last) {
            entry.departure = Some(Departure::Released);
        } else if self.nodes.len() > 1 {
            self.nodes.retain(|entry| entry.node != *node);
        }
    }

    /// Returns true if the node is on the roster and is not pending.
    pub fn is_admitted(&self, node: &NodeId) -> bool {
        self.get(node).is_some_and(|entry| entry.is_admitted)
    }

    fn admitted(&self) -> impl Iterator<Item = &Entry> {
        self.nodes.iter().filter(|entry| entry.is_admitted)
    }

    fn entry(&mut self, node: &NodeId) -> Option<&mut Entry> {
        self.nodes.iter_mut().find(|entry| entry.node == *node)
    }
}
