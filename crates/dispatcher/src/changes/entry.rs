//! Compact feed events, and the merging of similar ones.

use std::collections::BTreeMap;

use proto::schedule::ScheduleName;
use proto::{NodeId, TaskId};
use task_store::Moved;

/// Number of tasks that may make the same state change simultaneously and still be listed individually.
pub(super) const ALONE_MAX: u32 = 10;

/// Maximum age of an entry into which another is merged, in milliseconds.
const ABSORB_WITHIN_MS: u64 = 60_000;

/// An event with its time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    /// Unix time in milliseconds.
    pub(crate) at_ms: u64,
    pub(crate) event: FeedEvent,
}

impl Entry {
    /// Merges a slightly later entry for similar tasks with the same state change. Returns false if the two cannot be merged.
    pub(super) fn take_up(&mut self, other: &Self) -> bool {
        let (FeedEvent::Moved(all), FeedEvent::Moved(more)) = (&mut self.event, &other.event) else {
            return false;
        };
        let alike = all.merge_key() == more.merge_key();
        let soon = other.at_ms.saturating_sub(self.at_ms) < ABSORB_WITHIN_MS;
        let takes_up = alike && soon && all.count > 1 && more.count > 1;
        if takes_up {
            all.merge(more);
        }
        takes_up
    }
}

/// An event of the change feed. Its names and reasons are looked up when a client reads it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FeedEvent {
    /// The node that maintains this feed has become the leader.
    Leads,
    /// Tasks have changed their state.
    Moved(Moved),
    /// A run of the schedule failed.
    ScheduleFailed(ScheduleName, TaskId),
    /// A node has changed its state. The message follows the node's name.
    Node(NodeId, &'static str, String),
    /// An operator has paused or resumed the cluster.
    Cluster(String),
    /// A virtual IP has moved.
    Vip(NodeId, String),
}

/// Merges the state changes of many similar tasks into one entry each, at the position of the first. Each entry is paired with
/// the number of its turn.
pub(super) fn merge(entries: Vec<(u64, Entry)>) -> Vec<(u64, Entry)> {
    let key = |entry: &Entry| match &entry.event {
        FeedEvent::Moved(moved) => Some(moved.merge_key()),
        _ => None,
    };
    if entries.len() <= ALONE_MAX as usize {
        return entries;
    }
    let mut counts: BTreeMap<_, u32> = BTreeMap::new();
    for (_, entry) in &entries {
        if let (Some(key), FeedEvent::Moved(moved)) = (key(entry), &entry.event) {
            let count = counts.entry(key).or_default();
            *count = count.saturating_add(moved.count);
        }
    }
    let mut merged: Vec<(u64, Entry)> = Vec::new();
    let mut places: BTreeMap<_, usize> = BTreeMap::new();
    for (turn, entry) in entries {
        let many = key(&entry).filter(|key| counts.get(key).is_some_and(|count| *count > ALONE_MAX));
        if let Some(key) = many {
            let place = *places.entry(key).or_insert(merged.len());
            if let (Some((last_turn, Entry { event: FeedEvent::Moved(all), .. })), FeedEvent::Moved(moved)) =
                (merged.get_mut(place), &entry.event)
            {
                *last_turn = turn;
                all.merge(moved);
                continue;
            }
        }
        merged.push((turn, entry));
    }
    merged
}
