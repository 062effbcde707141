//! Round robin between fairness keys: which position a key's next task gets in the queue.
//!
//! Each kind and priority counts its own rounds, and a key starts one task per round. A position in the next round is at the back
//! of the queue, so waiting time never lets a key start several tasks in a row.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use proto::task::TaskSpec;

use super::need::{Need, Place};

/// The beginning of the group name of fifo tasks. No kind has a control character.
const FIFO: char = '\u{1}';

/// A fairness key within a kind and priority, or all fifo tasks with the same priority and required labels.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Share {
    group: (String, i32),
    /// Empty for worker tasks without a key.
    key: String,
    /// The waiting time that counts as one point of priority.
    ageing: Duration,
}

impl Share {
    /// Returns the share of a task, or `None` if the task does not take part in round robin.
    pub fn of(spec: &TaskSpec, need: &Need, ageing: Duration) -> Option<Self> {
        let rules = spec.rules();
        let key = rules.keys.as_ref().and_then(|keys| keys.fair.clone());
        // A dependent keeps its rank across kinds, so that the results that are retained for it do not accumulate.
        let key = key.or_else(|| (rules.worker && rules.after.is_empty()).then(String::new))?;
        let name = if rules.fifo && key.is_empty() {
            format!("{FIFO}{:?}{:?}", need.labels, need.terms)
        } else {
            spec.kind.clone()
        };
        Some(Self { group: (name, spec.priority), key, ageing })
    }

    pub(super) fn is_fifo(&self) -> bool {
        self.group.0.starts_with(FIFO)
    }
}

/// The rounds of one kind and priority.
#[derive(Debug, Default)]
struct Group {
    /// The highest round in which a task has started.
    round: u64,
    /// The latest time at which a position was issued, in Unix milliseconds. It never decreases, so neither do the positions of
    /// successive rounds.
    clock_ms: u64,
    /// The times at which the rounds from `round + 2` on were first used. A position in the round before is not later than that.
    later_ms: VecDeque<u64>,
    keys: BTreeMap<String, Key>,
}

#[derive(Debug, Default)]
struct Key {
    /// The group's round when the key last started a task.
    served: u64,
    /// The highest round to which a task of the key was deferred.
    deferred: u64,
}

/// The rounds of all kinds and priorities that have queued tasks with a [`Share`].
#[derive(Debug, Default)]
pub(super) struct Rounds {
    groups: BTreeMap<(String, i32), Group>,
    /// The number of positions issued, which orders those of one round.
    issued: u64,
}

impl Rounds {
    /// Returns a position at the end of the next round.
    pub(super) fn next(&mut self, share: &Share, now_ms: u64) -> Place {
        self.issue(share, 0, now_ms)
    }

    /// Returns a new position in the same round as `place`.
    pub(super) fn beside(&mut self, place: Place) -> Place {
        self.issued += 1;
        place.in_round(place.round(), self.issued)
    }

    /// Returns a position in the key's first unused round, if the key has already had its turn in the round of `place`.
    pub(super) fn defer(&mut self, share: &Share, place: Place, now_ms: u64) -> Option<Place> {
        let group = self.groups.get_mut(&share.group)?;
        let key = group.keys.get_mut(&share.key).filter(|key| place.round() <= key.served)?;
        key.deferred = key.deferred.max(group.round) + 1;
        let skipped = key.deferred - group.round - 1;
        Some(self.issue(share, skipped, now_ms))
    }

    /// Records that the key has started the task at `place`.
    pub(super) fn served(&mut self, share: &Share, place: Place) {
        let Some(group) = self.groups.get_mut(&share.group) else { return };
        let passed = place.round().saturating_sub(group.round);
        group.round += passed;
        group.later_ms.drain(..group.later_ms.len().min(passed as usize));
        if let Some(key) = group.keys.get_mut(&share.key) {
            key.served = group.round;
        }
    }

    /// Removes a key that has no queued tasks.
    pub(super) fn remove(&mut self, share: &Share) {
        let Some(group) = self.groups.get_mut(&share.group) else { return };
        group.keys.remove(&share.key);
        if group.keys.is_empty() {
            self.groups.remove(&share.group);
        }
    }

    /// Returns a position at the end of the round that follows the next one by `skipped` rounds.
    fn issue(&mut self, share: &Share, skipped: u64, now_ms: u64) -> Place {
        let group = self.groups.entry(share.group.clone()).or_default();
        group.keys.entry(share.key.clone()).or_default();
        group.clock_ms = group.clock_ms.max(now_ms);
        let index = skipped as usize;
        group.later_ms.resize(group.later_ms.len().max(index), group.clock_ms);
        let since_ms = group.later_ms.get(index).copied().unwrap_or(group.clock_ms);
        self.issued += 1;
        Place::new(share.group.1, since_ms, share.ageing, 0).in_round(group.round + 1 + skipped, self.issued)
    }

    #[cfg(any(test, feature = "testing"))]
    pub(super) fn keys(&self) -> usize {
        self.groups.values().map(|group| group.keys.len().max(1)).sum()
    }
}
