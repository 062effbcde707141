//! Limits the workflows that create tasks while the log or the queue is full.
//!
//! An admitted workflow must be able to finish, but the tasks of all admitted ones may not fit. So a few workflows of each account get
//! a *pass*, with which they exceed the limits, and the others wait in a *lane*. Those that are furthest come first, because only
//! finishing frees their space.
//!
//! A workflow loses its pass when it waits or is slow, and one workflow of a crowded account can begin after each scan, besides
//! those that replace finished ones. No lane therefore depends on a workflow finishing. The [limits](super::growth) of an overfull
//! log slow the resulting growth.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clock::Instant;
use proto::TaskId;
use task_store::Account;

use crate::Position;

/// Number of passes for each account.
const PASSES_MAX: usize = 64;

/// Time after which an unused pass expires, so that slow or stuck steps do not block other workflows.
const EXPIRES_AFTER: Duration = Duration::from_secs(5);

/// The number of a workflow's finished steps, or `None` if it has no task yet.
pub(super) type Stage = Option<usize>;

/// The resource that a workflow waits for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    /// Space in the log and the queue, or a pass for workflows of this account.
    Space(Account),
    /// The quota of this kind of step. The flag is true if the payload exceeds the whole quota, so that it must not block others.
    Quota(String, bool),
}

#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// The holders of each account's passes, with the times at which the passes expire.
    passes: BTreeMap<Account, BTreeMap<TaskId, Instant>>,
    lanes: BTreeMap<Lane, BTreeSet<(Reverse<Stage>, Position)>>,
    /// The number of workflows that can begin in a crowded account until the next scan. It is one for an absent account.
    openings: BTreeMap<Account, usize>,
}

impl Throttle {
    /// Issues or renews a pass. Returns false if none is available.
    pub(super) fn take_pass(&mut self, now: Instant, account: Account, id: TaskId) -> bool {
        let passes = self.passes.entry(account).or_default();
        let is_available = passes.len() < PASSES_MAX || passes.contains_key(&id);
        if is_available {
            passes.insert(id, now + EXPIRES_AFTER);
        }
        is_available
    }

    /// Renews all passes of an account, because its limit delays their holders.
    pub(super) fn renew_passes(&mut self, now: Instant, account: Account) {
        let passes = self.passes.get_mut(&account).into_iter().flat_map(BTreeMap::values_mut);
        passes.for_each(|expiry| *expiry = now + EXPIRES_AFTER);
    }

    /// Releases the pass of a workflow, if it has one. Returns the workflow that can take it.
    pub(super) fn return_pass(&mut self, account: Account, id: TaskId) -> Option<Position> {
        self.passes.get_mut(&account)?.remove(&id)?;
        self.first(&Lane::Space(account))
    }

    /// Returns true if a workflow can begin in a crowded account, and counts it.
    pub(super) fn take_opening(&mut self, account: Account) -> bool {
        let openings = self.openings.entry(account).or_insert(1);
        openings.checked_sub(1).map(|left| *openings = left).is_some()
    }

    /// Releases the pass of a finished workflow, and lets another one replace it if it had begun. Returns the next in the lane.
    pub(super) fn finish(&mut self, account: Account, id: TaskId, stage: Stage) -> Option<Position> {
        self.return_pass(account, id);
        let next = self.first(&Lane::Space(account))?;
        *self.openings.entry(account).or_insert(1) += usize::from(stage.is_some());
        Some(next)
    }

    /// Returns the kinds whose whole quota is too small for a step, each with a workflow that waits for it.
    pub(super) fn oversized(&self) -> impl Iterator<Item = (&str, TaskId)> {
        self.lanes.keys().filter_map(|lane| match lane {
            Lane::Quota(kind, true) => Some((kind.as_str(), self.first(lane)?.1)),
            _ => None,
        })
    }

    /// Returns true if a workflow that has begun waits for space in this account.
    pub(super) fn is_contended(&self, account: Account) -> bool {
        let first = self.lanes.get(&Lane::Space(account)).and_then(BTreeSet::first);
        first.is_some_and(|(Reverse(stage), _)| stage.is_some())
    }

    pub(super) fn park(&mut self, lane: Lane, stage: Stage, position: Position) {
        self.lanes.entry(lane).or_default().insert((Reverse(stage), position));
    }

    pub(super) fn unpark(&mut self, lane: &Lane, stage: Stage, position: Position) {
        if let Some(waiting) = self.lanes.get_mut(lane) {
            waiting.remove(&(Reverse(stage), position));
        }
    }

    pub(super) fn first(&self, lane: &Lane) -> Option<Position> {
        self.lanes.get(lane)?.first().map(|(_, position)| *position)
    }

    /// Removes the expired passes, and returns the first workflow of each lane. Each workflow that leaves a lane wakes the next.
    pub(super) fn scan(&mut self, now: Instant) -> impl Iterator<Item = Position> {
        self.passes.retain(|_, passes| {
            passes.retain(|_, expiry| now < *expiry);
            !passes.is_empty()
        });
        self.openings.clear();
        self.lanes.retain(|_, waiting| !waiting.is_empty());
        self.lanes.keys().filter_map(|lane| self.first(lane))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_becomes_available_when_it_is_returned_or_expires() {
        let (mut throttle, start) = (Throttle::default(), Instant::default());
        let shop = Account::named("shop");
        let id = |number: usize| TaskId::from_u128(number as u128);
        assert!((0..PASSES_MAX).all(|number| throttle.take_pass(start, shop, id(number))));
        assert!(!throttle.take_pass(start, shop, id(100)));
        assert!(throttle.take_pass(start, Account::named("other"), id(100)));
        throttle.return_pass(shop, id(0));
        assert!(throttle.take_pass(start, shop, id(100)));

        let later = start + EXPIRES_AFTER;
        throttle.renew_passes(later, shop);
        assert_eq!(throttle.scan(later).count(), 0);
        assert!(!throttle.take_pass(later, shop, id(101)));
        assert_eq!(throttle.scan(later + EXPIRES_AFTER).count(), 0);
        assert!(throttle.take_pass(later + EXPIRES_AFTER, shop, id(101)));
    }
}
