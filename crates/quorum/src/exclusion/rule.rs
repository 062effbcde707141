//! Decides which members are excluded, from their published TLS states. Does no IO.
//!
//! 1. A member is *denied* if more than half of the other members deny its certificate, unless that applies to all members.
//! 2. Of the remaining members, one *lacks TLS* if a member that requires TLS cannot work with it. It is excluded if at least
//!    as many members require TLS of it as lack it.
//!
//! Members of older releases publish no state. They are never excluded, deny no certificate, and count as lacking TLS.
//!
//! **Invariant:** with three or more members, the list of a single member denies no other.
//!
//! **Invariant:** [`decide`] never excludes all members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto::NodeId;

use super::{Cause, Exclusion, TlsState, TlsStep};

/// A member with its current TLS state.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub(crate) node: NodeId,
    pub(crate) address: String,
    /// `None` if the member runs an older release.
    pub(crate) state: Option<Arc<TlsState>>,
}

/// Result of the rule for one node.
#[derive(Debug, Default)]
pub(crate) struct Verdict {
    pub(crate) own: Option<Exclusion>,
    pub(crate) others: Vec<Exclusion>,
    /// True if any member rejects another, so that a join or a departure can change the verdict.
    pub(crate) has_conflict: bool,
}

/// Applies the rule for one node, and retains the members that have excluded it. These count even after they have left, so that
/// a restart of the others does not elect the node.
#[derive(Debug, Default)]
pub(crate) struct Rule {
    rejecting: Vec<Peer>,
}

impl Rule {
    /// Returns the verdict for the node `own`, given all other members.
    pub(crate) fn apply(&mut self, own: Peer, others: Vec<Peer>) -> Verdict {
        let mut departed = std::mem::take(&mut self.rejecting);
        departed.retain(|known| others.iter().all(|other| other.node != known.node));
        let mut peers: Vec<_> = std::iter::once(own).chain(others).collect();
        let present = peers.len();
        let Decision { mut excluded, mut has_conflict } = decide(&peers);
        let mut is_retained = false;
        if !departed.is_empty() {
            peers.extend(departed);
            if let Some(own) = decide(&peers).excluded.remove(&0) {
                is_retained = excluded.insert(0, own).is_none();
                has_conflict = true;
            }
        }
        let by = |indexes: &BTreeSet<usize>| -> Vec<_> {
            indexes.iter().filter_map(|index| peers.get(*index)).cloned().collect()
        };
        let mut verdict = Verdict { has_conflict, ..Verdict::default() };
        for (index, peer) in peers.iter().enumerate().take(present) {
            let Some((cause, indexes)) = excluded.get(&index) else { continue };
            let exclusion = Exclusion {
                node: peer.node.clone(),
                address: peer.address.clone(),
                cause: *cause,
                by: by(indexes).into_iter().map(|peer| peer.node).collect(),
                is_retained: is_retained && index == 0,
            };
            if index == 0 {
                (verdict.own, self.rejecting) = (Some(exclusion), by(indexes));
            } else {
                verdict.others.push(exclusion);
            }
        }
        verdict
    }
}

/// Members by their index, each with the reason why others reject it, and the indexes of those others.
type Rejected = BTreeMap<usize, (Cause, BTreeSet<usize>)>;

struct Decision {
    excluded: Rejected,
    has_conflict: bool,
}

fn decide(peers: &[Peer]) -> Decision {
    let states = peers.iter().enumerate().filter_map(|(index, peer)| Some((index, peer.state.as_deref()?)));
    let mut states: Vec<_> = states.collect();
    let unpublished = peers.len() - states.len();

    let mut excluded = denied(&states);
    let has_denial = !excluded.is_empty();
    excluded.retain(|_, (_, by)| by.len() * 2 > peers.len() - 1);
    if excluded.len() == peers.len() {
        excluded.clear();
    }

    states.retain(|(index, _)| !excluded.contains_key(index));
    let lacking = lacking(&states);
    let has_conflict = has_denial || !lacking.is_empty();
    let lack = lacking.len() + unpublished;
    excluded.extend(lacking.into_iter().filter(|(_, (_, by))| by.len() >= lack));
    Decision { excluded, has_conflict }
}

/// Returns the members whose certificate another member denies.
fn denied(states: &[(usize, &TlsState)]) -> Rejected {
    let mut owners: BTreeMap<&String, Vec<usize>> = BTreeMap::new();
    for (index, state) in states {
        state.names.iter().for_each(|name| owners.entry(name).or_default().push(*index));
    }
    let mut denied = Rejected::new();
    for (index, state) in states {
        let owners = state.denied.iter().filter_map(|name| owners.get(name)).flatten();
        for owner in owners.filter(|owner| *owner != index) {
            denied.entry(*owner).or_insert((Cause::Denied, BTreeSet::new())).1.insert(*index);
        }
    }
    denied
}

/// Returns the members with which a member that requires TLS cannot work.
fn lacking(states: &[(usize, &TlsState)]) -> Rejected {
    let requiring: Vec<_> = states.iter().filter(|(_, state)| state.step == Some(TlsStep::Require)).collect();
    let lacks = |(index, state): &(usize, &TlsState)| {
        let cause = match state.step {
            // A member that requires TLS opens its own connections with it, even within one host.
            None => Cause::NoCertificate,
            Some(TlsStep::Accept) => Cause::PlainConnections,
            Some(TlsStep::Dial | TlsStep::Require | TlsStep::Unknown) => return None,
        };
        let is_remote = |other: &TlsState| matches!((&state.host, &other.host), (Some(a), Some(b)) if a != b);
        let by = requiring.iter().filter(|(_, other)| cause == Cause::NoCertificate || is_remote(other));
        let by: BTreeSet<_> = by.map(|(other, _)| *other).collect();
        (!by.is_empty()).then_some((*index, (cause, by)))
    };
    states.iter().filter_map(lacks).collect()
}
