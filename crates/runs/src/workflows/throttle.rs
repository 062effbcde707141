//! Limits the workflows that create tasks while the log or the queue is full.
//!
//! An admitted workflow must be able to finish, but the tasks of all admitted ones may not fit. So a few workflows of each account get
//! a *pass*, with which they exceed the limits, and the others wait in a *lane*. Those that are furthest come first, because only
//! finishing frees their space.
//!
//! A pass becomes *idle* while its workflow waits, and any other workflow can then take it. If all of them then waited, the log
//! would grow without a bound. So once an account is [overgrown](task_engine::Engine::is_overgrown), an idle pass goes only to a workflow
//! that is further than its holder.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clock::Instant;
use proto::TaskId;
use task_store::Account;

use crate::Position;

/// Number of passes for each account.
const PASSES_MAX: usize = 64;

/// Time after which an unused pass becomes idle, so that slow or stuck steps do not block other workflows.
const IDLE_AFTER: Duration = Duration::from_secs(5);

/// Time after which an idle pass expires, because its holder may wait forever, or for a workflow that has no pass.
const IDLE_MAX: Duration = Duration::from_secs(3_600);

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

#[derive(Clone, Copy, Debug)]
struct Pass {
    idle_from: Instant,
    /// The stage at which the holder last created a task.
    stage: Stage,
}

#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// The passes of each account, by their holders.
    passes: BTreeMap<Account, BTreeMap<TaskId, Pass>>,
    lanes: BTreeMap<Lane, BTreeSet<(Reverse<Stage>, Position)>>,
}

impl Throttle {
    /// Issues or renews a pass. Returns false if none is available.
    pub(super) fn take_pass(
        &mut self,
        now: Instant,
        account: Account,
        id: TaskId,
        stage: Stage,
        is_overgrown: bool,
    ) -> bool {
        let passes = self.passes.entry(account).or_default();
        if passes.len() >= PASSES_MAX && !passes.contains_key(&id) {
            let idle = passes.iter().filter(|(_, pass)| pass.idle_from <= now);
            match idle.min_by_key(|(_, pass)| pass.stage) {
                Some((&holder, pass)) if !is_overgrown || pass.stage < stage => _ = passes.remove(&holder),
                _ => return false,
            }
        }
        passes.insert(id, Pass { idle_from: now + IDLE_AFTER, stage });
        true
    }

    /// Makes the pass of a workflow idle, if it has one. Returns the workflow that is next in line for it.
    pub(super) fn suspend_pass(&mut self, now: Instant, account: Account, id: TaskId) -> Option<Position> {
        self.passes.get_mut(&account)?.get_mut(&id).filter(|pass| now < pass.idle_from)?.idle_from = now;
        self.first(&Lane::Space(account))
    }

    /// Releases the pass of a finished workflow, if it has one. Returns the workflow that can take it.
    pub(super) fn return_pass(&mut self, account: Account, id: TaskId) -> Option<Position> {
        self.passes.get_mut(&account)?.remove(&id)?;
        self.first(&Lane::Space(account))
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
            passes.retain(|_, pass| now < pass.idle_from + IDLE_MAX);
            !passes.is_empty()
        });
        self.lanes.retain(|_, waiting| !waiting.is_empty());
        self.lanes.keys().filter_map(|lane| self.first(lane))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overgrown_account_gives_idle_passes_only_to_further_workflows() {
        let (mut throttle, start) = (Throttle::default(), Instant::default());
        let shop = Account::named("shop");
        let id = |number: usize| TaskId::from_u128(number as u128);
        for number in 0..PASSES_MAX {
            assert!(throttle.take_pass(start, shop, id(number), Some(2), true));
        }
        assert!(!throttle.take_pass(start, shop, id(100), Some(9), false));
        assert!(throttle.take_pass(start, Account::named("other"), id(100), None, true));

        let idle = start + IDLE_AFTER;
        assert!(!throttle.take_pass(idle, shop, id(101), Some(2), true));
        assert!(throttle.take_pass(idle, shop, id(102), Some(3), true));
        assert!(throttle.take_pass(idle, shop, id(103), Some(1), false));

        throttle.return_pass(shop, id(102));
        assert!(throttle.take_pass(idle, shop, id(104), Some(0), true));
        assert!(!throttle.take_pass(idle, shop, id(105), Some(0), true));
        assert_eq!(throttle.scan(idle + IDLE_MAX).count(), 0);
        assert!(throttle.take_pass(idle + IDLE_MAX, shop, id(105), Some(0), true));
    }
}
